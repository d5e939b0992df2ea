#!/usr/bin/env python3
"""Measures this commit, and writes docs/design/benchmarks.md and the figures of README.md.

It measures the binary of `cargo build --release`, or the one in MESHWORK_BIN. It needs redis-server, redis-tools and
openssl. Rows of Valkey appear if valkey-server or VALKEY_SERVER exists, those of memcached if it is installed, and
those of distant hosts if it runs as root.
All samples are kept in target/bench/page.json. If a measurement fails, no page changes.
"""
import argparse
import json
import os
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile

import cost
import distant
from results import build
from sides import ROOT, Failed, Meshwork, Missing, run

SAMPLES = ROOT / "target/bench/page.json"
TEMPLATE = ROOT / "tests/bench/page.md.in"
PAGE = ROOT / "docs/design/benchmarks.md"
README = ROOT / "README.md"
README_BLOCK = re.compile(r"(<!-- figures: tests/bench/page.py -->\n).*?(<!-- end of figures -->)", re.DOTALL)
ACKS = ("mem", "log", "fsync")
PACKET_DELAY = 0.0005


def report(script: str, *options: object) -> dict:
    """Runs one of the benchmarks of this folder. Its progress goes to our stderr."""
    command = ["bash", str(ROOT / "tests/bench" / script), "--json", *map(str, options)]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        raise Failed(f"tests/bench/{script} exited with {done.returncode}")
    return json.loads(done.stdout)


def durable_writes(binary: str, folder: pathlib.Path, runs: int, seconds: int) -> dict[str, float]:
    """Writes a second on three nodes, for each `ack`."""
    print("bench: durable writes", file=sys.stderr, flush=True)
    mesh = Meshwork(binary)
    creates = [[binary, "namespace", "create", ack, "--ack", ack, "-o", "json"] for ack in ACKS]
    load = ["--no-load", "--writes", 100, "--in-flight", 256, "--seconds", seconds, "--value-size", 100]
    loads = [mesh._bench("--namespace", ack, *load) for ack in ACKS * runs]
    replies = mesh._in_dev(3, [*creates, "settle", *loads], 120 + 30 * len(loads), "--dir", str(folder / "durable"))
    replies = replies[-len(loads):]
    if any(reply["errors"] for reply in replies):
        raise Failed("durable writes had errors")
    return {ack: statistics.median(it["ops_per_s"] for it in replies[at::len(ACKS)]) for at, ack in enumerate(ACKS)}


def distant_hosts(binary: str, folder: pathlib.Path, seconds: int) -> tuple[float, dict] | None:
    if os.geteuid() != 0 or not pathlib.Path("/dev/net/tun").exists():
        print("SKIPPED: distant hosts: needs root and /dev/net/tun", file=sys.stderr)
        return None
    print("bench: distant hosts", file=sys.stderr, flush=True)
    return distant.measure(binary, folder, PACKET_DELAY, 1, seconds)


def local_reads() -> dict[str, float]:
    """Reads a second of a near cache, and of the maps and caches that reads in a program are compared with."""
    print("bench: near cache and plain maps", file=sys.stderr, flush=True)
    cargo = ["cargo", "run", "--quiet", "--release", "--manifest-path", str(ROOT / "tests/bench/near/Cargo.toml")]
    caches, maps = (run([*cargo, "--bin", name], 3600).splitlines() for name in ("near", "map"))
    rates = {line.split()[0]: float(line.split()[1]) for line in caches[1:]}
    return rates | {"hash map": float(maps[1].split()[0])}


def measure(runs: int, seconds: int) -> dict:
    binary = os.environ["MESHWORK_BIN"] = str(os.environ.get("MESHWORK_BIN") or build())
    speed = report("run", "--sides", "redis,valkey,meshwork", "--runs", runs, "--seconds", seconds)
    faults = report("faults", "--runs", 1, "--seconds", 3 * seconds, "--items", 200_000, "--idle", 20)
    with tempfile.TemporaryDirectory(dir=SAMPLES.parent) as folder:
        durable = durable_writes(binary, pathlib.Path(folder), runs, seconds)
        hosts = distant_hosts(binary, pathlib.Path(folder), seconds)
    samples = {"runs": runs, "seconds": seconds, "speed": speed, "faults": faults, "durable": durable, "distant": hosts}
    return samples | {"cost": cost.measure(os.path.realpath(binary), runs + 2), "local": local_reads()}


def number(value: float) -> str:
    """Three significant digits: the noise is larger than the rest."""
    return f"{float(f'{value:.3g}'):,.0f}" if value >= 100 else f"{value:.3g}"


def table(head: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in (head, *rows)]
    return "\n".join([lines[0], "|---|" + "--:|" * (len(head) - 1), *lines[1:]])


class Figures:
    """The medians of all benchmarks, by the name that the benchmark gives a row."""

    def __init__(self, samples: dict) -> None:
        self.rows = {row["target"]: row for part in ("speed", "faults") for row in samples[part]["rows"]}

    def side(self, target: str, side: str = "ours") -> str:
        found = self.rows[target][side]
        return number(found["median"]) if found else "–"

    def ratio(self, target: str) -> str:
        found = self.rows.get(target, {}).get("ratio")
        return "–" if found is None else f"{found:.2f}" if found < 2 else f"{found:.1f}"

    def beside_stores(self, name: str, target: str) -> list[str]:
        stores = (target, f"{target} Valkey")
        return [name, self.side(target), *(it for of in stores for it in (self.side(of, "theirs"), self.ratio(of)))]

    def pair(self, name: str, target: str) -> list[str]:
        return [name, self.side(target), self.side(target, "theirs"), self.ratio(target)]

    def port_range(self, way: str) -> str:
        """The lowest and the highest ratio of one node's Redis port."""
        ratios = [row["ratio"] for name, row in self.rows.items() if name.startswith("T5 ") and name.endswith(way)]
        return f"{min(ratios):.1f} to {max(ratios):.1f}"


def redis_port(figures: Figures) -> str:
    loads = [(way, pipeline) for way in ("plain", "TLS") for pipeline in (1, 16)]
    shapes = {
        "": ("", ("GET", "SET", "INCR", "HSET")),
        ", 2 shards": (", two shards", ("GET", "SET")),
        ", 2 shards, Valkey": (", two shards, against Valkey", ("GET", "SET")),
        ", 3 nodes with R=W=2": (", three nodes with R = W = 2", ("GET", "SET")),
    }
    rows = [
        [f"`{command}`{words}", *(figures.ratio(f"T5 {command} -P {depth} {way}{shape}") for way, depth in loads)]
        for shape, (words, commands) in shapes.items()
        for command in commands
    ]
    return table(["", *(f"{way.replace('plain', 'TCP')} `-P {depth}`" for way, depth in loads)], rows)


def cost_table(costs: dict) -> str:
    names = list(next(iter(costs.values())))
    rows = [
        [f"`{load.removesuffix(' -P 1')}`", *(number(found[name]["us"]) if name in found else "–" for name in names)]
        for load, found in costs.items()
    ]
    return table(["µs", *names], rows)


def cost_ratios(costs: dict) -> str:
    pairs = [("1 node", peer) for peer in ("Redis", "Valkey", "memcached")]
    pairs += [("1 node, 4 shards", "1 node"), *((f"3 nodes, R = W = {it}", cost.REPLICATED) for it in (1, 2))]
    rows = []
    for ours, theirs in pairs:
        ratios = {load: found[ours]["us"] / found[theirs]["us"] for load, found in costs.items() if theirs in found}
        of_strings = [ratio for load, ratio in ratios.items() if load.startswith(("GET", "SET"))]
        if ratios:
            means = (statistics.geometric_mean(some) for some in (ratios.values(), of_strings))
            rows.append([f"{ours} against {theirs}", *(f"{it:.2f}" for it in (*means, max(ratios.values())))])
    return table(["ratio of processor time", "all loads", "`GET` and `SET`", "worst load"], rows)


def rate_table(rates: dict) -> str:
    names = {cost.REPLICATED: "Redis with two replicas and `WAIT 1`"}
    rows = [
        [names.get(side, f"three nodes, {side}"), number(it["rate"]) if it["rate"] else "none", number(it["p99_us"])]
        for side, it in rates.items()
    ]
    return table(["", "requests/s", "p99 (µs)"], rows)


def distant_table(hosts: tuple[float, dict] | None) -> str:
    if hosts is None:
        return "This run did not measure it, because it needs root."
    round_trip, took = hosts
    names = {
        "quorum read, two votes": "Rust client: direct quorum read",
        "quorum read, one node asks the others": "Rust client: quorum read through a coordinator",
    }
    rows = [
        [names.get(way, re.sub(r"(, .*)`", r"`\1", way)), number(p50), number(p99), f"{p50 / round_trip:.1f}"]
        for way, [(p50, p99)] in took.items()
    ]
    return table(["", "p50 (µs)", "p99 (µs)", "p50 in round trips"], rows)


def page(samples: dict, figures: Figures) -> str:
    durable, stores = samples["durable"], ["meshwork", "Redis", "ratio", "Valkey", "ratio"]
    embedded = {"T7": "one thread, 256 in flight", "T7 two threads": "two threads"}
    embedded["T7 get_many"] = "one thread, 256 keys in each `get_many`"
    machine, costs, local = samples["speed"]["machine"], samples["cost"]["costs"], samples["local"]
    of_map = {target: figures.rows[target]["ours"]["median"] / local["hash map"] for target in embedded}
    return TEMPLATE.read_text().format(
        **machine,
        stores=" and ".join(re.findall(r"(?:Redis|Valkey) [\d.]+", machine["redis"])),
        runs=samples["runs"],
        seconds=samples["seconds"],
        rust_client=table(["requests/s", *stores], [
            figures.beside_stores("50 in flight, against `-P 1`", "T1"),
            figures.beside_stores("800 in flight, against `-P 16`", "T2"),
        ]),
        single_read=figures.side("T4"),
        three_nodes=figures.side("T3"),
        strict_reads=figures.ratio("T3 strict"),
        misses=figures.ratio("T3 misses"),
        redis_port=redis_port(figures),
        replicated=table(["", "meshwork", "Redis", "ratio"], [figures.pair("requests/s", "T5R")]),
        memory=table(["", *stores], [figures.beside_stores("bytes for each entry", "T6")]),
        rounds=samples["cost"]["rounds"],
        costs=cost_table(costs),
        cost_ratios=cost_ratios(costs),
        busiest=round(100 * statistics.median(found["1 node, 4 shards"]["busiest"] for found in costs.values())),
        rates=rate_table(samples["cost"]["rates"]),
        embedded=table(["", "keys/s", "against the hash map"], [
            [name, figures.side(target), f"{of_map[target]:.2f}"] for target, name in embedded.items()
        ]),
        near=number(local["meshwork"]),
        near_of_quick_cache=f"{local['meshwork'] / local['quick_cache']:.2f}",
        near_of_moka=f"{local['meshwork'] / local['moka']:.2f}",
        durable=table(["`ack`", "writes/s", "against `mem`"], [
            [f"`{ack}`", number(durable[ack]), f"{durable[ack] / durable['mem']:.2f}"] for ack in ACKS
        ]),
        faults=table(["", "with the event", "before", "ratio"], [
            figures.pair("p99 while a fourth node joins (µs)", "T9"),
            figures.pair("requests/s, 5 s after one of three nodes was killed", "T10"),
        ]),
        idle=figures.side("T11"),
        distant=distant_table(samples["distant"]),
    )


def headline(figures: Figures, costs: dict) -> str:
    def processor_time(ours: str, theirs: str) -> str:
        return f"{statistics.geometric_mean(found[ours]['us'] / found[theirs]['us'] for found in costs.values()):.2f}"

    replicated = processor_time("3 nodes, R = W = 2", cost.REPLICATED)
    reads, commands = "95 % reads", "`GET`, `SET`, `INCR` and `HSET`, singly and in pipelines"
    rows = {
        f"one node, the Rust client | {reads}": f"{figures.ratio('T1')} × the requests of Redis over TLS with 50 in "
        f"flight, and {figures.ratio('T2')} × with 800",
        f"one node, a Redis client | {commands}": f"{figures.port_range('plain')} × the requests of Redis over plain "
        f"TCP, and {figures.port_range('TLS')} × over TLS; {processor_time('1 node', 'Redis')} × its processor time",
        f"three nodes, R = W = 2, the Rust client | {reads}": f"{figures.side('T3')} requests a second",
        f"three nodes, R = W = 2, a Redis client | {reads}, in pipelines": f"{figures.ratio('T5R')} × the requests of "
        "Redis with two replicas and `WAIT 1`",
        f"three nodes, R = W = 2, a Redis client | {commands}": f"{replicated} × the processor time of Redis with "
        "two replicas",
        "a node inside your program | only reads": f"one thread reads {figures.side('T7')} values a second, and "
        f"{figures.side('T7 get_many')} with `get_many`",
        "memory | values of 100 bytes with a TTL": f"{figures.side('T6')} bytes for each entry beside its key and "
        f"value; Redis takes {figures.side('T6', 'theirs')}",
    }
    head = "\n| | mix | measured |\n|---|---|---|\n"
    return "".join([head, *(f"| {name} | {text} |\n" for name, text in rows.items()), "\n"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3, help="repetitions of each load (default 3)")
    parser.add_argument("--seconds", type=int, default=1, help="length of each load (default 1)")
    parser.add_argument("--no-measure", action="store_true", help="write the pages from the samples of the last run")
    given = parser.parse_args()
    SAMPLES.parent.mkdir(parents=True, exist_ok=True)
    try:
        if not given.no_measure:
            SAMPLES.write_text(json.dumps(measure(given.runs, given.seconds), indent=1))
        samples = json.loads(SAMPLES.read_text())
        figures = Figures(samples)
        if figures.rows["T1"]["ratio"] is None:
            raise Missing("Redis was not measured: install redis-server, redis-tools and openssl")
        rows = headline(figures, samples["cost"]["costs"])
        readme, blocks = README_BLOCK.subn(lambda it: it[1] + rows + it[2], README.read_text())
        if blocks != 1:
            raise Missing("README.md lacks the comments around its figures: restore them")
        PAGE.write_text(page(samples, figures))
        README.write_text(readme)
    except (Failed, Missing, OSError) as error:
        print(f"FAILED: {error}", file=sys.stderr)
        return 1
    print(f"wrote {PAGE.relative_to(ROOT)} and the figures of README.md")
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""Renders the samples of page_sections.py as the tables of docs/design/benchmarks.md and README.md."""
import re
import statistics

import cost
import crash
import latency
import protocol
from page_sections import ACKS, THREE_NODES, Rounds

QUOTED_RATE = 8_000
TRANSACTIONS = {
    "jobs": "BullMQ: jobs of three workers with a concurrency of 32",
    "hot": "16 clients: a script on two of 10 hot keys",
    "multi": "48 clients: `MULTI` with 10 `SET`s on random keys",
}


def number(value: float) -> str:
    """Three significant digits: the noise is larger than the rest."""
    return f"{float(f'{value:.3g}'):,.0f}" if value >= 100 else f"{value:.3g}"


def table(head: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in (head, *rows)]
    return "\n".join([lines[0], "|---|" + "--:|" * (len(head) - 1), *lines[1:]])


def ratio(ours: float, theirs: float) -> str:
    return f"{ours / theirs:.{2 if ours < 2 * theirs else 1}f}" if theirs else "–"


def pair(name: str, ours: float, theirs: float) -> list[str]:
    return [name, number(ours), number(theirs), ratio(ours, theirs)]


def median(rounds: Rounds, load: str) -> str:
    return number(statistics.median(rounds[load]))


def sides(rounds: Rounds, load: str = "") -> list[float]:
    """The medians of meshwork, and of the server that it is compared with."""
    return [statistics.median(rounds[f"{load} {side}".strip()]) for side in ("ours", "theirs")]


def rust_client(rounds: Rounds) -> str:
    rows = [pair(f"{50 * depth} in flight, against `-P {depth}`", *sides(rounds, str(depth))) for depth in (1, 16)]
    rates = table(["requests/s", "meshwork", "Redis", "ratio"], rows)
    return f"{rates}\n\nWith one read in flight, p50 is {median(rounds, 'p50')} µs."


def three_nodes(rounds: Rounds) -> str:
    names = {mode: f"`mode = {mode}`, 480 in flight" for mode in ("sloppy", "strict")}
    names |= {ack: f"`ack = {ack}`, only writes, 256 in flight" for ack in ACKS}
    return table(["", "requests/s"], [[name, median(rounds, load)] for load, name in names.items()])


def redis_port(rounds: Rounds) -> str:
    def cell(load: str) -> str:
        return ratio(*sides(rounds, load)) if f"{load} ours" in rounds else "–"

    loads = [(way, depth) for way in ("plain", "TLS") for depth in (1, 16)]
    rows = [
        [f"`{command}`{shape}", *(cell(protocol.name(shape, command, *load)) for load in loads)]
        for shape, commands in {"": ("GET", "SET", "INCR", "HSET"), THREE_NODES: ("GET", "SET")}.items()
        for command in commands
    ]
    return table(["", *(f"{way.replace('plain', 'TCP')} `-P {depth}`" for way, depth in loads)], rows)


def equal_guarantees(rounds: Rounds) -> str:
    return table(["", "meshwork", "Redis", "ratio"], [pair("requests/s", *sides(rounds))])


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


def latency_at(points: list[list[float]]) -> tuple[int, str]:
    """The rate that the tables quote, and the p50 and p99 at it in ms."""
    rate, p50, p99 = max(point for point in points if point[0] <= QUOTED_RATE)
    return int(rate), f"{p50 / 1e3:.2f}; {p99 / 1e3:.2f}"


def latencies(found: dict[str, list[list[float]]]) -> str:
    def highest_rate(points: list[list[float]]) -> str:
        rates = [rate for rate, _, p99 in points if p99 < 1_000]
        return f"{max(rates):,}" if rates else "none"

    rows = [[side, latency_at(points)[1], highest_rate(points)] for side, points in found.items()]
    rate = latency_at(found[latency.MESH])[0]
    return table(["", f"p50; p99 at {rate:,} a second (ms)", "highest rate with a p99 under 1 ms"], rows)


def outage(counts: list[int]) -> str:
    """The number of these calls, and the time from the crash until the last of them began."""
    last = max((bucket + 1 for bucket, count in enumerate(counts) if count), default=0)
    return f"{sum(counts):,} in {last * crash.BUCKET - crash.BEFORE:g} s" if last else "0"


def crashes(found: dict[str, dict[str, dict[str, list[int]]]]) -> str:
    rows = [
        [f"{fault}: {side}", outage(counts["failed"]), outage(counts["slow"])]
        for fault, by_side in found.items()
        for side, counts in by_side.items()
    ]
    return table(["", "failed calls", "slow calls"], rows)


def memory(sizes: dict[str, float]) -> str:
    return table(["", *sizes], [["bytes for each entry", *map(number, sizes.values())]])


def embedded(rounds: Rounds) -> str:
    names = {"T7": "one thread, 256 in flight", "T7 two threads": "two threads"}
    names["T7 get_many"] = "one thread, 256 keys in each `get_many`"
    return table(["", "keys/s"], [[name, median(rounds, load)] for load, name in names.items()])


def import_rate(rates: dict[str, float]) -> str:
    rows = [pair(f"against the {name}", rates["follow"], rates[name]) for name in ("Redis client", "Rust client")]
    return table(["writes/s", "`import --follow`", "direct writes", "ratio"], rows)


def switch_pauses(found: dict[str, list[float]]) -> str:
    rows = [[way, f"{ready:.0f}", f"{pause:.1f}"] for way, (ready, pause) in found.items()]
    return table(["the import follows", "until it can switch (s)", "pause (s)"], rows)


def transactions(rates: dict[str, list[float]]) -> str:
    rows = [pair(name, *rates[load]) for load, name in TRANSACTIONS.items()]
    return table(["a second", "meshwork", "Redis", "ratio"], rows)


def collection_costs(found: dict) -> str:
    times = [pair(re.sub("[A-Z]+", r"`\g<0>`", name), *reversed(both)) for name, both in found["commands"].items()]
    names = {"HSET": "hash, with values of 16 bytes", "ZADD": "sorted set"}
    sizes = [pair(name, *found["memory"][command]) for command, name in names.items()]
    first = table(["µs for a command", "large", "small", "ratio"], times)
    return f"{first}\n\n" + table(["bytes for an element", "meshwork", "Valkey", "ratio"], sizes)


def ssd_tier(found: dict[str, dict[str, float]]) -> str:
    names = {"hit_ratio": "hit ratio (%)", "rate": "reads/s from the disk", "p99": "p99 of cold reads (µs)"}
    names["resident"] = "resident memory (MiB)"
    rows = [pair(name, found["ours"][figure], found["theirs"][figure]) for figure, name in names.items()]
    return table(["", "meshwork", "memcached", "ratio"], rows)


def region_links(found: list[dict]) -> str:
    rows = [pair(f"{row['measure']}; baseline: {row['against']}", *row["figures"]) for row in found]
    return table(["", "measured", "baseline", "ratio"], rows)


def faults(found: dict[str, list[float]]) -> str:
    names = {"T9": "p99 while a fourth node joins (µs)", "T10": "requests/s, 5 s after one of three nodes was killed"}
    return table(["", "with the event", "before", "ratio"], [pair(name, *found[it]) for it, name in names.items()])


def round_trips(hosts: tuple[float, dict]) -> str:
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


def guided_build(found: dict[str, dict[str, float]]) -> str:
    names = {"rate": "Rust client: requests/s, 480 in flight", "us": "Redis port: µs of processor time for a request"}
    rows = [pair(name, found["guided"][figure], found["plain"][figure]) for figure, name in names.items()]
    return table(["", "with PGO", "without", "ratio"], rows)


def tables(sections: dict) -> dict[str, str]:
    """The tables by their names in the template."""
    renderers = (
        rust_client, three_nodes, redis_port, equal_guarantees, memory, embedded, import_rate, transactions,
        collection_costs, ssd_tier, region_links, round_trips, faults, guided_build, latencies, crashes, switch_pauses,
    )
    skipped = "This run did not measure it."
    found = {it.__name__: it(sections[it.__name__]) if it.__name__ in sections else skipped for it in renderers}
    costs = sections["processor_time"]["costs"]
    return found | {"costs": cost_table(costs), "cost_ratios": cost_ratios(costs)}


def headline(sections: dict) -> str:
    """The table of README.md: cost, latency, memory and failover, and the weakest ratio of rates."""
    def processor_time(side: str) -> float:
        return statistics.geometric_mean(found[side]["us"] for found in sections["processor_time"]["costs"].values())

    def calls(side: str, outcome: str = "failed") -> str:
        return outage(sections["crashes"]["frozen"][side][outcome])

    (rate, ours), (_, theirs) = (latency_at(sections["latencies"][it]) for it in (latency.MESH, latency.REDIS_CLUSTER))
    weakest, rates = min(sections["transactions"].items(), key=lambda it: it[1][0] / it[1][1])
    rows = [
        pair("processor time for a request (µs)", *map(processor_time, ("3 nodes, R = W = 2", cost.REPLICATED))),
        [f"p50; p99 at {rate:,} requests a second (ms)", ours, theirs, ""],
        pair("memory for an entry, beside key and value (bytes)", *map(sections["memory"].get, ("meshwork", "Redis"))),
        [
            f"failed calls after a machine's crash, at {crash.RATE} a second",
            calls(crash.MESH),
            f"{calls(crash.REDIS_CLUSTER)}; {calls(crash.TUNED)} with a node timeout of 1 s",
            "",
        ],
        ["calls that succeeded at a second attempt", calls(crash.MESH, "slow"), calls(crash.REDIS_CLUSTER, "slow"), ""],
        pair(f"our weakest rate a second, against one Redis ({TRANSACTIONS[weakest]})", *rates),
    ]
    rust_rate = median(sections["three_nodes"], "sloppy")
    rust = f"With quorum reads, the Rust client sends {rust_rate} requests a second to three nodes."
    return f"\n{table(['', 'meshwork', 'Redis', 'ratio'], rows)}\n\n{rust}\n\n"

"""Measures the SSD tier beside memcached with extstore, with 1 KiB values of ten times the memory and Zipf 1.0.

    tier.py target/release/meshwork [--quick]

It takes about four minutes, and exits 1 if a figure misses its bar. `--quick` only tests the script. Each server has
one thread for requests, and its files in TMPDIR. memcached reads through the page cache, so the script keeps dropping
its file from there. The script needs `cc` and `memcached`. The stalled disk is a frozen loop device, which needs root.
"""
import argparse
import concurrent.futures
import contextlib
import json
import os
import pathlib
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from processes import Mesh
from sides import Failed, Missing, end, free_ports, rss_bytes, run

CONNECTIONS = 16
HOT_KEYS = 1_000
# A server is warm when its hit ratio changes less than this between two rounds.
STABLE = 0.002
WARM_ROUNDS_MAX = 40
# The fill pauses after this many keys. Both servers evict values that arrive faster than their disks take them.
FILL_KEYS = 4_096
FILL_PAUSE = 0.1
HOT_ROUNDS = 41


@dataclass
class Scale:
    memory_mib: int
    seconds: float

    @property
    def keys(self) -> int:
        return 10 * self.memory_mib * 1024

    @property
    def disk_mib(self) -> int:
        return 32 * self.memory_mib


@dataclass
class Server:
    generator: pathlib.Path
    protocol: str
    port: int
    pid: int
    stats: Callable[[], dict[str, int]]

    def load(self, mode: str, keys: range, seconds: float, connections: int = CONNECTIONS, depth: int = 1) -> dict:
        words = [self.generator, self.port, self.protocol, mode, keys.start, len(keys), seconds, connections, depth]
        done = subprocess.run(list(map(str, words)), capture_output=True, text=True, timeout=seconds + 60, check=False)
        if done.returncode:
            raise Failed(done.stderr.strip())
        return json.loads(done.stdout)

    def write(self, keys: range, seconds: float = 40) -> None:
        self.load("write", keys, seconds, connections=4, depth=4)


class Node(Mesh):
    def __init__(self, binary: pathlib.Path, folder: pathlib.Path, scale: Scale, tier: str) -> None:
        super().__init__(binary, folder, 1, f"{scale.memory_mib}MiB")
        self.tier, self.port = tier, free_ports(1)[0]

    def more_settings(self, _number: int) -> str:
        return f'[resp]\nlisten = "127.0.0.1:{self.port}"\nstop_delay = "0s"\n{self.tier}'

    def stats(self) -> dict[str, int]:
        # The node publishes its figures twice a second.
        time.sleep(1)
        return self.status(0)["stats"]


def tier_settings(mib: int) -> str:
    return f'[tier]\nsize = "{mib}MiB"\nwrite_per_day = "1TiB"\n'


@contextlib.contextmanager
def uncached(path: pathlib.Path) -> Iterator[None]:
    """Drops a file from the page cache 20 times a second."""
    ended = threading.Event()

    def drop() -> None:
        with path.open("rb") as file:
            while not ended.wait(0.05):
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    thread = threading.Thread(target=drop)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def say(words: str) -> None:
    print(words, file=sys.stderr, flush=True)


@dataclass
class Bench:
    binary: pathlib.Path
    folder: pathlib.Path
    scale: Scale

    def __post_init__(self) -> None:
        run(["cc", "-O2", "-o", f"{self.folder}/load", str(pathlib.Path(__file__).with_name("tier_load.c"))], 60)

    @contextlib.contextmanager
    def meshwork(self, name: str, tier: str) -> Iterator[Server]:
        with contextlib.closing(Node(self.binary, self.folder / name, self.scale, tier)) as node:
            node.start().admin("namespace", "set", "default", "--eviction", "on")
            node.wait("the Redis port", lambda: "redis://" in node.said(0))
            yield Server(self.folder / "load", "resp", node.port, node.processes[0].pid, node.stats)

    @contextlib.contextmanager
    def memcached(self) -> Iterator[Server]:
        port = free_ports(1)[0]
        options = f"ext_path={self.folder}/extstore:{self.scale.disk_mib}M,ext_threads=4"
        command = ["memcached", "-l", "127.0.0.1", "-p", str(port), "-t", "1", "-m", str(self.scale.memory_mib)]
        process = subprocess.Popen([*command, "-o", options, "-u", "root"], start_new_session=True)

        def stats() -> dict[str, int]:
            with socket.create_connection(("127.0.0.1", port), timeout=10) as link:
                link.sendall(b"stats\r\nquit\r\n")
                lines = [line.split() for line in link.makefile()]
            return {line[1]: int(line[2]) for line in lines if len(line) == 3 and line[2].isdigit()}

        try:
            for _ in range(100):
                with contextlib.suppress(ConnectionRefusedError):
                    stats()
                    break
                time.sleep(0.1)
            with uncached(self.folder / "extstore"):
                yield Server(self.folder / "load", "memcached", port, process.pid, stats)
        finally:
            end(process)

    def cold(self, name: str, server: Server, counter: str) -> dict[str, float]:
        """Fills and warms a server. Then measures its hit ratio, and reads of the less popular half of the keys."""
        keys, seconds, ratios = range(self.scale.keys), self.scale.seconds, [-1.0]
        for first in keys[::FILL_KEYS]:
            server.write(keys[first:first + FILL_KEYS])
            time.sleep(FILL_PAUSE)
        while len(ratios) < 4 or (abs(ratios[-1] - ratios[-2]) >= STABLE and len(ratios) <= WARM_ROUNDS_MAX):
            result = server.load("zipf", keys, seconds, depth=8)
            ratios.append(result["hits"] / result["reads"])
            say(f"{name}: hit ratio {ratios[-1]:.4f}, {result['reads'] / result['seconds']:.0f} reads a second")
        resident, before = rss_bytes(server.pid), server.stats()[counter]
        result = server.load("uniform", keys[len(keys) // 2:], 2 * seconds)
        cold = server.stats()[counter] - before
        say(f"{name}: {cold} of {result['reads']} uniform reads came from the disk, {result['errors']} failed")
        rate = cold / result["seconds"]
        return {"hit_ratio": 100 * ratios[-1], "rate": rate, "p99": result["p99_us"], "resident": resident / 2**20}

    def hot(self, servers: list[Server]) -> list[float]:
        """Hits in memory a second: short rounds in which two servers take turns, and the one with the median ratio."""
        def rate(server: Server) -> float:
            result = server.load("zipf", range(HOT_KEYS), self.scale.seconds / 16, depth=16)
            return result["hits"] / result["seconds"]

        rounds = [[rate(server) for server in servers] for _ in range(HOT_ROUNDS)]
        return sorted(rounds, key=lambda rates: rates[0] / rates[1])[HOT_ROUNDS // 2]

    def stalled(self) -> list[float] | None:
        """The p99 of hits in memory beside writes that demote, with a frozen disk and with a healthy one."""
        image, disk, keys = self.folder / "image", self.folder / "disk", self.scale.keys
        disk.mkdir()
        with image.open("wb") as file:
            file.truncate((self.scale.disk_mib + 128) << 20)
        script = 'mkfs.ext4 -qF "$0" && mount -o loop "$0" "$1"'
        if os.geteuid() != 0 or subprocess.run(["sh", "-c", script, image, disk], check=False).returncode:
            return None
        with contextlib.ExitStack() as stack:
            stack.callback(run, ["umount", str(disk)], 60)
            settings = f'{tier_settings(self.scale.disk_mib // 2)}dir = "{disk}"\n'
            server = stack.enter_context(self.meshwork("stalled", settings))
            pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(1))

            def p99(first: int) -> float:
                writes = pool.submit(server.load, "write", range(first, first + keys), self.scale.seconds, 1)
                result = server.load("zipf", range(HOT_KEYS), self.scale.seconds)
                writes.result()
                return result["p99_us"]

            server.write(range(keys // 5))
            healthy = p99(keys)
            run(["fsfreeze", "--freeze", str(disk)], 60)
            stack.callback(run, ["fsfreeze", "--unfreeze", str(disk)], 60)
            return [p99(2 * keys), healthy]

    def rows(self) -> list[tuple[str, str, list[float] | None, str, float]]:
        with self.memcached() as server:
            theirs = self.cold("memcached", server, "get_extstore")
        with self.meshwork("on", tier_settings(self.scale.disk_mib)) as on, self.meshwork("off", "") as off:
            ours = self.cold("meshwork", on, "tier_hits")
            stats = on.stats()
            say(", ".join(f"{name} {value}" for name, value in stats.items() if name.startswith("tier_")))
            off.write(range(self.scale.keys // 3))
            off.load("zipf", range(self.scale.keys), self.scale.seconds, depth=8)
            resident = [ours["resident"], rss_bytes(off.pid) / 2**20]
            hot = self.hot([on, off])
        written = [stats["tier_written_bytes"] / 2**20, stats["tier_demoted_bytes"] / 2**20]
        return [
            ("hit ratio, %", "extstore", [ours["hit_ratio"], theirs["hit_ratio"]], "≥", 1),
            ("cold reads a second", "extstore", [ours["rate"], theirs["rate"]], "≥", 1),
            ("p99 of cold reads, µs", "extstore", [ours["p99"], theirs["p99"]], "≤", 1.2),
            ("hits in memory a second", "tier off", hot, "≥", 0.97),
            ("MiB written to disk", "MiB demoted", written, "≤", 1.1),
            ("p99 of hits in memory while the disk stalls, µs", "healthy disk", self.stalled(), "≤", 1.5),
            ("resident memory, MiB", "tier off", resident, "≤", 1.05),
        ]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("--quick", action="store_true")
    arguments = parser.parse_args()
    if not shutil.which("memcached") or not shutil.which("cc"):
        raise Missing("memcached or cc is missing; run `apt-get install memcached gcc`")
    with tempfile.TemporaryDirectory(prefix="meshwork-tier-") as name:
        scale = Scale(32, 0.4) if arguments.quick else Scale(64, 4)
        rows = Bench(arguments.binary.resolve(), pathlib.Path(name), scale).rows()
    print("| measure | meshwork | against | its figure | ratio | bar | met |\n|---|--:|---|--:|--:|--:|---|")
    missed = 0
    for measure, against, figures, sign, bar in rows:
        if figures is None:
            print(f"| {measure} | | {against} | | | {sign} {bar} | skipped: no loop device |")
            continue
        ratio = figures[0] / max(figures[1], 1e-9)
        is_met = ratio >= bar if sign == "≥" else ratio <= bar
        missed += not is_met
        cells = [measure, f"{figures[0]:,.1f}", against, f"{figures[1]:,.1f}", f"{ratio:.2f}", f"{sign} {bar}"]
        print(f"| {' | '.join(cells)} | {'yes' if is_met else 'no'} |")
    return int(missed > 0)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failed, Missing) as error:
        sys.exit(f"tier.py: {error}")

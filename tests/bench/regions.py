"""Measures what links between regions cost: three regions of three nodes, with round trips of 30, 80 and 150 ms.

    regions.py target/release/meshwork [--quick]

It needs root, takes under three minutes, and exits 1 if a figure misses its bar. `--quick` only tests the script.

The origin is the region eu. Its twin is an equal mesh without links, and the two take turns in short rounds. Both share
half of the cores with the client. The other regions and the network get the other half, as they would have machines of
their own. Cores may share hardware, so a loop of the lowest priority keeps that half busy in the twin's rounds, too.
Each row shows the round with the median ratio.
"""
import argparse
import collections
import contextlib
import itertools
import os
import pathlib
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from line_client import Request, closed_loop, open_loop, resp
from sides import SETTLED, Failed, Missing
from wan import REDIS_PORT, ROUND_TRIPS, Network, Region, in_parallel, say

KEY_BYTES, SMALL_BYTES, LARGE_BYTES = 16, 100, 1024
# Keys that the measurement of latency reads.
READ_KEYS = 1_000
# Seconds between two reads of a key that has not arrived yet.
POLL_INTERVAL = 0.001
# Nodes publish their status twice a second.
STATUS_AGE = 0.6

# This side's figure, and the one that it is compared with.
Pair = tuple[float, float]


@dataclass
class Scale:
    rounds: int
    # Longer than the 2 s after which owners offer their unconfirmed writes, so that a round includes that work.
    seconds: float
    # Requests a second.
    rate: int
    burst_writes: int
    lag_writes: int


@dataclass
class Row:
    measure: str
    against: str
    figures: Pair
    sign: str
    bar: float

    @property
    def ratio(self) -> float:
        return self.figures[0] / self.figures[1]

    @property
    def is_met(self) -> bool:
        return self.ratio >= self.bar if self.sign == "≥" else self.ratio <= self.bar

    def __str__(self) -> str:
        ours, theirs = (f"{figure:,.0f}" for figure in self.figures)
        cells = [self.measure, ours, self.against, theirs, f"{self.ratio:.2f}", f"{self.sign} {self.bar}"]
        return f"| {' | '.join(cells)} | {'yes' if self.is_met else 'no'} |"


def processor_seconds(region: Region) -> float:
    tasks = (pathlib.Path(f"/proc/{process.pid}/task") for process in region.processes)
    return sum(int(file.read_text().split()[0]) for task in tasks for file in task.glob("*/schedstat")) / 1e9


class Bench:
    def __init__(self, network: Network, regions: dict[str, Region], twin: Region, scale: Scale) -> None:
        self.network, self.regions, self.twin, self.scale = network, regions, twin, scale
        self.origin, self.drain_seconds = regions["eu"], 0.0
        # Each write has a new key, because the backlog would join the writes of one key.
        self.keys = (f"key:{number:012}" for number in itertools.count())

    def writes(self, size: int) -> Iterator[Request]:
        """Values are random, so a link could not compress them."""
        for key in self.keys:
            yield resp(b"SET", key.encode(), random.randbytes(size)), 1

    def drain(self) -> None:
        time.sleep(STATUS_AGE)
        for region in self.regions.values():
            region.wait(f"the backlogs of {region.name} to drain", region.is_drained, every=0.25)

    def fill(self) -> None:
        for region in (self.origin, self.twin):
            with self.network.entered(region.name):
                writes = ((resp(b"SET", b"read:%d" % key, b"v" * SMALL_BYTES), 1) for key in range(READ_KEYS))
                closed_loop({REDIS_PORT: writes})
        self.drain()

    def compare(self, what: str, measure: Callable[[Region], float], rounds: int) -> Pair:
        pairs = [(measure(self.origin), measure(self.twin)) for _ in range(rounds)]
        say(f"{what}: {', '.join(f'{ours:.0f} against {theirs:.0f}' for ours, theirs in pairs)}")
        return sorted(pairs, key=lambda pair: pair[0] / pair[1])[rounds // 2]

    def p99(self, region: Region) -> float:
        """In µs, of as many reads as writes."""
        reads = ((resp(b"GET", b"read:%d" % random.randrange(READ_KEYS)), 2) for _ in itertools.count())
        mixed = itertools.chain.from_iterable(zip(self.writes(SMALL_BYTES), reads, strict=False))
        requests = list(itertools.islice(mixed, int(self.scale.rate * self.scale.seconds)))
        with self.network.entered(region.name):
            return open_loop({REDIS_PORT: iter(requests)}, self.scale.rate, self.scale.seconds).p99

    def p99_linked(self, region: Region) -> float:
        """The origin's late work must not fall into the twin's round."""
        p99 = self.p99(region)
        if region is self.origin:
            self.drain()
        return p99

    def writes_per_processor_second(self, region: Region) -> float:
        """Counts the time of all three nodes, until the other regions have confirmed the last write."""
        requests = list(itertools.islice(self.writes(SMALL_BYTES), self.scale.burst_writes))
        before = processor_seconds(region)
        with self.network.entered(region.name):
            closed_loop({REDIS_PORT: iter(requests)})
        if region is self.origin:
            started = time.monotonic()
            self.drain()
            self.drain_seconds = time.monotonic() - started
        else:
            # Idle nodes use some processor time, too.
            time.sleep(self.drain_seconds)
        return len(requests) / (processor_seconds(region) - before)

    def lag_p99(self, source: str, target: str, round_trip: float) -> float:
        """In ms, from the reply to a write until the reply to the first read that finds it in the other region."""
        lags: list[float] = []
        pending: dict[str, float] = {}
        # No multiple of the sender's interval, so that writes meet each part of a batch.
        interval, written, value = 0.0073, 0, "v" * LARGE_BYTES
        with (
            contextlib.closing(self.regions[source].connect()) as writer,
            contextlib.closing(self.regions[target].connect()) as reader,
        ):
            started = time.monotonic()
            while len(lags) < self.scale.lag_writes:
                if written < self.scale.lag_writes and time.monotonic() >= started + written * interval:
                    writer.call("SET", key := next(self.keys), value)
                    pending[key], written = time.monotonic(), written + 1
                # No write can arrive in less than half of the round trip.
                due = [key for key, at in pending.items() if time.monotonic() >= at + round_trip / 2][:16]
                found = reader.pipeline([["EXISTS", key] for key in due])
                lags += [time.monotonic() - pending.pop(key) for key in itertools.compress(due, found)]
                if pending and time.monotonic() > next(iter(pending.values())) + 60:
                    raise Failed(f"a write of {source} has not reached {target} within 60 s")
                time.sleep(POLL_INTERVAL)
        lags.sort()
        say(f"lag from {source} to {target}: p50 {lags[len(lags) // 2] * 1e3:.0f} ms, max {lags[-1] * 1e3:.0f} ms")
        return lags[len(lags) * 99 // 100] * 1e3

    def link_kib(self) -> Pair:
        """The IP packets of the busiest link in both directions, and the keys and values that were written."""
        rate, seconds = self.scale.rate // 2, 2 * self.scale.seconds
        carried = collections.Counter({pair: -self.network.carried_bytes(*pair) for pair in ROUND_TRIPS})
        with self.network.entered(self.origin.name):
            open_loop({REDIS_PORT: self.writes(LARGE_BYTES)}, rate, seconds)
        self.drain()
        carried.update({pair: self.network.carried_bytes(*pair) for pair in ROUND_TRIPS})
        say(", ".join(f"{count >> 10} KiB between {one} and {other}" for (one, other), count in carried.items()))
        return max(carried.values()) / 1024, int(rate * seconds) * (KEY_BYTES + LARGE_BYTES) / 1024

    def rows(self) -> Iterator[Row]:
        scale, twin = self.scale, "no links"
        self.fill()
        p99 = f"local p99 at {scale.rate:,} requests a second"
        figures = self.compare("p99, links up", self.p99_linked, scale.rounds)
        yield Row(f"{p99}, links up, µs", twin, figures, "≤", 1.2)
        for (source, target), round_trip in ROUND_TRIPS.items():
            lag = self.lag_p99(source, target, round_trip)
            yield Row(f"lag from {source} to {target}, p99, ms", "round trip", (lag, round_trip * 1e3), "≤", 1.5)
        self.drain()
        measure = f"KiB on the busiest link, at {scale.rate // 2:,} values of 1 KiB a second"
        yield Row(measure, "keys and values", self.link_kib(), "≤", 1.3)
        measure = "writes for a second of processor time at the origin"
        figures = self.compare(measure, self.writes_per_processor_second, min(3, scale.rounds))
        yield Row(measure, twin, figures, "≥", 0.6)
        self.network.cut("eu", "us")
        self.network.cut("eu", "ap")
        yield Row(f"{p99}, links cut, µs", twin, self.compare("p99, links cut", self.p99, scale.rounds), "≤", 1.2)


@contextlib.contextmanager
def busy_loop() -> Iterator[None]:
    """A process that takes all idle time of one core, and ends at the latest with this one."""
    program = f"import os\nwhile os.getppid() == {os.getpid()}: sum(range(100_000))"
    with subprocess.Popen(["chrt", "--idle", "0", sys.executable, "-c", program]) as process:
        try:
            yield
        finally:
            process.kill()


def measure_all(binary: pathlib.Path, folder: pathlib.Path, scale: Scale) -> list[Row]:
    cores = sorted(os.sched_getaffinity(0))
    near, far = cores[:len(cores) // 2] or cores, cores[len(cores) // 2:]
    # The relay inherits these cores.
    os.sched_setaffinity(0, far)
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network(["eu", "us", "ap", "twin"], ROUND_TRIPS)))
        for _ in far if far != near else ():
            stack.enter_context(busy_loop())
        regions = {}
        for name, its_cores in {"eu": near, "twin": near, "us": far, "ap": far}.items():
            prefix = ["taskset", "--cpu-list", ",".join(map(str, its_cores))]
            region = Region(binary, folder, network, name, memory="1GiB", prefix=prefix)
            regions[name] = stack.enter_context(contextlib.closing(region))
        in_parallel(Region.start, regions.values())
        twin = regions.pop("twin")
        in_parallel(lambda region: region.link(regions.values(), ["default"]), regions.values())
        os.sched_setaffinity(0, near)
        time.sleep(SETTLED)
        say("the regions are linked")
        return list(Bench(network, regions, twin, scale).rows())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("--quick", action="store_true")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    scale = Scale(1, 2.5, 200, 500, 100) if arguments.quick else Scale(5, 2.5, 2_000, 20_000, 800)
    with tempfile.TemporaryDirectory(prefix="meshwork-regions-") as name:
        rows = measure_all(arguments.binary.resolve(), pathlib.Path(name), scale)
    print("| measure | meshwork | against | its figure | ratio | bar | met |\n|---|--:|---|--:|--:|--:|---|")
    print(*rows, sep="\n")
    return int(not all(row.is_met for row in rows))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failed, Missing) as error:
        sys.exit(f"regions.py: {error}")

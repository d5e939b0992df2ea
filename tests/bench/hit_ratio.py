"""Measures the hit ratio of one node beside Valkey with `allkeys-lru`. `memory.limit` equals `maxmemory`.

    bash .ci/conda valkey valkey-server=9.1.0
    hit_ratio.py target/release/meshwork [--memory MIB] [--seconds SECONDS] [LOAD...]

It exits 1 if a load is more than 2 points behind Valkey, or if the mean is not above Valkey's.

Both servers get the same requests in the same batches, so a slow server changes the clock of both. Keys have a Zipf
distribution, and together four times the memory. A miss is followed by a fill. The caches are full at the start, and
the second half of the requests counts. A run stands for 20 minutes of a cluster, and the TTLs shrink accordingly.
"""
import argparse
import contextlib
import itertools
import pathlib
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from line_client import resp
from processes import Mesh
from sides import Failed, Missing, end, free_ports, rss_bytes

VALKEY = pathlib.Path(__file__).resolve().parents[2] / "target/tools/valkey/bin/valkey-server"
HOUR, DAY = 3_600, 86_400
# The seconds of a cluster that one run stands for.
CLUSTER_SECONDS = 1_200
KEYS_PER_MEMORY = 4
# A run has this many requests for each entry that fits the memory, within these bounds.
REQUESTS_PER_ENTRY = 10
REQUESTS_MIN, REQUESTS_MAX = 6_000, 300_000
BATCH_REQUESTS, BATCH_BYTES = 200, 1 << 20
BEHIND_POINTS_MAX = 2


@dataclass(frozen=True)
class Load:
    key_bytes: int
    value_bytes: int
    zipf: float
    # The share of requests that overwrite a key without a read.
    writes: float
    # The weight of each TTL, in seconds.
    ttls: dict[int, int]


# The clusters are Twitter's production caches of March 2020, from the statistics in the repository twitter/cache-trace
# (CC BY 4.0). See Yang, Yue and Rashmi, "A large scale analysis of hundreds of in-memory cache clusters at Twitter",
# OSDI 2020. The last two loads are synthetic.
LOADS = {
    "cluster4": Load(67, 2_439, 1.1004, 0.07, {60: 39, 300: 24, HOUR: 13, 600: 12, 4 * HOUR: 9, DAY: 3}),
    "cluster7": Load(17, 1_936, 1.0666, 0.18, {6_480: 28, 6_120: 24, 6_840: 23, 5_760: 13, 7_200: 12}),
    "cluster26": Load(122, 1_745, 0.6299, 0.29, {60: 67, 120: 10, 360: 9, 600: 6, 660: 3, 180: 2}),
    "cluster29": Load(36, 799, 1.2323, 0.13, {HOUR: 67, 2 * HOUR: 33}),
    "cluster37": Load(72, 20_134, 0.4251, 0.37, {20: 91, 300: 6, 2 * HOUR: 2, 600: 1}),
    "cluster53": Load(36, 9_213, 1.2061, 0.12, {30 * DAY: 66, 21 * DAY: 34}),
    "60kB": Load(20, 60_000, 0.9, 0.05, {DAY: 1}),
    "400kB": Load(20, 400_000, 0.9, 0.05, {DAY: 1}),
}


class Cache:
    """One connection to a server."""

    def __init__(self, link: socket.socket, pid: int) -> None:
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.link, self.replies, self.pid = link, link.makefile("rb"), pid

    def ask(self, commands: Sequence[bytes]) -> list[bool]:
        """Sends a pipeline, and returns for each reply whether it is not nil."""
        self.link.sendall(b"".join(commands))
        return [self.read() for _ in commands]

    def read(self) -> bool:
        line = self.replies.readline()
        if not line.startswith((b"$", b"+")):
            raise Failed(f"a server answered {line[:200]!r}")
        if line.startswith(b"$-1"):
            return False
        if line.startswith(b"$"):
            self.replies.read(int(line[1:]) + 2)
        return True


class Node(Mesh):
    def __init__(self, binary: pathlib.Path, folder: pathlib.Path, mib: int) -> None:
        super().__init__(binary, folder, 1, f"{mib}MiB")
        self.port = free_ports(1)[0]

    def more_settings(self, _number: int) -> str:
        return f'[resp]\nlisten = "127.0.0.1:{self.port}"\nstop_delay = "0s"\n'


def connect(port: int) -> socket.socket | None:
    try:
        return socket.create_connection(("127.0.0.1", port), timeout=60)
    except ConnectionError:
        return None


@contextlib.contextmanager
def caches(binary: pathlib.Path, valkey: pathlib.Path, mib: int) -> Iterator[list[Cache]]:
    """An empty node and an empty Valkey."""
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="meshwork-hit-ratio-")))
        node = Node(binary, folder / "node", mib)
        stack.callback(node.close)
        node.start().admin("namespace", "set", "default", "--eviction", "on")
        port = free_ports(1)[0]
        settings = f"--bind 127.0.0.1 --port {port} --maxmemory {mib}mb --maxmemory-policy allkeys-lru".split()
        command = [str(valkey), *settings, "--save", ""]
        other = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, start_new_session=True)
        stack.callback(end, other)
        ours = stack.enter_context(node.wait("the node's Redis port", lambda: connect(node.port)))
        theirs = stack.enter_context(node.wait("Valkey's port", lambda: connect(port)))
        yield [Cache(ours, node.processes[0].pid), Cache(theirs, other.pid)]


def hit_ratios(servers: list[Cache], load: Load, mib: int, seconds: float) -> list[float]:
    """Runs a load, and returns the hit ratio of each server in percent."""
    draw, value = random.Random(1), b"v" * load.value_bytes
    entries = (mib << 20) // (load.key_bytes + load.value_bytes)
    keys = range(KEYS_PER_MEMORY * entries)
    ttls = draw.choices(list(load.ttls), list(load.ttls.values()), k=len(keys))
    batch = max(1, min(BATCH_REQUESTS, BATCH_BYTES // load.value_bytes))

    def get(key: int) -> bytes:
        return resp(b"GET", b"%0*d" % (load.key_bytes, key))

    def put(key: int) -> bytes:
        millis = max(1, round(ttls[key] * 1_000 * seconds / CLUSTER_SECONDS))
        return resp(b"SET", b"%0*d" % (load.key_bytes, key), value, b"PX", b"%d" % millis)

    filled = draw.sample(keys, entries)
    for first in range(0, entries, batch):
        for server in servers:
            server.ask([put(key) for key in filled[first : first + batch]])

    weights = list(itertools.accumulate((key + 1) ** -load.zipf for key in keys))
    batches = min(max(REQUESTS_PER_ENTRY * entries, REQUESTS_MIN), REQUESTS_MAX) // batch
    hits, reads, begun = [0] * len(servers), 0, time.monotonic()
    for number in range(batches):
        time.sleep(max(0, begun + seconds * number / batches - time.monotonic()))
        read: list[int] = []
        written: list[int] = []
        for key in draw.choices(keys, cum_weights=weights, k=batch):
            (written if draw.random() < load.writes else read).append(key)
        counts = number >= batches // 2
        reads += counts * len(read)
        for at, server in enumerate(servers):
            found = server.ask([get(key) for key in read])
            missed = dict.fromkeys(key for key, is_hit in zip(read, found, strict=True) if not is_hit)
            server.ask([put(key) for key in [*missed, *written]])
            hits[at] += counts * sum(found)
    return [100 * count / reads for count in hits]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("loads", nargs="*", metavar="LOAD", help=f"some of {', '.join(LOADS)}; all by default")
    parser.add_argument("--valkey", type=pathlib.Path, default=VALKEY)
    parser.add_argument("--memory", type=int, default=64, metavar="MIB")
    parser.add_argument("--seconds", type=float, default=15, help="the least duration of each load")
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.loads) - set(LOADS):
        parser.error(f"there is no load {min(unknown)}; choose from {', '.join(LOADS)}")
    if not arguments.valkey.exists():
        raise Missing(f"{arguments.valkey} is missing; run `bash .ci/conda valkey valkey-server=9.1.0`")
    print("| load | meshwork (%) | Valkey (%) | points | RSS of meshwork (MiB) | RSS of Valkey (MiB) |")
    print("|---|--:|--:|--:|--:|--:|")
    leads = []
    for name in arguments.loads or LOADS:
        with caches(arguments.binary.resolve(), arguments.valkey.resolve(), arguments.memory) as servers:
            ours, theirs = hit_ratios(servers, LOADS[name], arguments.memory, arguments.seconds)
            resident = " | ".join(str(rss_bytes(server.pid) >> 20) for server in servers)
        leads.append(ours - theirs)
        print(f"| {name} | {ours:.1f} | {theirs:.1f} | {ours - theirs:+.1f} | {resident} |", flush=True)
    worst, mean = min(leads), statistics.mean(leads)
    print(f"\nworst load: {worst:+.1f} points (bar: -{BEHIND_POINTS_MAX}); mean: {mean:+.1f} points (bar: above 0)")
    return int(worst < -BEHIND_POINTS_MAX or mean <= 0)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failed, Missing) as error:
        sys.exit(f"hit_ratio.py: {error}")

"""Measures what read leases cost the writes of six nodes with two shards, also while a node is at fault.

    python3 -B tests/bench/leases.py BINARY [healthy] [kill] [pause] [slow]

Every node gets 2,500 reads a second, so all owners hold leases. Five nodes also get writes, and the sixth has the
fault. A read is stale if it misses a write that was acknowledged before it was sent. The slow node's own reads can time
out, and then return its copy without votes (exceptions: "sloppy quorum"); they are listed apart. It needs root.
It exits with 1 if a leased read is stale, or if leases add more than 200 ms to the slowest write.
"""

import argparse
import contextlib
import dataclasses
import itertools
import os
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from line_client import resp
from redis_mesh import enter_own_network
from sides import SETTLED, Failed
from under_load import NODES, Client, LoadedMesh, killed, paused, slowed

FAULTS = {"healthy": lambda _mesh, _node: contextlib.nullcontext(), "kill": killed, "pause": paused, "slow": slowed}
KEYS = [b"key:%d" % number for number in range(50)]
ADDED_MILLIS_MAX = 200
# The seconds after which a sloppy read ends with the votes that it has.
READ_TIMEOUT = 0.25
# The seconds of load before the fault, with it, and after it.
PHASES = (2, 5, 3)


@dataclasses.dataclass
class Tally:
    """The results of one run. `acknowledged` has the last number that each key got."""

    fault: str
    acknowledged: dict[bytes, int] = dataclasses.field(default_factory=dict)
    write_millis: list[float] = dataclasses.field(default_factory=list)
    failed: list[str] = dataclasses.field(default_factory=list)
    stale: list[bytes] = dataclasses.field(default_factory=list)
    timed_out: list[bytes] = dataclasses.field(default_factory=list)
    ends: threading.Event = dataclasses.field(default_factory=threading.Event)


def write(tally: Tally, node: int) -> None:
    """Writes rising numbers to the keys of one node."""
    with contextlib.closing(Client(node)) as client:
        for key in itertools.cycle(KEYS[node - 1 :: NODES - 1]):
            if tally.ends.wait(0.005):
                return
            number, sent = time.monotonic_ns(), time.monotonic()
            error = client.call(b"SET", key, b"%d" % number)
            tally.write_millis.append(1000 * (time.monotonic() - sent))
            if error:
                tally.failed.append(error)
            else:
                tally.acknowledged[key] = number


def read(tally: Tally, node: int) -> None:
    """Reads all keys in pipelines. Errors count only at the healthy nodes."""
    pipeline = b"".join(resp(b"GET", key) for key in KEYS)
    with contextlib.closing(Client(node)) as client, contextlib.suppress(*([ConnectionError] if node == 0 else [])):
        while not tally.ends.wait(0.02):
            floors, sent = dict(tally.acknowledged), time.monotonic()
            client.link.sendall(pipeline)
            for key in KEYS:
                line = client.replies.readline()
                if not line:
                    raise ConnectionError(f"node {node} has closed a connection")
                if line[:1] == b"-":
                    tally.failed.extend([line.split()[0].decode()] if node else [])
                elif (0 if line == b"$-1\r\n" else int(client.replies.readline())) < floors.get(key, 0):
                    is_late = (tally.fault, node) == ("slow", 0) and time.monotonic() - sent >= READ_TIMEOUT
                    (tally.timed_out if is_late else tally.stale).append(key)


def measure(mesh: LoadedMesh, reads: str, fault: str) -> Tally:
    mesh.admin("namespace", "set", "default", "--reads", reads)
    # A node publishes its statistics twice a second.
    time.sleep(1)
    tally, before = Tally(fault), [mesh.status(node) for node in range(1, NODES)]
    with ThreadPoolExecutor(2 * NODES) as pool:
        clients = [pool.submit(read, tally, node) for node in range(NODES)]
        clients += [pool.submit(write, tally, node) for node in range(1, NODES)]
        try:
            time.sleep(PHASES[0])
            with FAULTS[fault](mesh, 0):
                time.sleep(PHASES[1])
            time.sleep(PHASES[2])
        finally:
            tally.ends.set()
    for client in clients:
        client.result()

    def gained(name: str) -> int:
        pairs = zip(before, map(mesh.status, range(1, NODES)), strict=True)
        return sum(int(new["stats"][name] - old["stats"][name]) for old, new in pairs if old and new)

    millis, share = sorted(tally.write_millis), 100 * gained("leased_reads") / max(1, gained("hits"))
    times = " | ".join(f"{millis[int(at * (len(millis) - 1))]:.1f}" for at in (0.5, 0.99, 1))
    counts = f"{len(tally.failed)} | {len(tally.stale)}; {len(tally.timed_out)}"
    print(f"| {fault} | {reads} | {share:.0f} | {times} | {counts} |", flush=True)
    mesh.settle()
    mesh.wait("the slow node to decide again", lambda: mesh.stat("passed_over") == 0)
    time.sleep(0 if fault == "healthy" else SETTLED)
    return tally


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("faults", nargs="*", default=list(FAULTS), metavar="FAULT")
    options = parser.parse_args()
    if unknown := set(options.faults) - set(FAULTS):
        parser.error(f"there is no fault {unknown.pop()}: choose among {', '.join(FAULTS)}")
    enter_own_network()
    with (
        tempfile.TemporaryDirectory() as folder,
        contextlib.closing(LoadedMesh(os.path.abspath(options.binary), f"{folder}/mesh", NODES, "512MiB", 2)) as mesh,
    ):
        mesh.start_with_admin()
        time.sleep(SETTLED)
        print("| fault | reads | leased (%) | write p50 (ms) | p99 | slowest | failed | stale; after a timeout |")
        print("|---|---|" + "--:|" * 6)
        runs = [(measure(mesh, "quorum", fault), measure(mesh, "leased", fault)) for fault in options.faults]
    added = max(max(leased.write_millis) - max(quorum.write_millis) for quorum, leased in runs)
    return int(added > ADDED_MILLIS_MAX or any(leased.stale for _, leased in runs))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failed as failure:
        sys.exit(f"the benchmark failed: {failure}")

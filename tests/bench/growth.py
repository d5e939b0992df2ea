"""T13: what a second shard and 10 million entries cost one node. 800 calls in flight for each shard, 5 % writes.

On two cores the load generator cannot keep two shards busy. So shards are compared by the requests that a second of the node's processor time
serves: twice that ratio is the gain on a machine with enough cores.
"""
import contextlib
import os
import pathlib

from processes import Mesh
from sides import KEY_BYTES, KEYS, VALUE_BYTES, Failed

IN_FLIGHT = 800
FEW, MANY = 1_000, 10_000_000
SHARDS, ENTRIES = "T13 shards", "T13 entries"
# As the other targets: what, unit, first bar, goal, whether less is better.
TARGETS = {
    SHARDS: ("two shards vs one", "ops/s of processor time", 0.85, 0.95, False),
    ENTRIES: (f"{MANY:,} entries vs {FEW:,}", "ops/s", 0.8, 0.95, False),
}
# Target: shards and entries of both sides.
SIDES = {SHARDS: {"ours": (2, KEYS), "theirs": (1, KEYS)}, ENTRIES: {"ours": (1, MANY), "theirs": (1, FEW)}}


def processor_seconds(process):
    """In the program and in the kernel, of all threads."""
    user, system = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def load(mesh, entries, *arguments, limit):
    report = mesh.bench("--keys", entries, "--key-size", KEY_BYTES, "--value-size", VALUE_BYTES, *arguments).report(limit)
    if report["errors"] or report["misses"]:
        raise Failed(f"{report['errors']} errors and {report['misses']} misses with {entries:,} entries")
    return report


def measure(results, binary, folder, runs, seconds, writes):
    """For each target both nodes run all the time, and get their loads in turns."""
    for number, (target, sides) in enumerate(SIDES.items()):
        with contextlib.ExitStack() as stack:
            meshes = []
            for side, (shards, entries) in sides.items():
                mesh = Mesh(binary, folder / f"growth-{number}-{side}", 1, memory="4GiB", shards=shards)
                stack.callback(mesh.close)
                load(mesh.start(), entries, "--load-only", "--in-flight", IN_FLIGHT, limit=120 + entries // 5_000)
                meshes.append((side, mesh, entries))
            for index in range(runs):
                for side, mesh, entries in meshes if index % 2 == 0 else reversed(meshes):
                    before = processor_seconds(mesh.processes[0])
                    calls = ["--no-load", "--in-flight", IN_FLIGHT * mesh.shards, "--writes", writes, "--warmup", "0s", "--seconds", seconds]
                    report = load(mesh, entries, *calls, limit=seconds + 60)
                    used = processor_seconds(mesh.processes[0]) - before
                    results.add(target, side, report["ops"] / used if target == SHARDS else report["ops_per_s"], report)

"""Compares the processor time of `meshwork backup` with that of a full `SCAN`, on three nodes with small keys.

    backup.py target/release/meshwork [--keys 1500000] [--runs 3]

Each figure is the median time of the nodes plus the command, which is `redis-cli --scan` on the other side. The script
exits with 1 if the backup of the whole mesh takes more than three times as long.
"""
import argparse
import json
import resource
import statistics
import subprocess
import sys

from growth import processor_seconds
from large_collections import Connection, Nodes, mesh_of
from sides import Failed

RATIO_MAX = 3
PIPELINE = 500
VALUE = "v" * 100


def used_seconds(mesh: Nodes) -> float:
    """The processor time of the nodes, and of the commands that have ended."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return commands.ru_utime + commands.ru_stime + sum(float(processor_seconds(node)) for node in mesh.processes)


def measure(mesh: Nodes, command: list[str]) -> tuple[float, bytes]:
    before = used_seconds(mesh)
    output = subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=1_800).stdout
    return used_seconds(mesh) - before, output


def fill(mesh: Nodes, keys: int) -> None:
    client = Connection(mesh.redis_ports[0])
    for first in range(0, keys, PIPELINE):
        client.send([["SET", f"key:{number:08}", VALUE] for number in range(first, min(first + PIPELINE, keys))])
    # Each of these adds a namespace, for which a backup passes over all partitions again.
    library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)"
    client.send([["SCRIPT", "LOAD", "return 1"], ["FUNCTION", "LOAD", library]])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--keys", type=int, default=1_500_000)
    parser.add_argument("--runs", type=int, default=3)
    arguments = parser.parse_args()
    times: dict[str, list[float]] = {"SCAN": [], "backup of one namespace": [], "backup of the mesh": []}
    with mesh_of(arguments.binary, 3) as mesh:
        fill(mesh, arguments.keys)
        file = str(mesh.folder / "all.backup")
        for _ in range(arguments.runs):
            seconds, keys = measure(mesh, ["redis-cli", "-p", str(mesh.redis_ports[0]), "--scan"])
            times["SCAN"].append(seconds)
            counts = [len(set(keys.splitlines()))]
            for name, words in (("backup of one namespace", ["default"]), ("backup of the mesh", [])):
                seconds, report = measure(mesh, mesh.command("backup", *words, file, "-o", "json"))
                times[name].append(seconds)
                counts.append(json.loads(report)["namespaces"]["default"])
            if set(counts) != {arguments.keys}:
                raise Failed(f"the scan and the backups have {counts} of {arguments.keys} keys")
    medians = {name: statistics.median(seconds) for name, seconds in times.items()}
    for name, seconds in medians.items():
        print(f"{name:24} {seconds:7.2f} s {seconds / medians['SCAN']:6.2f} times")
    return int(medians["backup of the mesh"] > RATIO_MAX * medians["SCAN"])


if __name__ == "__main__":
    sys.exit(main())

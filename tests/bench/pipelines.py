"""Measures pipelines of mixed commands on three nodes, for one binary or several.

    pipelines.py target/release/meshwork [OLD_BINARY] [--complete]

One client sends pipelines of 48 commands on random keys. Each figure is the median time of a pipeline. With
`--complete`, the first binary also runs with `resp.pipeline_order = "complete"`.
"""
import argparse
import os
import random
import statistics
import time
from collections.abc import Callable
from unittest import mock

from large_collections import Connection, Words, mesh_of

COMMANDS = 48
PIPELINES = 60
KEYS = 10_000

# The commands for one key. A pipeline repeats them with other keys.
LOADS: dict[str, Callable[[int], list[Words]]] = {
    "SET": lambda key: [["SET", f"text:{key}", "v"]],
    "HSET": lambda key: [["HSET", f"map:{key}", "field", "v"]],
    "GET, SET": lambda key: [["GET", f"text:{key + 1}"], ["SET", f"text:{key}", "v"]],
    "HSET, EXPIRE": lambda key: [["HSET", f"map:{key}", "field", "v"], ["EXPIRE", f"map:{key}", 900]],
    "HGET, HSET": lambda key: [["HGET", f"map:{key + 1}", "field"], ["HSET", f"map:{key}", "field", "v"]],
    "GET, SET, INCR, HSET": lambda key: [
        ["GET", f"text:{key + 1}"],
        ["SET", f"text:{key}", "v"],
        ["INCR", f"sum:{key}"],
        ["HSET", f"map:{key}", "field", "v"],
    ],
}


def median_ms(client: Connection, load: Callable[[int], list[Words]]) -> float:
    draw, took = random.Random(1), []
    for _ in range(PIPELINES):
        keys = draw.sample(range(0, KEYS, 2), COMMANDS // len(load(0)))
        commands = [words for key in keys for words in load(key)]
        begun = time.perf_counter()
        client.send(commands)
        took.append(time.perf_counter() - begun)
    return statistics.median(took) * 1e3


def measure(binary: str, environment: dict[str, str]) -> list[float]:
    with mock.patch.dict(os.environ, environment), mesh_of(binary, 3) as mesh:
        client = Connection(mesh.redis_ports[0])
        return [median_ms(client, load) for load in LOADS.values()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+")
    parser.add_argument("--complete", action="store_true")
    arguments = parser.parse_args()
    columns = {binary: measure(binary, {}) for binary in arguments.binaries}
    if arguments.complete:
        columns["complete"] = measure(arguments.binaries[0], {"MESHWORK_RESP__PIPELINE_ORDER": "complete"})
    print(f"| pipeline of {COMMANDS} | {' | '.join(columns)} |\n|---|{'--:|' * len(columns)}")
    for load, *times in zip(LOADS, *columns.values(), strict=True):
        print(f"| {load} | {' | '.join(f'{ms:.1f} ms' for ms in times)} |")


if __name__ == "__main__":
    main()

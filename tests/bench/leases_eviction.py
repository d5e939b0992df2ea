"""Measures the hit ratio of a full cache before and after the crash of the only node that had readers.

    python3 -B tests/bench/leases_eviction.py BINARY

With leased reads the other two owners see few of those reads, and might evict the hottest keys. The keys follow Zipf's
law, and are four times the memory. A miss stores its key, as does a stream of keys that are never read. It needs root.
"""

import argparse
import contextlib
import itertools
import os
import random
import sys
import tempfile
import time

from line_client import resp
from redis_mesh import enter_own_network
from sides import SETTLED, Failed
from under_load import Client, LoadedMesh

KEYS = 60_000
VALUE = b"v" * 4_000
WEIGHTS = list(itertools.accumulate(1 / rank**0.9 for rank in range(1, KEYS + 1)))
PIPELINE = 100
# Pipelines that fill the cache, and pipelines of one measurement.
WARM_UP = 6_000
MEASURED = 400


def misses(client: Client, draws: random.Random) -> list[bytes]:
    """Reads one pipeline of keys, and returns the missing ones."""
    keys = [b"key:%d" % rank for rank in draws.choices(range(KEYS), cum_weights=WEIGHTS, k=PIPELINE)]
    client.link.sendall(b"".join(resp(b"GET", key) for key in keys))
    missing = []
    for key in keys:
        line = client.replies.readline()
        if line[:1] == b"$" and line != b"$-1\r\n":
            client.replies.read(int(line[1:]) + 2)
        else:
            missing.append(key)
    return missing


def hit_ratio(node: int, draws: random.Random) -> float:
    """The share of reads that find their key, in percent. A miss stores nothing."""
    with contextlib.closing(Client(node)) as client:
        return 100 - 100 * sum(len(misses(client, draws)) for _ in range(MEASURED)) / (MEASURED * PIPELINE)


def measure(binary: str, reads: str) -> str:
    draws = random.Random(1)
    with (
        tempfile.TemporaryDirectory() as folder,
        contextlib.closing(LoadedMesh(binary, f"{folder}/mesh", 3, "64MiB")) as mesh,
    ):
        mesh.start_with_admin()
        mesh.admin("namespace", "set", "default", "--reads", reads, "--eviction", "on")
        time.sleep(SETTLED)
        with contextlib.closing(Client(0)) as client:
            for number in range(WARM_UP):
                stored = [*misses(client, draws), b"unread:%d" % number]
                client.link.sendall(b"".join(resp(b"SET", key, VALUE) for key in stored))
                for _ in stored:
                    client.replies.readline()
        before, share = hit_ratio(0, draws), 100 * mesh.stat("leased_reads") / max(1, mesh.stat("hits"))
        mesh.kill(0)
        time.sleep(SETTLED)
        return f"| {reads} | {share:.0f} | {before:.1f} | {hit_ratio(1, draws):.1f} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    binary = os.path.abspath(parser.parse_args().binary)
    enter_own_network()
    print("| reads | leased (%) | hits before the crash (%) | after it |\n|---|--:|--:|--:|")
    for reads in ("quorum", "leased"):
        print(measure(binary, reads), flush=True)


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(f"the benchmark failed: {failure}")

"""Shows where the resident memory of three nodes ends under a light, steady load at their Redis ports.

    python3 -B tests/bench/soak.py BINARY [--minutes 120]

The live data stays at a few megabytes: keys expire, are overwritten and are deleted. Clients come and go.
It needs root: it runs in a network namespace of its own.
It exits with 1 if a node still grows in the last third of the run. A node needs about 70 minutes to fill its memory.
"""

import argparse
import collections
import os
import pathlib
import random
import sys
import tempfile
import time
from contextlib import closing

from redis_mesh import RedisMesh, enter_own_network
from sides import Failed
from under_load import Client

NODES = 3
MEMORY_LIMIT = "128MiB"
CALLS_PER_SECOND = 60
# A client closes its connection after so many calls.
CALLS_PER_CONNECTION = 200
# The peak of the last third may exceed that of the middle third by this factor.
GROWTH_MAX = 1.05


def draw_command(draw: random.Random) -> tuple[bytes, ...]:
    """A call of an application with sessions, pages, counters, profiles and a queue."""
    number, value = b"%d" % draw.randrange(500), draw.randbytes(draw.choice((20, 200, 2_000, 10_000)))
    return draw.choice(
        [
            (b"SET", b"session:%d" % draw.getrandbits(48), value, b"EX", b"60"),
            (b"SET", b"page:" + number, value),
            (b"GET", b"page:" + number),
            (b"DEL", b"page:" + number),
            (b"INCR", b"counter:" + number),
            (b"EXPIRE", b"counter:" + number, b"30"),
            (b"HSET", b"profile:" + number, b"field:%d" % draw.randrange(10), value[:200]),
            (b"LPUSH", b"queue", value[:200]),
            (b"LTRIM", b"queue", b"0", b"50"),
            (b"EVAL", b"return redis.call('GET', KEYS[1])", b"1", b"counter:" + number),
        ]
    )


def load_for_a_minute(draw: random.Random) -> collections.Counter[str]:
    """Returns the errors."""
    errors, begun = collections.Counter[str](), time.monotonic()
    for first in range(0, 60 * CALLS_PER_SECOND, CALLS_PER_CONNECTION):
        with closing(Client(draw.randrange(NODES))) as client:
            for number in range(first, first + CALLS_PER_CONNECTION):
                time.sleep(max(0, begun + number / CALLS_PER_SECOND - time.monotonic()))
                errors[client.call(*draw_command(draw))] += 1
    del errors[""]
    return errors


def resident_megabytes(pid: int) -> float:
    pages = pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE") / 1e6


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--minutes", type=int, default=120)
    options = parser.parse_args()
    if options.minutes < 3:
        parser.error("a run has three parts: give --minutes 3 or more")
    enter_own_network()
    draw, largest = random.Random(1), []
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(RedisMesh(os.path.abspath(options.binary), f"{folder}/mesh", NODES, MEMORY_LIMIT)) as mesh,
    ):
        mesh.start_with_admin()
        mesh.admin("namespace", "set", "default", "--eviction", "on")
        for minute in range(1, options.minutes + 1):
            errors = load_for_a_minute(draw)
            sizes = [resident_megabytes(process.pid) for process in mesh.processes]
            largest.append(max(sizes))
            print(f"minute {minute}: resident MB", *(f"{size:.1f}" for size in sizes), *errors.most_common())
    third = len(largest) // 3
    middle, last = max(largest[-2 * third : -third]), max(largest[-third:])
    print(f"the largest node: {middle:.1f} MB in the middle third, {last:.1f} MB in the last")
    return 0 if last <= GROWTH_MAX * middle else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failed as failure:
        sys.exit(f"the benchmark failed: {failure}")

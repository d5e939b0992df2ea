"""Tests docs/reference/merge-rules.md at the Redis ports of two regions of three nodes, 75 ms apart.

    merge_rules.py target/debug/meshwork

Each case runs as plain commands, in `MULTI`, in a script with a second key, and on a large collection. It needs root.
"""
import argparse
import contextlib
import itertools
import pathlib
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from sides import Failed, Missing
from wan import Client, ErrorReply, Network, Region, in_parallel, say

# The seconds that the regions get to agree.
LIMIT = 90
FORMS = ["plain", "multi", "script", "large", "large-multi"]


class Case(NamedTuple):
    """Commands without their key, separated by commas. eu writes first, and us later."""

    before: str
    eu: str
    us: str
    # The reads, and their replies.
    expected: dict[str, object]


def often(commands: str) -> str:
    return ", ".join([commands] * 3)


CASES = [
    Case("", often("HINCRBY f 1"), "HINCRBY f 10", {"HGET f": "13"}),
    Case("HSET f 100", often("HINCRBY f 1"), "HINCRBY f 10", {"HGET f": "113"}),
    Case("HSET f 1.5", often("HINCRBYFLOAT f 0.1"), "HINCRBYFLOAT f 0.25", {"HGET f": "2.05"}),
    Case("ZADD 100 m", often("ZINCRBY 1.5 m"), "ZADD INCR 10 m", {"ZSCORE m": "114.5", "ZCOUNT 114 115": 1}),
    Case("SET 1", often("INCRBYFLOAT 0.1"), "INCRBY 10", {"GET": "11.3"}),
    Case("HSET f 100", "HSET f 7", often("HINCRBY f 1"), {"HGET f": "7"}),
    Case("HSET f 100", "HDEL f", often("HINCRBY f 1"), {"HGET f": None}),
    Case("ZADD 100 m", "ZREM m", "ZINCRBY 1 m, ZADD XX 5 m", {"ZSCORE m": None}),
    Case("ZADD 100 m", "DEL", "ZINCRBY 1 m", {"EXISTS": 0}),
    Case("SET v EX 900", often("EXPIREAT 4000000002"), "EXPIREAT 4000000001", {"EXPIRETIME": 4000000001}),
    Case("SET v EX 900", "EXPIRE 800, PEXPIRE 300", "PERSIST", {"GET": "v", "TTL": -1}),
    Case("HSET f v, EXPIRE 900", "HSET g w, PEXPIRE 300", "EXPIRE 900, HSET h x", {"HMGET f g h": ["v", "w", "x"]}),
    Case("SET v", "DEL", "EXPIRE 900", {"GET": None}),
    Case("SET v", "SET w", "EXPIRE 900, APPEND x", {"GET": "w", "TTL": -1}),
    Case("SET v", "SET w", "GETDEL", {"GET": "w"}),
    Case("SET v", "SET w", "DEL", {"GET": None}),
    Case("SET v", "GETDEL", often("SET w XX"), {"GET": None}),
    Case("INCR", "GETDEL", often(often("INCR")), {"GET": None}),
    Case("SET v", often("SET eu XX"), "SET v XX", {"GET": "v"}),
    Case("SET v", "APPEND w", often("GETEX EXAT 4000000000"), {"GET": "vw", "EXPIRETIME": 4000000000}),
    Case("SET 100", "DECRBY 10", "EXPIREAT 4000000000 NX", {"GET": "90", "EXPIRETIME": 4000000000}),
    Case("HSET f 1 g 2", "HINCRBY f 1, HDEL g", "HEXPIRE 900 FIELDS 2 f g", {"HMGET f g": ["2", None]}),
    Case("", often("SET 100 EX 900 NX, DECR"), "SET 100 EX 900 NX, DECRBY 10", {"GET": "87", "TYPE": "string"}),
    Case("", "HSETNX f 100, HINCRBY f 1", "HSETNX f 100, HINCRBY f 2", {"HGET f": "103"}),
    Case("ZADD 1 m", "ZADD GT 100 m", "ZADD GT 40 m, ZADD GT 50 m", {"ZSCORE m": "100"}),
    Case("", "ZADD LT 10 m", "ZADD LT 60 m, ZADD LT 50 m", {"ZSCORE m": "10"}),
    Case("ZADD GT 1 m", "ZADD GT 100 m", "ZINCRBY 1 m, ZADD GT 50 m", {"ZSCORE m": "100"}),
    Case("", "ZADD GT 100 m", "ZADD NX 0 m, ZADD GT 500 m", {"ZSCORE m": "500"}),
    Case("SET v", "SET w", "SET 5, INCR", {"GET": "6"}),
    Case("SET v", "SET w", "DEL, GET", {"GET": None}),
    Case("", "SET w", "DEL", {"GET": None}),
    Case("SET v", "EXPIREAT 4000000000", "SET w KEEPTTL", {"GET": "w", "EXPIRETIME": 4000000000}),
    Case("", "DEL, INCR", "INCR, EXPIREAT 4000000000", {"GET": "2", "EXPIRETIME": 4000000000}),
    Case("", "SET text", "SET 1 NX EXAT 4000000000", {"GET": "1", "EXPIRETIME": 4000000000}),
    Case("HSET f 1, HDEL f", "HINCRBY f 1, EXPIREAT 4000000000", "HINCRBY f 1", {"EXPIRETIME": 4000000000}),
    Case("ZADD 1 m", "ZADD XX 1e300 m, ZINCRBY -1e300 m, ZINCRBY 5 m", "", {"ZSCORE m": "5"}),
    Case("SETBIT 0 1", "SETBIT 1 1, SETBIT 2 1", "SETBIT 3 1", {"BITCOUNT": 2, "GETBIT 3": 1}),
]


def parsed(commands: str, key: str) -> list[list[str]]:
    return [[name, key, *arguments] for name, *arguments in map(str.split, filter(None, commands.split(", ")))]


def write(client: Client, form: str, key: str, commands: str) -> None:
    words = parsed(commands, key)
    if form.endswith("multi"):
        replies = client.pipeline([["MULTI"], *words, ["EXEC"]])[-1]
        if any(isinstance(reply, ErrorReply) for reply in replies):
            raise Failed(f"{commands}: {replies}")
    elif form == "script":
        calls = " ".join(f"redis.call({', '.join(map(repr, command))})" for command in words)
        client.call("EVAL", f"{calls} redis.call('INCR', KEYS[2])", 2, key, f"{key}:other")
    else:
        for command in words:
            client.call(*command)


def filler(case: Case) -> str:
    """The command that makes the case's collection large; empty for a string."""
    names = [f"{number:0200}" for number in range(200)]
    kinds = {"H": "HSET " + " 0 ".join(names) + " 0", "Z": "ZADD 0 " + " 0 ".join(names)}
    return kinds.get((case.before or case.eu)[0], "")


def drain(regions: list[Region]) -> None:
    # A status is up to a second old.
    time.sleep(1)
    for region in regions:
        region.wait(f"the backlog of {region.name} to drain", region.is_drained, LIMIT, every=0.25)


def wait_for_none(region: Region, differences: Callable[[], list[str]]) -> None:
    try:
        region.wait("the expected values", lambda: not differences(), LIMIT, every=1)
    except Failed:
        raise Failed("\n".join(differences())) from None


@contextlib.contextmanager
def linked_regions(binary: pathlib.Path, folder: pathlib.Path) -> Iterator[list[Region]]:
    """The regions eu and us."""
    with contextlib.ExitStack() as stack:
        network = Network(["eu", "us"], {("eu", "us"): 0.075})
        stack.callback(network.close)
        made = (Region(binary, folder, network, name) for name in ("eu", "us"))
        regions = [stack.enter_context(contextlib.closing(region)) for region in made]
        in_parallel(Region.start, regions)
        in_parallel(lambda region: region.link(regions, ["default"]), regions)
        drain(regions)
        yield regions


def check_cases(eu: Region, us: Region) -> None:
    clients = {region: itertools.cycle([region.connect(node) for node in range(3)]) for region in (eu, us)}
    numbered = itertools.product(FORMS, enumerate(CASES))
    runs = [(form, f"{form}:{nth}", case) for form, (nth, case) in numbered if "large" not in form or filler(case)]
    for form, key, case in runs:
        write(next(clients[eu]), "plain", key, f"{filler(case) if 'large' in form else ''}, {case.before}")
    drain([eu, us])
    eu.network.cut("eu", "us")
    for region in (eu, us):
        for form, key, case in runs:
            write(next(clients[region]), form, key, case.eu if region is eu else case.us)
        time.sleep(1)
    eu.network.heal("eu", "us")
    drain([eu, us])

    def differences() -> list[str]:
        return [
            f"{region.name}, {key}: {read} is {got!r} after {case}"
            for region, (_, key, case) in itertools.product(clients, runs)
            for read, reply in case.expected.items()
            if (got := next(clients[region]).call(*parsed(read, key)[0])) != reply
        ]

    wait_for_none(eu, differences)
    say(f"{len(runs)} cases merge as the page says")


def run_test(name: str, test: Callable[[pathlib.Path], None]) -> int:
    """Gives a test a folder, and returns the exit status."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    folder = pathlib.Path(tempfile.mkdtemp(prefix=f"meshwork-{name}-"))
    try:
        test(folder)
    except Missing as reason:
        print(f"SKIPPED: {name}: {reason}")
    except (Failed, OSError) as error:
        print(f"FAILED: {error}\nThe logs are in {folder}", file=sys.stderr)
        return 1
    shutil.rmtree(folder)
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    arguments = parser.parse_args()

    def test(folder: pathlib.Path) -> None:
        with linked_regions(arguments.binary.resolve(), folder) as (eu, us):
            check_cases(eu, us)

    return run_test("merge-rules", test)


if __name__ == "__main__":
    sys.exit(main())

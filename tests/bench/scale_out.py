#!/usr/bin/env python3
"""Measures how the cost of a request grows with nodes and shards, beside a sharded Redis.

Redis gets a primary with two replicas for each shard of the mesh, and its client knows the primaries. The mesh is
measured with two clients: `plain` sends a request to any node, as behind a load balancer, and `cluster` follows
CLUSTER SLOTS. The mesh has leased reads and slot placement. The load `cache` has 95 % GET and 5 % SET.

A cell has the servers' processor time for a request in µs, and in brackets the UDP sends between the nodes. Many
processes on few cores inflate the times of both sides, so trust the sends most. It needs root and redis-server.
"""

import argparse
import collections
import dataclasses
import itertools
import os
import pathlib
import random
import re
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager

from clusters import router, slot_of
from cost import Server, Servers
from line_client import REDIS, Command, Request, Routes, closed_loop, joined, open_loop
from redis_mesh import FIRST_REDIS_PORT, RedisMesh, enter_own_network
from sides import REDIS_SERVER, SETTLED, Failed

KEYS = 20_000
CONNECTIONS_PER_SHARD = 16
# The requests of one sample, by the depth of the pipelines.
REQUESTS = {1: 20_000, 16: 96_000}
# The requests a second at which latency is measured.
RATE = 5_000
# Seconds in which servers accept new connections, or the last copies reach their owners.
QUIET_AFTER = 0.02
# Each load draws its commands from a list.
LOADS = {"cache": ["SET"] + 19 * ["GET"], "SET": ["SET"], "INCR": ["INCR"]}


class ClusterMesh(RedisMesh):
    def inside(self, _number: int) -> list[str]:
        return ["env", "MESHWORK_CLUSTER__PLACEMENT=slots", "MESHWORK_CLUSTER__DEFAULT_READS=leased"]

    def more_settings(self, number: int) -> str:
        return super().more_settings(number) + 'cluster_mode = "cluster"\nstop_delay = "0s"\n'


@dataclasses.dataclass
class Side:
    """Servers, and a client's choice among their ports."""

    servers: list[Server]
    port_of: Callable[[bytes], int]
    connections: int

    def routes(self, requests: list[Request], depth: int) -> Routes:
        """Joins the requests for each port into pipelines."""
        by_port = collections.defaultdict(list)
        for request in requests:
            by_port[self.port_of(key_of(request))].append(request)
        return {
            port: iter([joined(own[first : first + depth]) for first in range(0, len(own), depth)])
            for port, own in by_port.items()
        }

    def send(self, routes: Routes, meter: AbstractContextManager[None] | None = None) -> None:
        closed_loop(routes, max(1, self.connections // len(routes)), meter)

    def nanoseconds(self) -> int:
        return sum(sum(server.thread_times().values()) for server in self.servers)


@dataclasses.dataclass
class Cost:
    """The cost of one request."""

    micros: float
    sends: float


def key_of(request: Request) -> bytes:
    return request[0].split(b"\r\n", 5)[4]


def udp_sends() -> int:
    """Counts the sends of this network namespace. Packets that leave in one system call for one peer count once."""
    lines = pathlib.Path("/proc/self/net/snmp").read_text().splitlines()
    names, values = [line.split() for line in lines if line.startswith("Udp:")]
    return int(dict(zip(names, values, strict=True))["OutDatagrams"])


def draw(load: str, count: int) -> list[Request]:
    chance, commands = random.Random(1), [REDIS[name] for name in LOADS[load]]
    return [chance.choice(commands)(chance.randrange(KEYS)) for _ in range(count)]


def start_sides(stack: ExitStack, binary: str, nodes: int, shards: int) -> dict[str, Side]:
    servers = Servers(stack)
    primaries = [servers.redis(REDIS_SERVER, replicas=2) for _ in range(nodes * shards)]
    mesh = stack.enter_context(closing(ClusterMesh(binary, f"{servers.folder}/mesh", nodes, "512MiB", shards)))
    mesh.start_with_admin()
    time.sleep(SETTLED)
    members = [Server(FIRST_REDIS_PORT + number, [it.pid], REDIS) for number, it in enumerate(mesh.processes)]
    connections, chance = CONNECTIONS_PER_SHARD * nodes * shards, random.Random(2)
    return {
        "Redis": Side(primaries, lambda key: primaries[slot_of(key) % len(primaries)].port, connections),
        "plain": Side(members, lambda _: chance.choice(members).port, connections),
        "cluster": Side(members, router(FIRST_REDIS_PORT), connections),
    }


def fill(side: Side, command: Command) -> None:
    side.send(side.routes([command(key) for key in range(KEYS)], 20))


def warm_up(mesh: Side) -> None:
    """Reads every key at every node, because an owner's first read of a key collects votes."""
    requests = [REDIS["GET"](key) for key in range(KEYS)]
    pipelines = [joined(requests[first : first + 20]) for first in range(0, KEYS, 20)]
    # The first pass also takes the leases.
    mesh.send({server.port: iter(2 * pipelines) for server in mesh.servers})


def sample(side: Side, requests: list[Request], depth: int) -> Cost:
    cost = Cost(0, 0)

    @contextmanager
    def meter() -> Iterator[None]:
        time.sleep(QUIET_AFTER)
        nanoseconds, sends = side.nanoseconds(), udp_sends()
        yield
        time.sleep(QUIET_AFTER)
        cost.micros = (side.nanoseconds() - nanoseconds) / 1e3 / len(requests)
        cost.sends = (udp_sends() - sends) / len(requests)

    side.send(side.routes(requests, depth), meter())
    return cost


def median_costs(sides: dict[str, Side], load: str, depth: int, rounds: int) -> dict[str, Cost]:
    """The sides take turns, so that a change of the machine's speed affects all of them."""
    requests = draw(load, REQUESTS[depth])
    samples = [{name: sample(side, requests, depth) for name, side in sides.items()} for _ in range(rounds)]
    return {
        name: Cost(*(statistics.median(getattr(it[name], part) for it in samples) for part in ("micros", "sends")))
        for name in sides
    }


def median_latencies(sides: dict[str, Side], rounds: int) -> list[str]:
    requests, samples = draw("cache", RATE), collections.defaultdict(list)
    for _, (name, side) in itertools.product(range(rounds), sides.items()):
        routes: Routes = {port: itertools.cycle(own) for port, own in side.routes(requests, 1).items()}
        samples[name].append(open_loop(routes, RATE, 1))
    medians = (map(statistics.median, zip(*found, strict=True)) for found in samples.values())
    return [f"{p50:.0f}; {p99:.0f}" for p50, p99 in medians]


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def measure(binary: str, nodes: int, shards: int, rounds: int) -> None:
    with ExitStack() as stack:
        sides, costs = start_sides(stack, binary, nodes, shards), {}
        for name, command in itertools.product(("Redis", "plain"), ("SET", "INCR")):
            fill(sides[name], REDIS[command])
        warm_up(sides["plain"])
        print()
        print_row(f"{nodes} × {shards}", *sides)
        print("|---|" + "--:|" * len(sides))
        for load, depth in itertools.product(LOADS, REQUESTS):
            costs[load, depth] = found = median_costs(sides, load, depth, rounds)
            redis, *others = found.values()
            cells = (f"{it.micros:.1f} ({it.sends:.2f})" for it in others)
            print_row(f"{load} -P {depth}", f"{redis.micros:.1f}", *cells)
        print_row(f"p50; p99 at {RATE:,} a second, µs", *median_latencies(sides, rounds))
    for title, loads in (("cache", {"cache"}), ("writes", LOADS.keys() - {"cache"})):
        rows = [found for (load, _), found in costs.items() if load in loads]
        means = (statistics.geometric_mean(row[name].micros / row["Redis"].micros for row in rows) for name in sides)
        print_row(f"{title} against Redis", *(f"{mean:.2f}" for mean in means))


def shape(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"([1-9][0-9]?)x([1-9][0-9]?)", text)
    if not found or int(found[1]) < 3:
        raise argparse.ArgumentTypeError(f"{text} is no shape: write 3 to 99 nodes and their shards, as in 9x2")
    return int(found[1]), int(found[2])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="a release build of meshwork")
    default = [(3, 1), (3, 4), (9, 1), (9, 2)]
    parser.add_argument("shapes", nargs="*", type=shape, default=default, help="default: 3x1 3x4 9x1 9x2")
    parser.add_argument("--rounds", type=int, default=3, help="samples of each load and side (default 3)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds needs at least 1")
    enter_own_network()
    try:
        for nodes, shards in options.shapes:
            measure(os.path.abspath(options.binary), nodes, shards, options.rounds)
    except (Failed, OSError) as error:
        sys.exit(f"FAILED: {error}")


if __name__ == "__main__":
    main()

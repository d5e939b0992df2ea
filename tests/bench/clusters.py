"""A Redis Cluster and a mesh with three copies of each key, behind one interface."""

import binascii
import dataclasses
import functools
import json
import pathlib
import time
from collections.abc import Callable
from contextlib import ExitStack

from cost import Servers, listens, wait_until
from large_collections import Nodes
from sides import REDIS_SERVER, SETTLED, Failed, free_ports, run

SLOTS = 16_384
MASTERS = 3
COPIES = 3


@dataclasses.dataclass
class Cluster:
    # The process id for each port. A Redis replica has a port, too.
    processes: dict[int, int]


class ClusterNodes(Nodes):
    def __init__(self, binary: str, folder: pathlib.Path, reads: str) -> None:
        self.reads = reads
        super().__init__(binary, folder, MASTERS)

    def inside(self, _number: int | None) -> list[str]:
        return ["env", f"MESHWORK_CLUSTER__DEFAULT_READS={self.reads}"]

    def more_settings(self, number: int) -> str:
        return super().more_settings(number) + 'cluster_mode = "cluster"\n'

    def kill_all(self) -> None:
        """A graceful stop takes seconds for each node."""
        for number in self.running():
            self.kill(number)


def slot_of(key: bytes) -> int:
    return binascii.crc_hqx(key, 0) % SLOTS


def cli(port: int, *words: str) -> str:
    return run(["redis-cli", "-h", "127.0.0.1", "-p", str(port), *words], 60)


def masters_by_slot(table: list) -> list[int]:
    """The master's port for each slot, from the reply of CLUSTER SLOTS."""
    ports = [master[1] for first, last, master, *_ in sorted(table) for _slot in range(first, last + 1)]
    if len(ports) != SLOTS:
        raise Failed(f"the slot table has {len(ports)} of {SLOTS} slots")
    return ports


def router(port: int) -> Callable[[bytes], int]:
    """Returns the master's port for a key, by the slot table of the node at `port`."""
    ports = masters_by_slot(json.loads(cli(port, "-2", "--json", "cluster", "slots")))
    return lambda key: ports[slot_of(key)]


def redis_cluster(stack: ExitStack, *settings: str) -> Cluster:
    """Three primaries with two replicas each."""
    servers, ports, processes = Servers(stack), free_ports(2 * MASTERS * COPIES), {}
    for port, bus_port in zip(ports[::2], ports[1::2], strict=True):
        options = ["--bind", "127.0.0.1", "--port", port, "--save", "", "--logfile", f"{port}.log"]
        options += ["--dbfilename", f"{port}.rdb", "--repl-diskless-sync-delay", 0]
        options += ["--cluster-enabled", "yes", "--cluster-port", bus_port, "--cluster-config-file", f"{port}.conf"]
        process = servers.spawn(REDIS_SERVER, *options, *settings)
        # SIGTERM would not end a frozen process.
        stack.callback(process.kill)
        wait_until("Redis to listen", functools.partial(listens, port))
        processes[port] = process.pid
    addresses = [f"127.0.0.1:{port}" for port in processes]
    run(["redis-cli", "--cluster", "create", *addresses, "--cluster-replicas", str(COPIES - 1), "--cluster-yes"], 120)

    def is_ready() -> bool:
        replicas = sum(cli(port, "info", "replication").count("state=online") for port in processes)
        all_agree = all("cluster_state:ok" in cli(port, "cluster", "info") for port in processes)
        return all_agree and replicas == MASTERS * (COPIES - 1)

    wait_until("the replicas of the Redis Cluster", is_ready)
    return Cluster(processes)


def mesh(stack: ExitStack, binary: str, reads: str = "leased") -> tuple[Cluster, ClusterNodes]:
    """Three nodes with R = W = 2. The default of `reads` is that of `meshwork init`."""
    nodes = ClusterNodes(binary, pathlib.Path(Servers(stack).folder, "mesh"), reads)
    stack.callback(nodes.kill_all)
    nodes.start()
    time.sleep(SETTLED)
    return Cluster({port: it.pid for port, it in zip(nodes.redis_ports, nodes.processes, strict=False)}), nodes

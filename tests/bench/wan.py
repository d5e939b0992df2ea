"""Regions of real processes, each in a network namespace of its own.

A namespace has only loopback and one TUN device. So every packet between two regions passes the relay, whichever
addresses the nodes learn. The relay delays, cuts, throttles and counts; it replaces netem, which some kernels lack.
The namespaces have no names, and end with their processes.
"""
import concurrent.futures
import contextlib
import ctypes
import fcntl
import heapq
import itertools
import json
import multiprocessing
import os
import pathlib
import select
import shutil
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, TypeVar

from distant import DEATH_SIGNAL, LIBC, NEW_NETWORK, TUN_PLAIN, TUN_SET
from line_client import resp
from processes import Mesh
from sides import Failed, Missing, end, run

Item = TypeVar("Item")
Result = TypeVar("Result")

# In seconds.
ROUND_TRIPS = {("eu", "us"): 0.030, ("us", "ap"): 0.080, ("eu", "ap"): 0.150}
# A throttled link drops the packets that would wait longer than this many seconds.
QUEUE_MAX = 0.2
# Nodes of a region use these ports, plus ten times their number.
MESH_PORT, HTTP_PORT, REDIS_PORT = 7400, 7500, 6379

STARTED = time.monotonic()


def say(words: str) -> None:
    print(f"{time.monotonic() - STARTED:5.0f} s  {words}", file=sys.stderr, flush=True)


def in_parallel(work: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        return list(pool.map(work, items))


class Route(ctypes.Structure):
    """One direction of a link, in memory that the relay shares. A rate of 0 is unlimited."""

    _fields_ = (
        ("delay", ctypes.c_double),
        ("is_open", ctypes.c_bool),
        ("bytes_per_second", ctypes.c_double),
        ("carried_bytes", ctypes.c_uint64),
    )


class Network:
    """One namespace for each name. Only the pairs in `round_trips` reach each other. Make it before any thread."""

    def __init__(self, names: Sequence[str], round_trips: dict[tuple[str, str], float]) -> None:
        if os.geteuid() != 0 or not os.path.exists("/dev/net/tun") or not all(map(shutil.which, ("ip", "nsenter"))):
            raise Missing("it needs root, /dev/net/tun, ip and nsenter")
        self.names = list(names)
        self.routes = multiprocessing.RawArray(Route, len(names) ** 2)
        for pair, round_trip in round_trips.items():
            for route in self._link(*pair):
                route.delay, route.is_open = round_trip / 2, True
        self.namespaces: dict[str, int] = {}
        self.devices = in_parallel(self._create, names)
        self.relay = multiprocessing.get_context("fork").Process(target=self._relay, daemon=True)
        self.relay.start()

    def _create(self, name: str) -> int:
        """Moves this thread into a new namespace, and returns the relay's end of its device."""
        if LIBC.unshare(NEW_NETWORK) != 0:
            raise Missing("this process may not create network namespaces")
        self.namespaces[name] = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, TUN_SET, struct.pack("16sH22x", b"wan", TUN_PLAIN))
        run(["ip", "addr", "add", f"{self.address(name)}/24", "dev", "wan"], 30)
        run(["ip", "link", "set", "wan", "up", "txqueuelen", "10000"], 30)
        run(["ip", "link", "set", "lo", "up"], 30)
        return device

    def _relay(self) -> None:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        LIBC.prctl(DEATH_SIGNAL, signal.SIGKILL, 0, 0, 0)
        # A real network does not wait for the processors of its hosts.
        with contextlib.suppress(PermissionError):
            os.nice(-10)
        count, routes, order = len(self.names), list(self.routes), itertools.count()
        idle_from = [0.0] * len(routes)
        waiting: list[tuple[float, int, int, bytes]] = []
        while True:
            timeout = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
            for device in select.select(self.devices, [], [], timeout)[0]:
                packet, now = os.read(device, 65536), time.monotonic()
                target = packet[19] - 1
                if packet[0] >> 4 != 4 or not 0 <= target < count:
                    continue
                index = self.devices.index(device) * count + target
                route = routes[index]
                if not route.is_open:
                    continue
                if rate := route.bytes_per_second:
                    if idle_from[index] > now + QUEUE_MAX:
                        continue
                    now = idle_from[index] = max(now, idle_from[index]) + len(packet) / rate
                route.carried_bytes += len(packet)
                heapq.heappush(waiting, (now + route.delay, next(order), target, packet))
            while waiting and waiting[0][0] <= time.monotonic():
                _, _, target, packet = heapq.heappop(waiting)
                os.write(self.devices[target], packet)

    def _link(self, one: str, other: str) -> list[Route]:
        first, second, count = self.names.index(one), self.names.index(other), len(self.names)
        return [self.routes[first * count + second], self.routes[second * count + first]]

    def cut(self, one: str, other: str) -> None:
        for route in self._link(one, other):
            route.is_open = False

    def heal(self, one: str, other: str) -> None:
        for route in self._link(one, other):
            route.is_open = True

    def throttle(self, one: str, other: str, bytes_per_second: float) -> None:
        for route in self._link(one, other):
            route.bytes_per_second = bytes_per_second

    def carried_bytes(self, one: str, other: str) -> int:
        """The bytes of all IP packets so far, in both directions."""
        return sum(route.carried_bytes for route in self._link(one, other))

    def address(self, name: str) -> str:
        return f"10.78.0.{self.names.index(name) + 1}"

    def inside(self, name: str) -> list[str]:
        """The prefix of a command that runs in a namespace."""
        return ["nsenter", f"--net=/proc/{os.getpid()}/fd/{self.namespaces[name]}"]

    @contextlib.contextmanager
    def entered(self, name: str) -> Iterator[None]:
        """Sockets that this thread opens in the block belong to a namespace, also afterwards."""
        with open("/proc/thread-self/ns/net", "rb") as own:
            if LIBC.setns(self.namespaces[name], NEW_NETWORK) != 0:
                raise Failed(f"cannot enter the network namespace of {name}")
            try:
                yield
            finally:
                LIBC.setns(own.fileno(), NEW_NETWORK)

    def close(self) -> None:
        self.relay.kill()
        self.relay.join()
        for descriptor in (*self.devices, *self.namespaces.values()):
            os.close(descriptor)


class ErrorReply(Failed):
    """An error reply of the Redis port."""


class Client:
    """A Redis connection. Strings are text."""

    def __init__(self, link: socket.socket) -> None:
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.link, self.input = link, link.makefile("rb")

    def call(self, *words: object) -> Any:
        return self.pipeline([words])[0]

    def pipeline(self, commands: Sequence[Sequence[object]]) -> list[Any]:
        """Reads all replies, and then raises the first error among them."""
        self.link.sendall(b"".join(resp(*(str(word).encode() for word in words)) for words in commands))
        replies = [self._reply() for _ in commands]
        for reply in replies:
            if isinstance(reply, ErrorReply):
                raise reply
        return replies

    def _reply(self) -> Any:
        line = self.input.readline()
        kind, rest = line[:1], line[1:-2].decode()
        match kind:
            case b"+":
                return rest
            case b"-":
                return ErrorReply(rest)
            case b":":
                return int(rest)
            case b"$":
                return None if rest == "-1" else self.input.read(int(rest) + 2)[:-2].decode()
            case b"*":
                return [self._reply() for _ in range(int(rest))]
        raise ConnectionError(f"the node answered {line!r}")

    def close(self) -> None:
        self.input.close()
        self.link.close()


class Region(Mesh):
    """A mesh with its own authority and cluster name. `prefix` goes before each of its commands."""

    def __init__(
        self,
        binary: pathlib.Path,
        folder: pathlib.Path,
        network: Network,
        name: str,
        *,
        nodes: int = 3,
        shards: int = 1,
        memory: str = "256MiB",
        databases: Sequence[str] = ("default",),
        prefix: Sequence[str] = (),
    ) -> None:
        self.network, self.name, self.cluster = network, name, f"mesh-{name}"
        self.databases, self.prefix = list(databases), list(prefix)
        super().__init__(binary, folder / name, nodes, memory, shards=shards)
        self.ports = [(MESH_PORT + 10 * number, HTTP_PORT + 10 * number) for number in range(nodes)]
        run([self.binary, "cert", "admin", "root", "--dir", str(self.pki)], 30)

    def host(self, _number: int) -> str:
        return self.network.address(self.name)

    def inside(self, _number: int | None) -> list[str]:
        return [*self.network.inside(self.name), *self.prefix]

    def more_settings(self, number: int) -> str:
        listen = f"127.0.0.1:{REDIS_PORT + 10 * number}"
        return f'[resp]\nlisten = "{listen}"\ndatabases = {json.dumps(self.databases)}\n'

    def status(self, number: int) -> dict[str, Any] | None:
        with self.network.entered(self.name):
            return super().status(number)

    def connect(self, number: int = 0, namespace: str = "default") -> Client:
        with self.network.entered(self.name):
            client = Client(socket.create_connection(("127.0.0.1", REDIS_PORT + 10 * number), timeout=30))
        client.call("SELECT", self.databases.index(namespace))
        return client

    def environment(self) -> dict[str, str]:
        """The variables of a program that runs as this region's administrator."""
        access = {"SEEDS": ",".join(self.seeds()), "CA": self.pki / "ca.pem"}
        access |= {"CERT": self.pki / "root.pem", "KEY": self.pki / "root.key"}
        return os.environ | {f"MESHWORK_{name}": str(value) for name, value in access.items()}

    def command(self, *words: str, exit_codes: Sequence[int] = (0,)) -> str:
        """Runs `meshwork` as this region's administrator, and returns its output."""
        command, environment = [*self.inside(None), self.binary, *words], self.environment()
        done = subprocess.run(
            command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=150, check=False
        )
        if done.returncode not in exit_codes:
            output = (done.stdout + done.stderr).strip()
            raise Failed(f"{self.name}: `meshwork {' '.join(words)}` exited with {done.returncode}: {output}")
        return done.stdout

    def add_region(self, other: "Region") -> None:
        where = ["--seeds", ",".join(other.seeds()), "--ca", str(other.pki / "ca.pem"), "--cluster", other.cluster]
        self.command("region", "add", other.name, *where)

    def link(self, regions: Iterable["Region"], namespaces: Iterable[str]) -> None:
        """Does this region's half of linking the namespaces to all other regions."""
        others = [region for region in regions if region is not self]
        for other in others:
            self.add_region(other)
        for namespace in namespaces:
            self.command("namespace", "set", namespace, "--regions", ",".join(other.name for other in others))

    def links(self) -> list[dict[str, Any]]:
        """Each node's status of each link."""
        return [link for number in self.running() for link in (self.status(number) or {}).get("regions", [])]

    def is_drained(self) -> bool:
        """Whether the other regions have confirmed every write."""
        links = self.links()
        states = {namespace["state"] for link in links for namespace in link["namespaces"]}
        return states == {"linked"} and not any(link["backlog_keys"] for link in links)

    def findings(self) -> list[dict[str, Any]]:
        return json.loads(self.command("check", "-o", "json", exit_codes=(0, 1, 2)))["findings"]

    def stop(self, number: int) -> None:
        """Stops a node with SIGTERM."""
        process, self.processes[number] = self.processes[number], None
        end(process)

    def close(self) -> None:
        """SIGINT skips the delay for load balancers."""
        for process in filter(None, self.processes):
            process.send_signal(signal.SIGINT)
        super().close()

    def destroy(self) -> None:
        """Kills all nodes, and deletes their disks. The certificates stay."""
        for number in self.running():
            self.kill(number)
        for disk in self.folder.glob("data-*"):
            shutil.rmtree(disk)

"""One load generator for the text protocols of Redis and memcached, so that all servers get the same load.

All bytes are prepared before the clock starts. No key or value has a line break, so a reply is complete after a known
number of lines. A missing key makes it shorter, and the load fails.
"""

import itertools
import random
import select
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import NamedTuple

from sides import KEYS, VALUE_BYTES, Failed

CONNECTIONS = 50
VALUE = b"v" * VALUE_BYTES
# Seconds without a reply after which a load fails.
SILENCE_MAX = 5
# Requests that a load prepares, and then repeats.
PREPARED = 200_000

# The bytes to send, and the number of lines in the reply.
Request = tuple[bytes, int]
Command = Callable[[int], Request]
# The requests for each port.
Routes = dict[int, Iterator[Request]]


def resp(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


REDIS: dict[str, Command] = {
    "GET": lambda key: (resp(b"GET", b"key:%012d" % key), 2),
    "SET": lambda key: (resp(b"SET", b"key:%012d" % key, VALUE), 1),
    "INCR": lambda key: (resp(b"INCR", b"sum:%012d" % key), 1),
    "HSET": lambda key: (resp(b"HSET", b"map:%012d" % key, b"field", VALUE), 1),
}
MEMCACHED: dict[str, Command] = {
    "GET": lambda key: (b"get key:%012d\r\n" % key, 3),
    "SET": lambda key: (b"set key:%012d 0 0 %d\r\n%b\r\n" % (key, VALUE_BYTES, VALUE), 1),
    "INCR": lambda key: (b"incr sum:%012d 1\r\n" % key, 1),
}


def create_counter(key: int) -> Request:
    """memcached increments only keys that exist."""
    return b"set sum:%012d 0 0 1\r\n0\r\n" % key, 1


def joined(requests: list[Request]) -> Request:
    return b"".join(words for words, _ in requests), sum(lines for _, lines in requests)


def pipelines(command: Command, depth: int) -> Iterator[Request]:
    """Pipelines of this command on random keys, without end."""
    draw = random.Random(1)
    count = PREPARED // depth
    return itertools.cycle([joined([command(draw.randrange(KEYS)) for _ in range(depth)]) for _ in range(count)])


class Connection:
    """A connection with one request or pipeline in flight."""

    def __init__(self, link: socket.socket, port: int) -> None:
        self.link, self.port, self.lines, self.due = link, port, 0, 0.0
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def fileno(self) -> int:
        return self.link.fileno()

    def send(self, request: Request) -> None:
        words, self.lines = request
        self.link.sendall(words)

    def receive(self) -> bool:
        """Reads what has arrived, and returns whether the reply is complete."""
        reply = self.link.recv(65536)
        self.lines -= reply.count(b"\n")
        if not reply or self.lines < 0 or b"-" in reply or b"_" in reply or b"ERROR" in reply:
            raise Failed(f"a server answered {reply[:100]!r}")
        return self.lines == 0


@contextmanager
def connected(routes: Routes, each: int) -> Iterator[tuple[select.epoll, dict[int, Connection]]]:
    with ExitStack() as stack:
        poller, connections = stack.enter_context(select.epoll()), {}
        for port in [*routes] * each:
            link = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            poller.register(link, select.EPOLLIN)
            connections[link.fileno()] = Connection(link, port)
        yield poller, connections


def closed_loop(routes: Routes, each: int = CONNECTIONS, meter: AbstractContextManager[None] | None = None) -> None:
    """Sends all requests, over `each` connections to a port. A connection sends its next one after the reply.

    `meter` encloses the requests, without the opening and closing of the connections.
    """

    def send_next(connection: Connection) -> bool:
        if request := next(routes[connection.port], None):
            connection.send(request)
        return request is not None

    with connected(routes, each) as (poller, connections), meter or nullcontext():
        waiting = sum(map(send_next, connections.values()))
        while waiting:
            events = poller.poll(SILENCE_MAX)
            if not events:
                raise Failed(f"{waiting} requests had no full reply within {SILENCE_MAX} s")
            for descriptor, _ in events:
                if connections[descriptor].receive() and not send_next(connections[descriptor]):
                    waiting -= 1


def fill(port: int, command: Command) -> None:
    """Runs a command once for each key."""
    firsts = range(0, KEYS, 20)
    closed_loop({port: (joined([command(key) for key in range(first, first + 20)]) for first in firsts)})


class Latency(NamedTuple):
    """In µs."""

    p50: float
    p99: float


def open_loop(routes: Routes, rate: int, seconds: float) -> Latency:
    """Sends requests at a fixed rate, to the ports in turn. A latency counts from the planned time of sending."""
    total, sent, took, ports = int(rate * seconds), 0, [], [*routes]
    with connected(routes, CONNECTIONS) as (poller, connections):
        idle = {port: [it for it in connections.values() if it.port == port] for port in ports}
        begun = time.perf_counter()
        while len(took) < total:
            due, port = begun + sent / rate, ports[sent % len(ports)]
            wait = due - time.perf_counter() if idle[port] and sent < total else SILENCE_MAX
            if wait <= 0:
                connection = idle[port].pop()
                connection.due, sent = due, sent + 1
                connection.send(next(routes[port]))
            # epoll rounds a timeout up to a millisecond, and select does not.
            elif not select.select([poller], [], [], wait)[0] and wait == SILENCE_MAX:
                raise Failed(f"a request had no full reply within {SILENCE_MAX} s")
            for descriptor, _ in poller.poll(0):
                if (connection := connections[descriptor]).receive():
                    took.append(time.perf_counter() - connection.due)
                    idle[connection.port].append(connection)
    took.sort()
    return Latency(took[total // 2] * 1e6, took[total * 99 // 100] * 1e6)

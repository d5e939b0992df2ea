"""One load generator for the text protocols of Redis and memcached, so that all servers get the same load.

All bytes are prepared before the clock starts. No key or value has a line break, so a reply is complete after a known
number of lines. A missing key makes it shorter, and the load fails.
"""

import collections
import itertools
import random
import select
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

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

    def __init__(self, link: socket.socket) -> None:
        self.link, self.lines, self.due = link, 0, 0.0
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
def connected(port: int) -> Iterator[tuple[select.epoll, dict[int, Connection]]]:
    with ExitStack() as stack:
        poller, connections = stack.enter_context(select.epoll()), {}
        for _ in range(CONNECTIONS):
            link = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            poller.register(link, select.EPOLLIN)
            connections[link.fileno()] = Connection(link)
        yield poller, connections


def closed_loop(port: int, requests: Iterator[Request]) -> None:
    """Sends all requests. Each connection sends its next one after the reply."""
    with connected(port) as (poller, connections):
        waiting = 0
        for connection, request in zip(connections.values(), requests, strict=False):
            connection.send(request)
            waiting += 1
        while waiting:
            events = poller.poll(SILENCE_MAX)
            if not events:
                raise Failed(f"{waiting} requests had no full reply within {SILENCE_MAX} s")
            for descriptor, _ in events:
                if connections[descriptor].receive():
                    if following := next(requests, None):
                        connections[descriptor].send(following)
                    else:
                        waiting -= 1


def fill(port: int, command: Command) -> None:
    """Runs a command once for each key."""
    closed_loop(port, (joined([command(key) for key in range(first, first + 20)]) for first in range(0, KEYS, 20)))


def open_loop(port: int, requests: Iterator[Request], rate: int, seconds: float) -> float:
    """Sends requests at a fixed rate, and returns the p99 in µs. A latency counts from the planned time of sending."""
    total, sent, took = int(rate * seconds), 0, []
    with connected(port) as (poller, connections):
        idle, begun = collections.deque(connections.values()), time.perf_counter()
        while len(took) < total:
            due = begun + sent / rate
            wait = due - time.perf_counter() if idle and sent < total else SILENCE_MAX
            if wait <= 0:
                connection = idle.pop()
                connection.due, sent = due, sent + 1
                connection.send(next(requests))
            # epoll rounds a timeout up to a millisecond, and select does not.
            elif not select.select([poller], [], [], wait)[0] and wait == SILENCE_MAX:
                raise Failed(f"a request had no full reply within {SILENCE_MAX} s")
            for descriptor, _ in poller.poll(0):
                if connections[descriptor].receive():
                    took.append(time.perf_counter() - connections[descriptor].due)
                    idle.append(connections[descriptor])
    return sorted(took)[total * 99 // 100] * 1e6

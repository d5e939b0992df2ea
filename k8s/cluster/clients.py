"""Redis clients of a mesh's Service, and a load that remembers every acknowledged key."""
import collections
import contextlib
import dataclasses
import itertools
import random
import socket
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from api import Failure, wait_for
from mesh import Mesh

IN_MEMORY, DURABLE = 0, 1
# The values of the chart that give these two databases.
TWO_DATABASES = {"redis": {"durable": False}, "namespaces": [{"name": "db1", "ack": "log"}]}


class Connection:
    def __init__(self, stream: socket.socket) -> None:
        self._stream, self._replies = stream, stream.makefile("rb")

    def call(self, *words: object) -> Any:
        """Takes ASCII only. An error reply is a failure."""
        self._stream.sendall((f"*{len(words)}\r\n" + "".join(f"${len(str(it))}\r\n{it}\r\n" for it in words)).encode())
        return self._read()

    def _read(self) -> Any:
        line = self._replies.readline().decode(errors="replace")
        if not line.endswith("\r\n"):
            raise ConnectionResetError("the connection was closed")
        kind, rest = line[0], line[1:-2]
        if kind == "-":
            raise Failure(rest)
        if kind == "*":
            return [self._read() for _ in range(int(rest))]
        if kind == "$":
            return None if rest == "-1" else self._replies.read(int(rest) + 2)[:-2].decode()
        return rest


@dataclasses.dataclass
class Redis:
    """Connects without TLS if it has no authority."""

    host: str
    authority: str | None
    password: str | None
    name_in_certificate: str | None = None

    @staticmethod
    def of(mesh: Mesh) -> "Redis":
        """Uses the Secrets that the chart has made."""
        found = mesh.secrets()
        return Redis(mesh.redis_host, found[f"{mesh.name}-tls"]["ca.pem"], found[f"{mesh.name}-password"]["password"])

    @contextlib.contextmanager
    def connect(self, database: int = 0) -> Iterator[Connection]:
        stream = socket.create_connection((self.host, 6379), 30)
        if self.authority:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.load_verify_locations(cadata=self.authority)
            stream = tls.wrap_socket(stream, server_hostname=self.name_in_certificate or self.host)
        with stream:
            connection = Connection(stream)
            if self.password:
                connection.call("AUTH", self.password)
            if database:
                connection.call("SELECT", database)
            yield connection

    def call(self, *words: object, database: int = 0) -> Any:
        """Retries errors, because the Service follows its pods with a delay. The first other reply counts."""
        replies = []

        def attempt() -> None:
            with self.connect(database) as connection:
                replies.append(connection.call(*words))

        wait_for(attempt, 90)
        return replies[0]

    def missing(self, entries: dict[str, str], database: int = 0) -> list[str]:
        """The keys that do not have their value."""
        keys = list(entries)
        batches = (self.call("MGET", *keys[at:at + 100], database=database) for at in range(0, len(keys), 100))
        return [key for key, value in zip(keys, itertools.chain(*batches), strict=True) if value != entries[key]]


class Load:
    """Four clients keep their connections, and one connects for each round. None retries a command."""

    def __init__(self, mesh: Mesh, redis: Redis) -> None:
        self._mesh, self._redis = mesh, redis
        self._numbers = itertools.count()
        self._acknowledged: dict[int, list[str]] = {IN_MEMORY: [], DURABLE: []}

    @contextlib.contextmanager
    def during(self, step: str, *, crash: bool = False, outage: bool = False) -> Iterator[None]:
        """Works during a step, and then reads all keys that were ever acknowledged.

        Commands may fail in a `crash` of some pods. An `outage` of all pods also empties the database in memory.
        """
        for database, keys in self._acknowledged.items():
            fresh = [f"key:{next(self._numbers)}" for _ in range(50)]
            self._redis.call("MSET", *(word for key in fresh for word in (key, key)), database=database)
            keys += fresh
        stop = threading.Event()
        with ThreadPoolExecutor(5) as pool:
            clients = [pool.submit(self._work, DURABLE if outage else at % 2, at == 4, stop) for at in range(5)]
            try:
                yield
            finally:
                stop.set()
        outcomes = collections.Counter(outcome for client in clients for outcome in client.result())
        if outage:
            self._acknowledged[IN_MEMORY].clear()
        for database, keys in self._acknowledged.items():
            if lost := self._redis.missing({key: key for key in keys}, database):
                raise Failure(f"{step}: database {database} lost {len(lost)} of {len(keys)} keys, such as {lost[:5]}")
        errors = outcomes.keys() - {"ok", "closed"}
        if outcomes["miss"] or (not outage and not outcomes["ok"]) or (errors and not (crash or outage)):
            raise Failure(f"{step}: rounds of clients failed: {dict(outcomes)}")
        self._mesh.say(f"{step}: {sum(map(len, self._acknowledged.values()))} keys kept; rounds: {dict(outcomes)}")

    def _work(self, database: int, reconnects: bool, stop: threading.Event) -> list[str]:
        """Returns the outcome of each round."""
        outcomes = []
        while not stop.wait(0.3):
            connection = None
            try:
                with self._redis.connect(database) as connection:
                    outcomes.append(self._round(connection, database))
                    while not reconnects and not stop.wait(0.2):
                        outcomes.append(self._round(connection, database))
            except Failure as error:
                self._mesh.say(f"a client of database {database} got: {error}")
                outcomes.append(str(error).split()[0])
            except OSError as error:
                # A pod that stops closes its connections.
                closed = connection and isinstance(error, ConnectionError | ssl.SSLError)
                outcomes.append("closed" if closed else type(error).__name__)
        return outcomes

    def _round(self, connection: Connection, database: int) -> str:
        key, keys = f"key:{next(self._numbers)}", self._acknowledged[database]
        connection.call("SET", key, key)
        keys.append(key)
        connection.call("INCR", f"count:{threading.get_ident()}")
        earlier = random.choice(keys)
        return "ok" if connection.call("GET", earlier) == earlier else "miss"

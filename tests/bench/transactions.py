"""Compares the speed of commands, transactions and scripts on two meshwork binaries and on redis-server.

Each binary runs `meshwork dev` with three nodes, and all clients connect to the first node. The three servers take
turns in each round. The table shows the medians of the rounds. An error reply or a wrong result fails its row, and
the exit status is then 1.

The rows of libraries run 48 Python threads, which can be slower than the server. The table therefore also shows the
CPU time that each server spends on one operation.

Needs redis-server, redis-benchmark, and the Python libraries that `tests/clients/run` installs in MESHWORK_CLIENTS
(default: ~/.cache/meshwork-clients). The default run takes about 3 minutes.
"""
import argparse
import concurrent.futures
import contextlib
import csv
import dataclasses
import importlib.resources
import itertools
import os
import pathlib
import random
import selectors
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.parse
import uuid
from collections.abc import Callable, Iterator
from typing import Any

from sides import KEYS, REDIS_SERVER, SETTLED, VALUE_BYTES, Failed, end, free_ports, run

CLIENTS = 48
TRANSACTION_SETS = 10
WARM_UP_SECONDS = 0.3
REPLY_TIMEOUT = 30
VALUE = "x" * VALUE_BYTES


@dataclasses.dataclass(frozen=True)
class Server:
    name: str
    port: int
    pid: int

    @property
    def url(self) -> str:
        return f"redis://127.0.0.1:{self.port}"

    def client(self) -> Any:
        import redis

        return redis.Redis.from_url(self.url, socket_timeout=REPLY_TIMEOUT)

    def cpu_seconds(self) -> float:
        """User and system time so far. `meshwork dev` runs all nodes in one process."""
        fields = pathlib.Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@dataclasses.dataclass(frozen=True)
class Sample:
    operations: int
    seconds: float


# A load runs for about the given number of seconds. A workload prepares a server, and returns the load for it.
Load = Callable[[float], Sample]
Workload = Callable[[Server], Load]


@contextlib.contextmanager
def start_mesh(name: str, binary: str) -> Iterator[Server]:
    # `cat` ends when this process does, and `dev` ends with it.
    command = [binary, "dev", "--quiet", "--no-context", "--memory", "1GiB"]
    command += ["--", "sh", "-c", 'echo "$MESHWORK_REDIS"; exec cat']
    with tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, start_new_session=True
        )
        try:
            assert process.stdout
            port = urllib.parse.urlparse(process.stdout.readline().strip()).port
            if port is None:
                log.seek(0)
                raise Failed(f"`{binary} dev` gave no Redis address: {log.read()[-500:]}")
            yield Server(name, port, process.pid)
        finally:
            end(process)


@contextlib.contextmanager
def start_redis() -> Iterator[Server]:
    [port] = free_ports(1)
    with tempfile.TemporaryDirectory() as folder:
        command = [REDIS_SERVER, "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--dir", folder]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, start_new_session=True)
        try:
            yield Server("redis-server", port, process.pid)
        finally:
            end(process)


def redis_benchmark(server: Server, *command: str, clients: int = CLIENTS, pipeline: int = 1) -> Load:
    """redis-benchmark exits with 1 at the first error reply. It takes a count, which the last rate predicts."""
    rate = 2000.0

    def load(seconds: float) -> Sample:
        nonlocal rate
        batch = clients * pipeline
        requests = batch * max(10, round(rate * seconds / batch))
        options = f"-h 127.0.0.1 -p {server.port} -c {clients} -P {pipeline} -n {requests} -r {KEYS} --csv"
        [result] = csv.DictReader(run(["redis-benchmark", *options.split(), *command], 120).splitlines())
        rate = min(float(result["rps"]), requests * 1000.0)  # Its clock has a resolution of 1 ms.
        return Sample(requests, requests / rate)

    load(WARM_UP_SECONDS)
    return load


def encode(*words: str) -> bytes:
    return (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode()


def encode_set(key: int) -> bytes:
    """Uses the key names of redis-benchmark."""
    return encode("SET", f"key:{key:012}", VALUE)


def exchange(ports: list[int], clients: int, requests: Iterator[bytes], reply: bytes, seconds: float) -> Sample:
    """Keeps one request in flight on each connection, until the time or the requests end. All must get `reply`."""
    with contextlib.ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        received: dict[socket.socket, bytes] = {}
        for port in itertools.islice(itertools.cycle(ports), clients):
            link = stack.enter_context(socket.create_connection(("127.0.0.1", port), REPLY_TIMEOUT))
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            selector.register(link, selectors.EVENT_READ, link)
            received[link] = b""
        start, operations = time.perf_counter(), 0
        for link in received:
            link.sendall(next(requests))
        while received:
            events = selector.select(REPLY_TIMEOUT)
            if not events:
                raise Failed(f"{len(received)} requests got no reply within {REPLY_TIMEOUT} s")
            for key, _ in events:
                link = key.data
                part = link.recv(65536)
                received[link] += part
                if not part or not reply.startswith(received[link]):
                    raise Failed(f"wrong reply after {operations} requests: {received[link][-300:]!r}")
                if len(received[link]) < len(reply):
                    continue
                operations += 1
                if time.perf_counter() < start + seconds and (request := next(requests, None)):
                    received[link] = b""
                    link.sendall(request)
                else:
                    del received[link]
                    selector.unregister(link)
        return Sample(operations, time.perf_counter() - start)


def fill(server: Server) -> None:
    """Writes all keys, so that reads hit and each round of writes overwrites."""
    batches = (b"".join(map(encode_set, range(first, first + 100))) for first in range(0, KEYS, 100))
    exchange([server.port], 4, batches, b"+OK\r\n" * 100, float("inf"))


def plain_get(server: Server) -> Load:
    fill(server)
    return redis_benchmark(server, "GET", "key:__rand_int__")


def plain_set(server: Server) -> Load:
    fill(server)
    return redis_benchmark(server, "SET", "key:__rand_int__", VALUE)


def sets_in_multi(server: Server) -> Load:
    fill(server)
    keys = random.Random(1)
    bodies = (b"".join(map(encode_set, keys.sample(range(KEYS), TRANSACTION_SETS))) for _ in range(10_000))
    requests = itertools.cycle([encode("MULTI") + body + encode("EXEC") for body in bodies])
    queued, written = b"+QUEUED\r\n" * TRANSACTION_SETS, b"+OK\r\n" * TRANSACTION_SETS
    reply = b"+OK\r\n%b*%d\r\n%b" % (queued, TRANSACTION_SETS, written)
    return lambda seconds: exchange([server.port], CLIENTS, requests, reply, seconds)


def pipelined_hset(server: Server) -> Load:
    return redis_benchmark(server, "HSET", "hash", "field", "__rand_int__", clients=1, pipeline=16)


def counting(server: Server, key: str, load: Load) -> Load:
    """Checks that each operation of a load increments `key`."""
    client = server.client()

    def checked(seconds: float) -> Sample:
        before = int(client.get(key))
        sample = load(seconds)
        # redis-benchmark may send a few more requests than it reports.
        if (counted := int(client.get(key)) - before) < sample.operations:
            raise Failed(f"{sample.operations} increments raised the counter by {counted}")
        return sample

    return checked


def pipelined_incr(server: Server) -> Load:
    return counting(server, "counter", redis_benchmark(server, "INCR", "counter", clients=1, pipeline=16))


def limiter_script(server: Server) -> Load:
    # The exact text matters: releases without Lua recognize this script by its SHA-1.
    script = importlib.resources.files("limits").joinpath("resources/redis/lua_scripts/incr_expire.lua").read_bytes()
    sha = server.client().script_load(script)
    return counting(server, "limiter", redis_benchmark(server, "EVALSHA", sha, "1", "limiter", "3600", "1"))


def in_threads(operations: list[Callable[[], None]]) -> Load:
    """Repeats each operation in a thread of its own."""

    def repeat(operation: Callable[[], None], deadline: float) -> int:
        count = 0
        while time.perf_counter() < deadline:
            operation()
            count += 1
        return count

    def load(seconds: float) -> Sample:
        start = time.perf_counter()
        with concurrent.futures.ThreadPoolExecutor(len(operations)) as pool:
            count = sum(pool.map(repeat, operations, itertools.repeat(start + seconds)))
        return Sample(count, time.perf_counter() - start)

    return load


def redis_py_lock(server: Server) -> Load:
    def locker() -> Callable[[], None]:
        lock = server.client().lock(f"lock:{uuid.uuid4()}", timeout=60)

        def operation() -> None:
            if not lock.acquire(blocking=False):
                raise Failed("a free lock was refused")
            lock.release()

        return operation

    return in_threads([locker() for _ in range(CLIENTS)])


def moving_window(server: Server) -> Load:
    import limits

    limit = limits.parse("50/minute")

    def visitor() -> Callable[[], None]:
        limiter = limits.strategies.MovingWindowRateLimiter(limits.storage.RedisStorage(server.url))
        name, hits = str(uuid.uuid4()), itertools.count()

        def operation() -> None:
            # A full window is replaced by a new one, so fast and slow servers do the same work for each hit.
            if not limiter.hit(limit, name, str(next(hits) // limit.amount)):
                raise Failed("a hit below the limit was refused")

        return operation

    return in_threads([visitor() for _ in range(CLIENTS)])


def dramatiq_job(server: Server) -> Load:
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    def worker() -> Callable[[], None]:
        broker = RedisBroker(client=server.client(), middleware=[])
        actor = dramatiq.actor(lambda: None, actor_name="nothing", broker=broker)
        consumer = broker.consume(actor.queue_name, prefetch=1)

        def operation() -> None:
            actor.send()
            if (message := next(consumer)) is None:
                raise Failed("the queue was empty after a message was sent")
            consumer.ack(message)

        return operation

    return in_threads([worker() for _ in range(CLIENTS)])


def rq_job(server: Server) -> Load:
    import rq
    import rq.timeouts

    class ThreadWorker(rq.SimpleWorker):
        # The default timeout uses a signal, which only the main thread can handle.
        death_penalty_class = rq.timeouts.TimerDeathPenalty

    def worker() -> Callable[[], None]:
        queue = rq.Queue(connection=server.client())
        runner = ThreadWorker([queue], connection=queue.connection)
        runner.register_birth()

        def operation() -> None:
            queue.enqueue("math.sqrt", 4, result_ttl=0)
            if (found := rq.Queue.dequeue_any([queue], None, connection=queue.connection)) is None:
                raise Failed("the queue was empty after a job was enqueued")
            runner.execute_job(*found)
            if (status := found[0].get_status(refresh=False)) != "finished":
                raise Failed(f"a job ended as {status}")

        return operation

    return in_threads([worker() for _ in range(CLIENTS)])


# Name: description, goal, workload. The rows that fill the keyspace come last, because Dramatiq's script calls KEYS.
ROWS: dict[str, tuple[str, str, Workload]] = {
    "lock": ("redis-py's `Lock`: acquire and release", "0.7 × old", redis_py_lock),
    "window": ("limits: a hit in a moving window", "0.7 × old", moving_window),
    "dramatiq": ("Dramatiq: send, fetch and ack on one queue", "0.7 × old", dramatiq_job),
    "rq": ("rq: enqueue and work on one queue", "0.7 × old", rq_job),
    "limiter": ("limits' fixed-window script on one key", "0.2 × Redis", limiter_script),
    "hset": ("`HSET` on one key, 1 client, pipeline of 16", "", pipelined_hset),
    "incr": ("`INCR` on one key, 1 client, pipeline of 16", "", pipelined_incr),
    "get": ("`GET`", "0.97 × old", plain_get),
    "set": ("`SET`", "0.97 × old", plain_set),
    "multi": (f"`MULTI` with {TRANSACTION_SETS} `SET`s on random keys", "0.5 × old", sets_in_multi),
}
HEADER = (
    "| operation | new, ops/s | old, ops/s | Redis, ops/s | new / old | new / Redis | goal "
    "| server CPU, µs/op: new, old, Redis |\n|---|--:|--:|--:|--:|--:|---|--:|"
)


def measure(row: str, servers: list[Server], seconds: float, rounds: int) -> str:
    """Returns the row's line of the table. The servers are the new binary, the old binary and Redis."""
    description, goal, workload = ROWS[row]
    loads: dict[Server, Load] = {}
    rates: dict[Server, list[float]] = {server: [] for server in servers}
    costs: dict[Server, list[float]] = {server: [] for server in servers}
    for number in range(rounds):
        # The order rotates, so that no server always runs while the same other one finishes background work.
        first = number % len(servers)
        for server in servers[first:] + servers[:first]:
            try:
                if server not in loads:
                    loads[server] = workload(server)
                    loads[server](WARM_UP_SECONDS)
                cpu_before = server.cpu_seconds()
                sample = loads[server](seconds)
            except Exception as error:  # Each library has its own error types.
                raise Failed(f"{server.name}: {type(error).__name__}: {error}") from error
            costs[server].append((server.cpu_seconds() - cpu_before) / sample.operations * 1e6)
            rates[server].append(sample.operations / sample.seconds)
            print(f"{row}, round {number + 1}, {server.name}: {rates[server][-1]:,.0f} ops/s", file=sys.stderr)
    new, old, redis = (statistics.median(rates[server]) for server in servers)
    cpu = ", ".join(f"{statistics.median(costs[server]):.1f}" for server in servers)
    figures = f"{new:,.0f} | {old:,.0f} | {redis:,.0f} | {new / old:.2f} | {new / redis:.2f}"
    return f"| {description} | {figures} | {goal} | {cpu} |"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("new", metavar="NEW_BINARY", help="the release build to measure")
    parser.add_argument("old", metavar="OLD_BINARY", help="the release build to compare it with")
    parser.add_argument("--seconds", type=float, default=1.5, help="length of one measurement (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="measurements of each server (default: %(default)s)")
    parser.add_argument(
        "--rows", nargs="+", choices=ROWS, default=ROWS, metavar="ROW", help="rows to measure: %(choices)s"
    )
    arguments = parser.parse_args()
    if not 0.1 <= arguments.seconds <= 60 or arguments.rounds < 1:
        parser.error("--seconds must be between 0.1 and 60, and --rounds at least 1")
    return arguments


def enter_client_environment() -> None:
    """Restarts this program with the interpreter that has the client libraries."""
    cache = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache")
    environment = pathlib.Path(os.environ.get("MESHWORK_CLIENTS") or cache / "meshwork-clients") / "python"
    if not (environment / "pyvenv.cfg").exists():
        sys.exit(f"The client libraries are missing: {environment} does not exist. Run tests/clients/run first.")
    if not environment.samefile(sys.prefix):
        python = str(environment / "bin/python")
        os.execv(python, [python, "-B", *sys.argv])


def main() -> int:
    arguments = parse_arguments()
    enter_client_environment()
    # Stop the servers at a time limit, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    lines, status = [HEADER], 0
    with start_mesh("new", arguments.new) as new, start_mesh("old", arguments.old) as old, start_redis() as redis:
        time.sleep(SETTLED)
        for row in (row for row in ROWS if row in arguments.rows):
            try:
                lines.append(measure(row, [new, old, redis], arguments.seconds, arguments.rounds))
            except Failed as error:
                print(f"FAILED: {row}: {error}", file=sys.stderr)
                lines.append(f"| {ROWS[row][0]} | failed | | | | | {ROWS[row][1]} | |")
                status = 1
    print(*lines, sep="\n")
    return status


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failed, OSError) as error:
        sys.exit(f"FAILED: {error}")

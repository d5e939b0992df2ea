"""Measures six nodes of two shards under bursts, overload and a faulty node, at their Redis ports.

    python3 -B tests/bench/under_load.py BINARY [burst] [transactions] [slow] [kill] [pause] [overload] [--mbit 1000]

It needs root: it runs in a network namespace of its own, where all traffic between nodes shares one limited link.
It exits with 1 if a figure misses its bar.
"""

import argparse
import collections
import os
import queue
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from line_client import resp
from redis_mesh import FIRST_REDIS_PORT, RedisMesh, enter_own_network
from sides import Failed

NODES = 6
# The bars: bytes of a burst against the same writes in turn, and completed writes under overload against the peak.
BYTES_MAX = 1.15
GOODPUT_MIN = 0.8
# Calls count from so many seconds after a fault has begun.
GRACE = 5
# The seconds that a slow node adds to each packet.
SLOW_BY = 0.1


class Client:
    """A Redis connection with one command in flight."""

    def __init__(self, node: int) -> None:
        self.link = socket.create_connection(("127.0.0.1", FIRST_REDIS_PORT + node), 30)
        self.link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.link.makefile("rb")

    def call(self, *words: bytes) -> str:
        """The code of the reply's error, or an empty string."""
        self.link.sendall(resp(*words))
        line = self.replies.readline()
        if not line:
            raise Failed("a node has closed a connection")
        if line[:1] == b"$" and line != b"$-1\r\n":
            self.replies.read(int(line[1:]) + 2)
        return line.split()[0].decode() if line[:1] == b"-" else ""

    def close(self) -> None:
        self.replies.close()
        self.link.close()


class LoadedMesh(RedisMesh):
    """A mesh that also reports its nodes' statistics and slow nodes."""

    def names_slow_node(self) -> bool:
        """Whether `meshwork check` reports a node that is passed over."""
        checked = subprocess.run(self.as_admin("check"), capture_output=True, text=True, timeout=60, check=False)
        return "other owners decide on its keys" in checked.stdout

    def shows_passed_over(self, number: int) -> bool:
        """Whether the metrics of a node say that it is passed over."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.ports[number][1]}/metrics", timeout=5) as response:
            return b"\nmeshwork_passed_over 1" in response.read()

    def stat(self, name: str) -> int:
        return sum(status["stats"].get(name, 0) for status in map(self.status, self.running()) if status)


def tc(command: str) -> None:
    subprocess.run(["tc", *command.split()], check=True)


@contextmanager
def limited(mbit: int) -> Iterator[Callable[[], int]]:
    """Sends all UDP packets through one link. Gives a function for the bytes that it has carried."""
    tc("qdisc add dev lo root handle 1: htb")
    tc("class add dev lo parent 1: classid 1:2 htb rate 20gbit burst 4mb cburst 4mb quantum 65536")
    tc(f"qdisc add dev lo parent 1:2 handle 2: tbf rate {mbit}mbit burst 256kb latency 50ms")
    tc("filter add dev lo parent 1: protocol ip u32 match ip protocol 17 0xff flowid 1:2")

    def carried() -> int:
        shown = subprocess.run(["tc", "-s", "qdisc", "show", "dev", "lo"], check=True, capture_output=True, text=True)
        return int(shown.stdout.split("qdisc tbf")[1].split("Sent ")[1].split()[0])

    try:
        yield carried
    finally:
        tc("qdisc del dev lo root")


def run_all(commands: list[tuple[bytes, ...]], at_once: int) -> tuple[collections.Counter[str], float]:
    """Runs each command on a connection of its own. Returns the errors, and the seconds for all."""
    clients = [Client(number % NODES) for number in range(len(commands))]
    begun = time.monotonic()
    with ThreadPoolExecutor(at_once) as pool:
        errors = list(pool.map(lambda client, words: client.call(*words), clients, commands))
    took = time.monotonic() - begun
    for client in clients:
        client.close()
    return collections.Counter(filter(None, errors)), took


@contextmanager
def edits_beside() -> Iterator[list[str]]:
    """Sends small edits to all nodes. Gives the error of each, or an empty string."""
    errors: list[str] = []
    ends = threading.Event()

    def edit(node: int) -> None:
        with closing(Client(node)) as client:
            while not ends.wait(0.02):
                errors.append(client.call(b"INCR", b"beside:%d:%d" % (node, len(errors) % 50)))

    with ThreadPoolExecutor(NODES) as pool:
        editors = [pool.submit(edit, node) for node in range(NODES)]
        try:
            yield errors
        finally:
            ends.set()
    for editor in editors:
        editor.result()


def bursts(name: str, mbit: int, total: int, command: Callable[[bytes, bytes], tuple[bytes, ...]]) -> bool:
    """Writes `total` bytes in values of three sizes, in turn and at once. `command` takes a key and a value."""
    holds = True
    with limited(mbit) as carried:
        for size in (total // 12, 400_000, 60_000):
            keys, value = [b"burst:%d" % number for number in range(min(total // size, 300))], os.urandom(size)
            commands, before = [command(key, value) for key in keys], carried()
            run_all(commands, 1)
            time.sleep(1)
            in_turn = carried() - before
            with edits_beside() as edits:
                errors, took = run_all(commands, len(keys))
            time.sleep(1)
            ratio = (carried() - before - in_turn) / in_turn
            failed_edits = collections.Counter(filter(None, edits))
            failed_reads, read_took = run_all([(b"GET", key) for key in keys], len(keys))
            print(
                f"burst of {len(keys)} {name} of {size} bytes: {errors.total()} writes failed in {took:.1f} s, "
                f"with {ratio:.2f} times the bytes of writes in turn, and {failed_edits.total()} of {len(edits)} "
                f"edits beside them; {failed_reads.total()} reads failed in {read_took:.1f} s",
                *(errors + failed_edits + failed_reads),
            )
            holds &= not errors and not failed_edits and not failed_reads and ratio <= BYTES_MAX
    return holds


def burst(_mesh: LoadedMesh, mbit: int) -> bool:
    # With their copies the values take 1.5 s on the link.
    return bursts("values", mbit, mbit * 60_000, lambda key, value: (b"SET", key, value))


def transactions(_mesh: LoadedMesh, mbit: int) -> bool:
    script = b"redis.call('SET', KEYS[1], ARGV[1]) return redis.call('INCR', KEYS[2])"
    # With their copies and logs the values take 3.5 s on a fifth of the link.
    return bursts(
        "transactions", mbit // 5, mbit * 24_000, lambda key, value: (b"EVAL", script, b"2", key, key + b":n", value)
    )


def at_rate(rate: float, seconds: float, value: bytes) -> tuple[float, collections.Counter[str]]:
    """Writes at a fixed rate. Returns the completed writes a second after the first second, and the errors."""
    idle: list[queue.SimpleQueue[Client]] = [queue.SimpleQueue() for _ in range(NODES)]
    begun = time.monotonic()

    def write(number: int) -> tuple[str, float]:
        node = number % NODES
        try:
            client = idle[node].get_nowait()
        except queue.Empty:
            client = Client(node)
        error = client.call(b"SET", b"load:%d" % number, value, b"EX", b"5")
        idle[node].put(client)
        return error, time.monotonic() - begun

    with ThreadPoolExecutor(2_000) as pool:
        calls = []
        for number in range(int(rate * seconds)):
            time.sleep(max(0, begun + number / rate - time.monotonic()))
            calls.append(pool.submit(write, number))
    for clients in idle:
        while not clients.empty():
            clients.get().close()
    ends = [call.result() for call in calls]
    done = sum(not error and 1 <= at <= seconds for error, at in ends)
    return done / (seconds - 1), collections.Counter(error for error, _ in ends if error)


def overload(_mesh: LoadedMesh, mbit: int) -> bool:
    # A tenth of the link, so that the link is the bottleneck and not the processors.
    mbit, value = mbit // 10, os.urandom(100_000)
    with limited(mbit):
        # A value crosses the link 2.5 times.
        sustainable = mbit * 125_000 / 2.5 / len(value)
        peak = max(at_rate(sustainable * share, 5, value)[0] for share in (0.9, 1.1))
        goodput, errors = at_rate(3 * peak, 12, value)
    print(f"overload: {goodput:.1f} writes a second, {goodput / peak:.2f} of the peak of {peak:.1f}", dict(errors))
    return goodput >= GOODPUT_MIN * peak and set(errors) <= {"-OVERLOADED"}


@contextmanager
def slowed(mesh: LoadedMesh, node: int) -> Iterator[None]:
    """Delays the packets of a node. A filter drops them, and a thread sends copies with a TTL that passes."""
    ports = range(mesh.ports[node][0], mesh.ports[node][0] + mesh.shards)
    wanted, held = {port.to_bytes(2, "big") for port in ports}, queue.SimpleQueue[tuple[float, bytes] | None]()
    tap = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x800))
    tap.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    tap.settimeout(0.1)
    raw, ends = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW), threading.Event()

    def take() -> None:
        while not ends.is_set():
            try:
                packet = tap.recv(65_536)
            except TimeoutError:
                continue
            if packet[8:10] == bytes([64, 17]) and wanted & {packet[20:22], packet[22:24]}:
                held.put((time.monotonic() + SLOW_BY, packet[:8] + bytes([9]) + packet[9:26] + bytes(2) + packet[28:]))
        held.put(None)

    def give() -> None:
        for due, packet in iter(held.get, None):
            time.sleep(max(0, due - time.monotonic()))
            raw.sendto(packet, (socket.inet_ntoa(packet[16:20]), 0))

    rules = "".join(f"ip ttl 64 udp {side} {ports[0]}-{ports[-1]} drop\n" for side in ("sport", "dport"))
    table = f"table inet slow {{\nchain in {{\ntype filter hook input priority 0\n{rules}}}\n}}\n"
    subprocess.run(["ip", "link", "set", "lo", "gso_max_segs", "1"], check=True)
    with closing(tap), closing(raw), ThreadPoolExecutor(2) as pool:
        pool.submit(take), pool.submit(give)
        try:
            subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)
            yield
        finally:
            subprocess.run(["nft", "delete", "table", "inet", "slow"], check=False)
            ends.set()


@contextmanager
def killed(mesh: LoadedMesh, node: int) -> Iterator[None]:
    mesh.kill(node)
    yield
    mesh.launch(node)


@contextmanager
def paused(mesh: LoadedMesh, node: int) -> Iterator[None]:
    mesh.processes[node].send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        mesh.processes[node].send_signal(signal.SIGCONT)


def through_fault(mesh: LoadedMesh, name: str) -> bool:
    """Calls the five healthy nodes for 12 s of a fault, and for 15 s after it."""
    begun, ends = time.monotonic(), threading.Event()

    def call(node: int) -> list[tuple[float, str]]:
        calls: list[tuple[float, str]] = []
        with closing(Client(node)) as client:
            while not ends.wait(0.03):
                key, sent = b"%b:%d:%d" % (name.encode(), node, len(calls)), time.monotonic() - begun
                commands = [
                    (b"INCR", key),
                    (b"HSET", key, b"f", b"1"),
                    (b"SET", key, b"1", b"NX"),
                    (b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", key),
                    (b"SET", key, b"v" * 4_000),
                    (b"GET", key),
                ]
                words = commands[len(calls) % len(commands)]
                error = client.call(*words)
                calls.append((sent, error and f"{words[0].decode()} {error}"))
        return calls

    with ThreadPoolExecutor(NODES) as pool:
        callers = [pool.submit(call, node) for node in range(1, NODES)]
        try:
            with {"slow": slowed, "kill": killed, "pause": paused}[name](mesh, 0):
                time.sleep(12)
                passed_over = mesh.stat("passed_over") if name == "slow" else 0
                is_named = name != "slow" or (mesh.names_slow_node() and mesh.shows_passed_over(0))
            time.sleep(15)
        finally:
            ends.set()
    calls = [one for caller in callers for one in caller.result()]
    late = [f"{error} at {sent:.1f} s" for sent, error in calls if error and sent >= GRACE]
    early = sum(bool(error) for sent, error in calls if sent < GRACE)
    note = f"; nodes passed over: {passed_over}, in check and metrics: {is_named}" if name == "slow" else ""
    print(f"{name}: {len(late)} of {len(calls)} calls failed after {GRACE} s, and {early} before{note}", *late[:5])
    mesh.settle()
    return not late and is_named


def main() -> int:
    # Overload comes last, because it leaves hints behind.
    scenarios = ["burst", "transactions", "slow", "kill", "pause", "overload"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("scenarios", nargs="*", default=scenarios, metavar="SCENARIO")
    parser.add_argument("--mbit", type=int, default=1_000, help="the rate of the link, Mbit/s")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(scenarios):
        parser.error(f"there is no scenario {unknown.pop()}: choose among {', '.join(scenarios)}")
    enter_own_network()
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(LoadedMesh(os.path.abspath(options.binary), f"{folder}/mesh", NODES, "512MiB", 2)) as mesh,
    ):
        mesh.start_with_admin()
        mesh.admin("namespace", "set", "default", "--value-max", "8MiB")
        measures = {"burst": burst, "transactions": transactions, "overload": overload}
        results = [
            measures[name](mesh, options.mbit) if name in measures else through_fault(mesh, name)
            for name in scenarios
            if name in options.scenarios
        ]
    return 0 if all(results) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failed as failure:
        sys.exit(f"the benchmark failed: {failure}")

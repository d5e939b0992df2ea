"""Measures large collections on three nodes: time per command, memory, other keys' latency, and BullMQ's jobs.

    large_collections.py target/release/meshwork [--only commands,memory,neighbours,jobs]

commands    microseconds per command in pipelines of 50, at 100 and at 1,000,000 elements
memory      growth of a node's RSS for each element, with names of 14 and values of 16 bytes, beside VALKEY_SERVER
neighbours  p99 of GET on small keys while a sorted set of 1,000,000 members is edited, repaired, transferred, deleted
jobs        BullMQ works through 200,000 jobs while the nodes restart in turn; exits 1 if a job is lost

`jobs` needs the libraries that `tests/clients/run` installs in MESHWORK_CLIENTS (default: ~/.cache/meshwork-clients).
"""
import argparse
import concurrent.futures
import contextlib
import os
import pathlib
import random
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator

from processes import Mesh
from sides import SETTLED, VALKEY_SERVER, Failed, end, free_ports, run, settled_rss_bytes

ELEMENTS = 1_000_000
JOBS = 200_000
VALUE = "v" * 16
Words = list[object]


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def send(self, commands: Iterable[Words]) -> None:
        """Sends a pipeline, and reads its replies. An error reply fails the run."""
        texts = [
            f"*{len(words)}\r\n" + "".join(f"${len(str(word))}\r\n{word}\r\n" for word in words) for words in commands
        ]
        self.socket.sendall("".join(texts).encode())
        left = len(texts)
        while left:
            line = self.replies.readline()
            if line[:1] in (b"-", b""):
                raise Failed(f"the server answered {line!r}")
            if line[:1] == b"$" and line[1:2] != b"-":
                self.replies.read(int(line[1:]) + 2)
            left += (max(int(line[1:]), 0) if line[:1] == b"*" else 0) - 1

    def fill(self, command: str, key: str, count: int) -> None:
        def element(number: int) -> Words:
            by_command: dict[str, Words] = {"HSET": [name(number), VALUE], "ZADD": [number, name(number)]}
            return by_command.get(command, [name(number)])

        for first in range(0, count, 500):
            self.send([[command, key, *(word for it in range(first, min(first + 500, count)) for word in element(it))]])


class Nodes(Mesh):
    def __init__(self, binary: str, folder: pathlib.Path, nodes: int) -> None:
        self.redis_ports = free_ports(nodes + 1)
        super().__init__(binary, folder, nodes)

    def more_settings(self, number: int) -> str:
        return f'[resp]\nlisten = "127.0.0.1:{self.redis_ports[number]}"\n'

    def command(self, *words: str) -> list[str]:
        files = [f"--ca={self.pki}/ca.pem", f"--cert={self.pki}/node.pem", f"--key={self.pki}/node.key"]
        return [self.binary, *words, "--seeds", ",".join(self.seeds()), *files]

    def admin(self, *words: str) -> None:
        run(self.command(*words), 400)


def name(number: int) -> str:
    return f"member:{number:07}"


@contextlib.contextmanager
def mesh_of(binary: str, nodes: int) -> Iterator[Nodes]:
    with (
        tempfile.TemporaryDirectory() as folder,
        contextlib.closing(Nodes(binary, pathlib.Path(folder, "mesh"), nodes)) as mesh,
    ):
        mesh.start()
        time.sleep(SETTLED)
        yield mesh
        # A graceful stop takes seconds for each node.
        for number in mesh.running():
            mesh.kill(number)


def commands(binary: str, elements: int = ELEMENTS) -> dict[str, tuple[float, float]]:
    found = {}
    rows: dict[str, Callable[[int, int], Words]] = {
        "HSET": lambda size, at: ["HSET", f"HSET{size}", name(at), f"{random.random():.14f}"],
        "HGET": lambda size, at: ["HGET", f"HSET{size}", name(at)],
        "ZINCRBY": lambda size, at: ["ZINCRBY", f"ZADD{size}", 1, name(at)],
        "ZRANK": lambda size, at: ["ZRANK", f"ZADD{size}", name(at)],
        "ZRANGE of 10": lambda size, at: ["ZRANGE", f"ZADD{size}", at, at + 9],
        "LINDEX": lambda size, at: ["LINDEX", f"RPUSH{size}", at],
    }
    with mesh_of(binary, 3) as mesh:
        client = Connection(mesh.redis_ports[0])

        def micros(words: Callable[[int, int], Words], size: int) -> float:
            pipeline = [words(size, random.randrange(size)) for _ in range(50)]
            began = time.perf_counter()
            client.send(pipeline)
            return (time.perf_counter() - began) * 1e6 / len(pipeline)

        for command in ("HSET", "ZADD", "RPUSH"):
            for size in (100, elements):
                client.fill(command, f"{command}{size}", size)
        for row, words in rows.items():
            turns = [(micros(words, 100), micros(words, elements)) for _ in range(200)]
            small, large = map(statistics.median, zip(*turns, strict=True))
            print(f"{row}: {small:.0f} µs at 100, {large:.0f} µs at {elements:,} elements: {large / small:.1f} x")
            found[row] = (small, large)
    return found


def memory(binary: str, elements: int = ELEMENTS) -> dict[str, list[float]]:
    found: dict[str, list[float]] = {"HSET": [], "ZADD": []}

    def measure(server: str, port: int, pid: int) -> None:
        client = Connection(port)
        client.fill("ZADD", "warm", 20_000)
        for command, sizes in found.items():
            before = settled_rss_bytes(pid)
            client.fill(command, command, elements)
            sizes.append((settled_rss_bytes(pid) - before) / elements)
            print(f"{server}, {command}: {sizes[-1]:.0f} bytes for each element")

    with mesh_of(binary, 1) as mesh:
        measure("meshwork", mesh.redis_ports[0], mesh.processes[0].pid)
    [port] = free_ports(1)
    command = [VALKEY_SERVER, "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    valkey = subprocess.Popen(command, stdout=subprocess.DEVNULL, start_new_session=True)
    try:
        time.sleep(1)
        measure(pathlib.Path(VALKEY_SERVER).name, port, valkey.pid)
    finally:
        end(valkey)
    return found


def neighbours(binary: str) -> None:
    with mesh_of(binary, 3) as mesh, concurrent.futures.ProcessPoolExecutor(1) as pool:
        port = mesh.redis_ports[0]
        client = Connection(port)
        client.send(["SET", name(number), VALUE] for number in range(1_000))
        client.fill("ZADD", "board", ELEMENTS)

        def p99(is_done: Callable[[], bool], least_seconds: float = 3) -> float:
            times, began = [], time.monotonic()
            while time.monotonic() < began + least_seconds or not is_done():
                if time.monotonic() > began + 300:
                    raise Failed("the work did not end within 300 s")
                for number in range(1_000):
                    sent = time.perf_counter()
                    client.send([["GET", name(number)]])
                    times.append(time.perf_counter() - sent)
            return statistics.quantiles(times, n=100)[-1] * 1e3

        def report(what: str, millis: float) -> None:
            print(f"p99 of GET while the set is {what}: {millis:.2f} ms, {millis / quiet:.1f} x quiet")

        quiet = p99(lambda: True)
        editing = pool.submit(edit, port, 5)
        report("edited", p99(editing.done))
        editing.result()
        # The namespace is not durable, so the node comes back empty.
        mesh.kill(2)
        mesh.launch(2)
        report("repaired", p99(mesh.whole))
        mesh.launch(mesh.add())
        report("transferred", p99(mesh.whole))
        client.send([["DEL", "board"]])
        report("deleted", p99(lambda: True, 1))


def edit(port: int, seconds: float) -> None:
    client, until = Connection(port), time.monotonic() + seconds
    while time.monotonic() < until:
        client.send([["ZINCRBY", "board", 1, name(random.randrange(ELEMENTS))]])


def jobs(binary: str) -> None:
    libraries = pathlib.Path(os.environ.get("MESHWORK_CLIENTS", "~/.cache/meshwork-clients")).expanduser()
    with mesh_of(binary, 3) as mesh:
        (mesh.folder / "node_modules").symlink_to(libraries / "node_modules")
        script = shutil.copy(pathlib.Path(__file__).with_name("bullmq_backlog.mjs"), mesh.folder)
        program = subprocess.Popen(["node", script, str(JOBS), *map(str, mesh.redis_ports[:3])], start_new_session=True)
        try:
            for restart in range(120):
                with contextlib.suppress(subprocess.TimeoutExpired):
                    if program.wait(30) != 0:
                        raise Failed("BullMQ lost jobs")
                    print(f"{restart} restarts")
                    return
                mesh.admin("check", "rollout", "--wait", "5m")
                mesh.processes[restart % 3].terminate()
                mesh.processes[restart % 3].wait(60)
                mesh.launch(restart % 3)
                mesh.settle()
            raise Failed("the jobs did not end")
        finally:
            end(program)


def main() -> None:
    parts = {part.__name__: part for part in (commands, memory, neighbours, jobs)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--only", default=",".join(parts))
    options = parser.parse_args()
    for part in options.only.split(","):
        if part not in parts:
            parser.error(f"there is no part {part}: choose from {', '.join(parts)}")
        parts[part](options.binary)


if __name__ == "__main__":
    main()

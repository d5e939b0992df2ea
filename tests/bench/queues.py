"""Measures job queues and hot keys on three nodes with clients at all of them, beside one redis-server.

    queues.py target/release/meshwork [--only jobs,hot,multi,drain,faults] [--rounds 3]

jobs    BullMQ: jobs a second that three workers with a concurrency of 32 take from a full queue
hot     16 clients run a script that moves 1 between two of ten keys
multi   48 clients run MULTI with 10 SETs on random keys
drain   BullMQ: seconds of drain() for 100,000 jobs
faults  BullMQ works 100,000 jobs through a pause, a kill, a rolling restart and a join; exits 1 if a job is lost

The servers take turns in each round, and the table has the medians. BullMQ is among the libraries that
`tests/clients/run` installs in MESHWORK_CLIENTS (default: ~/.cache/meshwork-clients).
"""
import argparse
import contextlib
import dataclasses
import itertools
import os
import pathlib
import random
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

from large_collections import Nodes, mesh_of
from sides import KEYS, Failed, end, run
from transactions import TRANSACTION_SETS, encode, encode_set, exchange, start_redis

WORKED_JOBS = 15_000
BACKLOG_JOBS = 100_000
# The time of a job during the faults. The backlog then lasts for 104 s or more.
JOB_MS = 100
SECONDS = 3
MOVE = "redis.call('DECR', KEYS[1]) redis.call('INCR', KEYS[2]) return 1"


@dataclasses.dataclass(frozen=True)
class Side:
    ports: list[int]
    pids: list[int]
    # It has BullMQ and the scripts that use it.
    folder: pathlib.Path

    def cpu_seconds(self) -> float:
        tasks = (task for pid in self.pids for task in pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat"))
        return sum(int(task.read_text().split()[0]) for task in tasks) / 1e9

    def bullmq(self, script: str, *arguments: object) -> list[str]:
        return ["node", str(self.folder / script), *map(str, arguments), *map(str, self.ports)]


def jobs(side: Side, count: int = WORKED_JOBS) -> float:
    return float(run(side.bullmq("bullmq_rates.mjs", "work", count), 600))


def drain(side: Side) -> float:
    return float(run(side.bullmq("bullmq_rates.mjs", "drain", BACKLOG_JOBS), 600))


def rate(side: Side, clients: int, requests: list[bytes], reply: bytes, seconds: float) -> float:
    sample = exchange(side.ports, clients, itertools.cycle(requests), reply, seconds)
    return sample.operations / sample.seconds


def hot(side: Side, seconds: float = SECONDS) -> float:
    keys = random.Random(1)
    requests = [encode("EVAL", MOVE, "2", *keys.sample("abcdefghij", 2)) for _ in range(1_000)]
    return rate(side, 16, requests, b":1\r\n", seconds)


def multi(side: Side, seconds: float = SECONDS) -> float:
    keys = random.Random(1)
    bodies = (b"".join(map(encode_set, keys.sample(range(KEYS), TRANSACTION_SETS))) for _ in range(10_000))
    reply = b"+OK\r\n%b*%d\r\n%b" % (b"+QUEUED\r\n" * TRANSACTION_SETS, TRANSACTION_SETS, b"+OK\r\n" * TRANSACTION_SETS)
    return rate(side, 48, [encode("MULTI") + body + encode("EXEC") for body in bodies], reply, seconds)


def compare(part: str, measure: Callable[[Side], float], sides: list[Side], rounds: int) -> list[float]:
    """Returns the median of each side. The sides are the mesh and Redis."""
    results: list[list[float]] = [[], []]
    for number, at in itertools.product(range(rounds), range(2)):
        before = sides[at].cpu_seconds()
        results[at].append(measure(sides[at]))
        took = sides[at].cpu_seconds() - before
        name = f"{part}, round {number + 1}, side {at}"
        print(f"{name}: {results[at][-1]:,.2f}; {took:.1f} s of CPU", file=sys.stderr)
    return list(map(statistics.median, results))


def disturb(mesh: Nodes) -> Iterator[str]:
    """Causes the faults, and names each when it is over."""
    for number in range(3):
        mesh.processes[number].send_signal(signal.SIGSTOP)
        time.sleep(3)
        mesh.processes[number].send_signal(signal.SIGCONT)
        mesh.settle()
        yield f"a pause of node {number}"
    for number, is_graceful in [(0, False), (0, True), (1, True), (2, True)]:
        mesh.admin("check", "rollout", "--wait", "5m")
        mesh.processes[number].send_signal(signal.SIGTERM if is_graceful else signal.SIGKILL)
        mesh.processes[number].wait(60)
        mesh.launch(number)
        mesh.settle()
        yield f"a {'restart' if is_graceful else 'kill'} of node {number}"
    mesh.launch(mesh.add())
    mesh.settle(300)
    yield "a join"


def faults(mesh: Nodes, side: Side) -> None:
    command = side.bullmq("bullmq_backlog.mjs", BACKLOG_JOBS)
    env, pipe = os.environ | {"JOB_MS": str(JOB_MS)}, subprocess.PIPE
    program = subprocess.Popen(command, env=env, stdin=pipe, stdout=pipe, text=True, start_new_session=True)
    try:
        assert program.stdout
        print(program.stdout.readline(), end="")
        for fault in disturb(mesh):
            if program.poll() is not None:
                raise Failed(f"the workers ended before {fault} was over; if no job is lost, raise JOB_MS")
            print(fault, "is over", flush=True)
            time.sleep(0.5)
        print(program.communicate(timeout=1800)[0], end="")
        if program.returncode != 0:
            raise Failed("BullMQ lost jobs")
    finally:
        end(program)


@contextlib.contextmanager
def servers(binary: str) -> Iterator[tuple[Nodes, list[Side]]]:
    libraries = pathlib.Path(os.environ.get("MESHWORK_CLIENTS", "~/.cache/meshwork-clients")).expanduser()
    if not (libraries / "node_modules/bullmq").exists():
        raise Failed(f"{libraries} has no BullMQ: run tests/clients/run first")
    with mesh_of(binary, 3) as mesh, start_redis() as redis:
        (mesh.folder / "node_modules").symlink_to(libraries / "node_modules")
        for script in pathlib.Path(__file__).parent.glob("bullmq_*.mjs"):
            shutil.copy(script, mesh.folder)
        nodes = Side(mesh.redis_ports[:3], [process.pid for process in mesh.processes], mesh.folder)
        yield mesh, [nodes, Side([redis.port] * 3, [redis.pid], mesh.folder)]


def main() -> None:
    rows = {row.__name__: row for row in (jobs, hot, multi, drain)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--only", default=",".join(rows))
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    parts = options.only.split(",")
    for unknown in set(parts) - {*rows, "faults"}:
        parser.error(f"there is no part {unknown}: choose from {', '.join(rows)}, faults")
    with servers(options.binary) as (mesh, sides):
        medians = {part: compare(part, rows[part], sides, options.rounds) for part in parts if part in rows}
        print("| part | meshwork | Redis | ratio |\n|---|--:|--:|--:|")
        for part, (ours, theirs) in medians.items():
            print(f"| {part} | {ours:,.1f} | {theirs:,.1f} | {ours / theirs:.2f} |")
        if "faults" in parts:
            faults(mesh, sides[0])


if __name__ == "__main__":
    main()

"""The history test of regions: three regions of three nodes, with round trips of 30, 80 and 150 ms, under faults.

    regions_history.py target/debug/meshwork [--only history|bad-peers] [--seed N]

`history`: Redis clients work in all regions, during a cut link, a cut-off region, a rolling restart and the loss of a
region. After each fault the regions must agree, and regions_checker.py judges everything that the clients saw.

`bad-peers`: `meshwork check` must name a region whose clock is an hour ahead, and one behind a slow link. Neither
may fail a local write. The wrong clock needs libfaketime.

The test needs root. After a failure it keeps the nodes' logs and the history, and prints their folder.
"""
import argparse
import collections
import concurrent.futures
import contextlib
import glob
import itertools
import os
import pathlib
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import regions_checker as checker
from regions_checker import EVICTING, UNLINKED, History, Operation
from sides import Failed, Missing
from wan import ROUND_TRIPS, STARTED, Client, ErrorReply, Network, Region, in_parallel, say

# Only `kept` has counters and collections: after an eviction or a flush their additions could not be counted.
KEPT, FLUSHED = "kept", "flushed"
LINKED = {
    KEPT: ["--eviction", "none"],
    FLUSHED: ["--eviction", "none"],
    EVICTING: ["--eviction", "on", "--memory-max", "1MiB"],
}
DATABASES = [UNLINKED, *LINKED]
# The keys that each phase adds. Later phases seldom write them, so they do not hide a lost write.
STRINGS = {KEPT: 24, FLUSHED: 8, EVICTING: 16, UNLINKED: 4}
# Values of this size make the cache evict.
CACHED_BYTES = 16_000
LARGE_HASH, LARGE_FIELDS = "hash:large", 1_500
# The commands of each region in one phase, and the seconds between two of them.
PHASE_COMMANDS, PAUSE = 250, 0.01
# Seconds. They only end a test that hangs.
LIMIT = 120


def now() -> float:
    return time.monotonic() - STARTED


def is_stall(error: str) -> bool:
    """Whether an error is a timeout on an overloaded machine, where a node can wait half a second for a core."""
    is_timeout = error.startswith("TIMEOUT") or "in time" in error
    return is_timeout and os.getloadavg()[0] > 3 * len(os.sched_getaffinity(0))


def read_command(key: str) -> list[str]:
    return [{"set": "SMEMBERS", "hash": "HGETALL"}.get(key.partition(":")[0], "GET"), key]


def read_value(key: str, reply: Any) -> Any:
    """A reply as the history has it. A hash field's value is its name, and dots pad a string."""
    match key.partition(":")[0]:
        case "counter":
            return int(reply or 0)
        case "set":
            return frozenset(reply)
        case "hash":
            pairs = zip(reply[::2], reply[1::2], strict=True)
            return frozenset(name if name == value else f"{name}={value}" for name, value in pairs)
    return reply and reply.rstrip(".")


class Site:
    """The clients of one life of a region. They run one command at a time, each through a random node."""

    def __init__(self, name: str, region: Region, history: History, seed: int) -> None:
        self.name, self.region, self.history = name, region, history
        self.draw, self.numbers = random.Random(f"{seed} {name}"), itertools.count()
        self.clients: dict[tuple[int, str], Client] = {}
        self.nodes, self.commands = region.running(), 0
        self.elements: list[tuple[str, str]] = []
        self.is_restarting = False
        # Held during a command.
        self.lock = threading.Lock()

    def _client(self, namespace: str) -> Client:
        node = self.draw.choice(self.nodes)
        if (node, namespace) not in self.clients:
            self.clients[node, namespace] = self.region.connect(node, namespace)
        return self.clients[node, namespace]

    def use_nodes(self, nodes: list[int]) -> None:
        with self.lock:
            self.nodes = nodes
            while self.clients:
                self.clients.popitem()[1].close()

    def run(self, namespace: str, key: str, kind: str, value: Any, command: Sequence[object]) -> Operation:
        with self.lock:
            client, start, error = self._client(namespace), now(), None
            try:
                reply = client.call(*command)
                value = read_value(key, reply) if kind == "read" else value
            except ErrorReply as failure:
                error = str(failure)
            is_excused = error is not None and (self.is_restarting or is_stall(error))
            operation = Operation(self.name, namespace, key, kind, value, start, now(), error, is_excused)
            self.history.operations.append(operation)
            self.commands += 1
        return operation

    def unique(self) -> str:
        return f"{self.name}-{next(self.numbers)}"

    def read(self, namespace: str, key: str) -> Any:
        return self.run(namespace, key, "read", None, read_command(key)).value

    def set(self, namespace: str, key: str) -> str:
        value = self.unique()
        padded = value.ljust(CACHED_BYTES if namespace == EVICTING else 0, ".")
        self.run(namespace, key, "set", value, ["SET", key, padded])
        return value

    def flush(self, namespace: str) -> None:
        start = now()
        # The command also reports the regions that have not confirmed the flush.
        self.region.command("namespace", "flush", namespace)
        self.history.operations.append(Operation(self.name, namespace, "", "flush", None, start, now()))

    def fill_large_hash(self) -> None:
        for _ in range(LARGE_FIELDS // 100):
            names, start = [self.unique() for _ in range(100)], now()
            self._client(KEPT).call("HSET", LARGE_HASH, *(word for name in names for word in (name, name)))
            end = now()
            self.history.operations += [Operation(self.name, KEPT, LARGE_HASH, "add", one, start, end) for one in names]
            self.elements.append((LARGE_HASH, names[0]))

    def random_command(self, newest_phase: int) -> None:
        draw = self.draw
        kinds = {"set": 25, "delete": 8, "read": 37, "increment": 10, "add": 12, "remove": 4, "read typed": 4}
        [kind] = draw.choices(list(kinds), list(kinds.values()))
        is_old = draw.random() < (0.5 if kind in ("read", "delete") else 0.15)
        phase = draw.randint(0, newest_phase) if is_old else newest_phase
        [namespace] = draw.choices(list(STRINGS), list(STRINGS.values()))
        key = f"string:{phase}:{draw.randrange(STRINGS[namespace])}"
        counter = draw.choice(["counter:always", f"counter:{phase}"])
        collection = draw.choice([LARGE_HASH, "set:always", f"set:{phase}"])
        match kind:
            case "set":
                self.set(namespace, key)
            case "delete":
                self.run(namespace, key, kind, None, ["DEL", key])
            case "read":
                self.read(namespace, key)
            case "read typed":
                self.read(KEPT, draw.choice([counter, counter, collection]))
            case "increment":
                self.run(KEPT, counter, kind, None, ["INCRBY", counter, checker.increment(self.name)])
            case "add":
                name = self.unique()
                command = ["HSET", collection, name, name] if collection == LARGE_HASH else ["SADD", collection, name]
                if self.run(KEPT, collection, kind, name, command).error is None:
                    self.elements.append((collection, name))
            case "remove" if self.elements:
                collection, name = self.elements.pop(draw.randrange(len(self.elements)))
                command = ["HDEL" if collection == LARGE_HASH else "SREM", collection, name]
                self.run(KEPT, collection, kind, name, command)

    def read_all(self) -> list[Operation]:
        """Reads every key that any region has used, and every key that this region lists."""
        reads = []
        for namespace in DATABASES:
            client = self._client(namespace)
            used = {one.key for one in self.history.operations if one.namespace == namespace and one.key}
            keys = sorted(used.union(client.call("KEYS", "*")))
            for first in range(0, len(keys), 20):
                batch, start = keys[first:first + 20], now()
                replies, end = client.pipeline([read_command(key) for key in batch]), now()
                for key, reply in zip(batch, replies, strict=True):
                    reads.append(Operation(self.name, namespace, key, "read", read_value(key, reply), start, end))
        return reads


@contextlib.contextmanager
def repeating(steps: Sequence[Callable[[], object]], pause: float) -> Iterator[Callable[[], None]]:
    """Repeats each step in a thread of its own. Yields a function that raises the error of a step that has failed."""
    stopped = threading.Event()

    def repeat(step: Callable[[], object]) -> None:
        while not stopped.wait(pause):
            step()

    def raise_errors() -> None:
        for thread in threads:
            if thread.done():
                thread.result()

    with concurrent.futures.ThreadPoolExecutor(len(steps)) as pool:
        threads = [pool.submit(repeat, step) for step in steps]
        try:
            yield raise_errors
        finally:
            stopped.set()
    raise_errors()


def require_none(complaints: Sequence[str], when: str) -> None:
    if complaints:
        by_rule = collections.defaultdict(list)
        for complaint in complaints:
            by_rule[complaint.partition(":")[0]].append(complaint)
        examples = "\n".join(complaint for same in by_rule.values() for complaint in same[:5])
        raise Failed(f"{len(complaints)} complaints {when}:\n{examples}")


class Scenario:
    """The faults, in turn. Each ends with a check, because a later resync would repair what an earlier fault lost."""

    def __init__(self, network: Network, regions: list[Region], history: History, seed: int) -> None:
        self.network, self.regions, self.history, self.seed = network, regions, history, seed
        in_parallel(self.build, regions)
        self.sites = {region.name: Site(region.name, region, history, seed) for region in regions}
        self.phase, self.agreed_at = 0, 0.0
        self.final_reads: list[Operation] = []

    def build(self, region: Region) -> None:
        region.start()
        for namespace, settings in LINKED.items():
            region.command("namespace", "create", namespace, *settings)
        region.link(self.regions, LINKED)

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        self.regions[0].wait(what, condition, LIMIT)

    @contextlib.contextmanager
    def load(self, what: str) -> Iterator[None]:
        """A phase: clients work in all regions during the block, and until each has run enough commands."""
        say(what)
        self.phase += 1
        goals = {site: site.commands + PHASE_COMMANDS for site in self.sites.values()}
        with repeating([lambda site=site: site.random_command(self.phase) for site in goals], PAUSE) as raise_errors:
            yield
            self.wait("the clients", lambda: raise_errors() or all(one.commands >= goals[one] for one in goals))

    def await_crossing(self, source: str, target: str) -> None:
        key = f"string:{self.phase}:{source}-to-{target}"
        value = self.sites[source].set(KEPT, key)
        self.wait(f"a write of {source} in {target}", lambda: self.sites[target].read(KEPT, key) == value)

    def await_agreement(self) -> None:
        started = now()
        while True:
            try:
                reads = list(itertools.chain(*in_parallel(Site.read_all, self.sites.values())))
                complaints = checker.check_final(self.history, reads)
            except ErrorReply as error:
                reads, complaints = [], [f"failed command: {error}"]
            if not complaints or now() > started + LIMIT:
                break
            time.sleep(0.5)
        require_none(complaints + checker.check_reads(self.history), f"after phase {self.phase}")
        self.history.operations += reads
        self.final_reads, self.agreed_at = reads, started
        say(f"  {', '.join(self.sites)} agree on {len(reads) // len(self.sites)} keys after {now() - started:.1f} s")

    def no_fault(self) -> None:
        self.sites["eu"].fill_large_hash()
        with self.load("all links are up"):
            for source, target in itertools.permutations(self.sites, 2):
                self.await_crossing(source, target)
        self.await_agreement()

    def cut_link(self) -> None:
        self.network.cut("eu", "ap")
        with self.load("the link between eu and ap is cut, and us relays"):
            self.await_crossing("eu", "ap")
            self.await_crossing("ap", "eu")
        self.await_agreement()
        self.network.heal("eu", "ap")

    @contextlib.contextmanager
    def cut_off(self, name: str) -> Iterator[None]:
        others = [other for other in self.sites if other != name]
        for other in others:
            self.network.cut(name, other)
        key = f"string:{self.phase}:behind-the-cut"
        self.sites[name].set(KEPT, key)
        yield
        if any(self.sites[other].read(KEPT, key) for other in others):
            raise Failed(f"a write has left {name} although its links are cut")
        for other in others:
            self.network.heal(name, other)

    def cut_off_region(self) -> None:
        with self.cut_off("ap"):
            with self.load("ap is cut off"):
                self.await_crossing("eu", "us")
            with self.load("  each side flushes a namespace"):
                in_parallel(lambda pair: self.sites[pair[0]].flush(pair[1]), [("ap", FLUSHED), ("eu", EVICTING)])
        with self.load("  the links heal"):
            pass
        self.await_agreement()

    def rolling_restart(self) -> None:
        site = self.sites["eu"]
        region, nodes = site.region, site.nodes
        with self.cut_off("eu"):
            # After the restart no node of eu has seen these writes arrive. Only the backlog's transfer remembers them.
            with self.load("eu is cut off"):
                pass
            site.is_restarting = True
            with self.load("  eu restarts each node"):
                for node in nodes:
                    site.use_nodes([other for other in nodes if other != node])
                    region.stop(node)
                    region.launch(node)
                    region.settle(LIMIT)
                    region.command("check", "rollout", "--wait", f"{LIMIT}s", exit_codes=(0, 1))
                site.use_nodes(nodes)
            site.is_restarting = False
        self.await_agreement()

    def lost_region(self) -> None:
        self.history.unsent_from["ap"] = self.agreed_at
        self.network.cut("eu", "ap")
        with self.load("ap reaches only us, and is destroyed"):
            self.await_crossing("ap", "us")
        lost = self.sites.pop("ap")
        lost.region.destroy()
        lost.use_nodes([])
        self.network.heal("eu", "ap")
        with self.load("  eu and us continue"):
            pass
        self.await_agreement()
        with self.load("ap is rebuilt empty"):
            self.build(lost.region)
        self.sites["ap"] = Site("ap-rebuilt", lost.region, self.history, self.seed)
        with self.load("  clients return to ap"):
            pass
        self.await_agreement()

    def check_the_test(self) -> None:
        """Fails if the run has proved less than it claims."""
        statuses = [region.status(number) for region in self.regions for number in region.running()]
        if not any(status and status["stats"]["evictions"] for status in statuses):
            raise Failed("no node has evicted an entry")
        cached = [read for read in self.final_reads if read.namespace == EVICTING and read.value]
        if all(read.value.startswith(read.site[:2]) for read in cached):
            raise Failed("no value of the cache has crossed a link")
        if rules := checker.rules_that_never_fail(self.history, self.final_reads):
            raise Failed(f"the checker accepts falsified histories: {', '.join(sorted(rules))}")
        say("the checker rejects a falsified history for each of its rules")

    def run(self) -> None:
        for fault in (self.no_fault, self.cut_link, self.cut_off_region, self.rolling_restart, self.lost_region):
            fault()
        for region in self.regions:
            region.wait(f"the backlogs of {region.name} to drain", region.is_drained, LIMIT)
        say("all backlogs are empty")
        self.await_agreement()
        self.check_the_test()
        for failed in (one for one in self.history.operations if one.error is not None):
            say(f"excused by a restart or an overloaded machine: {failed}: {failed.error}")
        say(f"history passed: {len(self.history.operations)} operations")


def history_test(binary: pathlib.Path, folder: pathlib.Path, seed: int) -> None:
    history = History()
    # The regions differ in their shards and partitions.
    shapes = {"eu": (1, 64), "us": (2, 128), "ap": (1, 32)}
    with contextlib.ExitStack() as stack:
        stack.callback(lambda: (folder / "history").write_text("".join(f"{one}\n" for one in history.operations)))
        network = stack.enter_context(contextlib.closing(Network(list(shapes), ROUND_TRIPS)))
        regions = []
        for name, (shards, partitions) in shapes.items():
            prefix = ["env", f"MESHWORK_CLUSTER__PARTITIONS={partitions}", "MESHWORK_RESP__STOP_DELAY=0s"]
            region = Region(binary, folder, network, name, shards=shards, databases=DATABASES, prefix=prefix)
            regions.append(stack.enter_context(contextlib.closing(region)))
        try:
            Scenario(network, regions, history, seed).run()
        except Failed:
            for region in regions:
                with contextlib.suppress(Failed):
                    say(f"{region.name}:\n{region.command('region', 'status')}")
            raise


def bad_peers_test(binary: pathlib.Path, folder: pathlib.Path) -> None:
    """The region `home` links one namespace to each bad peer. All regions have one node."""
    # The word that the finding about each peer must have, and how the peer runs.
    peers: dict[str, tuple[str, list[str]]] = {"narrow": ("slower", [])}
    if libraries := glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1"):
        wrong_clock = ["env", f"LD_PRELOAD={libraries[0]}", "FAKETIME=+1h", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
        peers["hasty"] = ("clock", wrong_clock)
    else:
        print("SKIPPED: regions with a wrong clock: libfaketime is not installed")
    with contextlib.ExitStack() as stack:
        network = Network(["home", *peers], {("home", name): 0.030 for name in peers})
        stack.callback(network.close)

        def region(name: str, prefix: list[str]) -> Region:
            made = Region(binary, folder, network, name, nodes=1, databases=[UNLINKED, *peers], prefix=prefix)
            return stack.enter_context(contextlib.closing(made))

        home = region("home", [])
        others = [region(name, prefix) for name, (_, prefix) in peers.items()]
        in_parallel(Region.start, [home, *others])
        writers = []
        for other in others:
            for side in [home, other]:
                side.command("namespace", "create", other.name)
                side.link([home, other], [other.name])
                writers.append(stack.enter_context(contextlib.closing(side.connect(0, other.name))))
        network.throttle("home", "narrow", 10_000)
        say(f"home is linked to {', '.join(peers)}")
        numbers, unnamed = itertools.count(), {name: word for name, (word, _) in peers.items()}

        def write(client: Client) -> None:
            key = f"key:{next(numbers)}"
            value = random.randbytes(1024).hex()
            if client.pipeline([["SET", key, value], ["GET", key]]) != ["OK", value]:
                raise Failed(f"a node has lost its own write of {key}")

        def are_all_named() -> bool:
            raise_errors()
            for finding in home.findings():
                text = f"{finding['what']}; {finding['fix']}"
                for name in [name for name, word in unnamed.items() if name in finding["what"] and word in text]:
                    say(f"  check: {text}")
                    del unnamed[name]
            return not unnamed

        with repeating([lambda client=client: write(client) for client in writers], 0.05) as raise_errors:
            try:
                home.wait("`meshwork check` to name each bad peer", are_all_named, LIMIT, every=2)
            except Failed as error:
                raise Failed(f"{error}; it lacks {unnamed}, and has {home.findings()}") from None
        say(f"bad-peers passed: {next(numbers)} writes, and none failed")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("--only", choices=["history", "bad-peers"])
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="it selects the commands")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    binary, folder = arguments.binary.resolve(), pathlib.Path(tempfile.mkdtemp(prefix="meshwork-regions-"))
    try:
        if arguments.only != "bad-peers":
            say(f"seed {arguments.seed}")
            history_test(binary, folder, arguments.seed)
        if arguments.only != "history":
            bad_peers_test(binary, folder)
    except Missing as reason:
        print(f"SKIPPED: regions: {reason}")
    except (Failed, OSError) as error:
        print(f"FAILED: {error}\nThe logs and the history are in {folder}", file=sys.stderr)
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())

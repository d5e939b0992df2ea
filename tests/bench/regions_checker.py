"""The checker of regions_history.py. It knows only what clients sent and received, and when.

All regions use this machine's clock, so real time orders the writes of a string. A *site* is one life of a region: a
rebuilt region is a new site. Each complaint starts with the name of its rule.
"""
import collections
import dataclasses
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

SITES = ("eu", "us", "ap", "ap-rebuilt")
UNLINKED, EVICTING = "default", "cache"
# Writes that are fewer seconds apart may get their versions in either order (guarantees: "wrong clocks").
CLOCK_SLACK = 0.05
# A read can show a write that has reached only one owner so far (guarantees: "write in progress"). The region must keep
# showing it after these seconds.
IMPORT_SLACK = 2.0
# The most failed commands that a run may excuse (guarantees: "stopped node"; guarantees: "stalled machine"). A write
# that waits for a cut link would fail far more often.
EXCUSED_MAX = 10
# Each site adds its own power of this base to counters. So a sum tells how many increments of each site it has.
BASE = 10_000

# A namespace, a key, and the site if the key is local to it.
Scope = tuple[str, str, str]


def increment(site: str) -> int:
    return BASE ** SITES.index(site)


@dataclass(frozen=True)
class Operation:
    """A command. The key's first word is its type: `string`, `counter`, `set` or `hash`. A flush has no key."""

    site: str
    namespace: str
    key: str
    # "read", "set", "delete", "flush", "increment", "add" or "remove"
    kind: str
    # The string or element that was written, or the result of a read.
    value: Any
    start: float
    end: float
    # A write with an error may or may not take effect, at any later time (known issues: "A command answers
    # `-UNKNOWN`").
    error: str | None = None
    # The error has a cause that needs no link: a restart in this region, or an overloaded machine (guarantees: "stopped
    # node"; guarantees: "stalled machine").
    is_excused: bool = False

    def precedes(self, other: "Operation") -> bool:
        return self.error is None and self.end + CLOCK_SLACK < other.start

    def __str__(self) -> str:
        value = f"{len(self.value)} elements" if isinstance(self.value, frozenset) else self.value
        return f"[{self.site}: {self.kind} {self.namespace}/{self.key} {value} at {self.start:.3f}-{self.end:.3f} s]"


@dataclass
class History:
    operations: list[Operation] = field(default_factory=list)
    # For a destroyed site: the time from which its writes may have been lost with it (guarantees: "lost region").
    unsent_from: dict[str, float] = field(default_factory=dict)

    def must_survive(self, write: Operation) -> bool:
        return write.error is None and write.end < self.unsent_from.get(write.site, math.inf)


class KeyHistory:
    """The operations on one key, with the flushes of its namespace."""

    def __init__(self, history: History, operations: list[Operation]) -> None:
        self.history = history
        self.reads = [one for one in operations if one.kind == "read" and one.error is None]
        self.writes = [one for one in operations if one.kind != "read"]
        self.written = {one.value: one for one in self.writes if one.kind in ("set", "add")}
        self.removals = [one for one in self.writes if one.kind in ("delete", "flush", "remove")]

    def check(self, read: Operation, is_final: bool) -> Iterator[str]:
        match read.key.partition(":")[0]:
            case "string":
                return self._string(read, is_final)
            case "counter":
                return self._counter(read, is_final)
        return self._collection(read, is_final)

    def _is_due(self, write: Operation, read: Operation, is_final: bool) -> bool:
        """Whether the read must reflect the write: its own region's at once, and the others' in the end."""
        if write.error is not None or write.end >= read.start:
            return False
        return write.site == read.site or (is_final and self.history.must_survive(write))

    def _shown_before(self, read: Operation, is_final: bool) -> list[Operation]:
        """The earlier reads that bind this one. In the end, those of all surviving regions do."""
        def binds(earlier: Operation) -> bool:
            if is_final and earlier.site not in self.history.unsent_from:
                return earlier.end < read.start
            return earlier.site == read.site and earlier.end + IMPORT_SLACK < read.start

        return list(filter(binds, self.reads))

    def _string(self, read: Operation, is_final: bool) -> Iterator[str]:
        shown = self._shown_before(read, is_final)
        known = [write for write in self.writes if self._is_due(write, read, is_final)]
        known += [self.written[one.value] for one in shown if one.value in self.written]
        if read.value is None:
            causes = [one for one in self.removals if one.start < read.end]
            # An evicting namespace may lack any key (guarantees: "read your quorum"; known issues: "A healthy region
            # loses cached entries").
            if read.namespace != EVICTING and any(write.kind == "set" for write in known):
                newest = max(known, key=lambda write: write.start)
                if all(cause.precedes(newest) for cause in causes):
                    yield f"lost write: {read} lacks {newest}"
            return
        source = self.written.get(read.value)
        if source is None or source.start > read.end:
            rule = "unlinked key crossed" if read.namespace == UNLINKED else "unwritten value"
            yield f"{rule}: {read}"
            return
        for newer in filter(source.precedes, known):
            rule = "stale value" if newer.kind == "set" else "undone delete"
            yield f"{rule}: {read} has {source} after {newer}"
            return
        if read.namespace == EVICTING:
            return
        # A region that had this value or a newer one, and then showed none, has shown a delete that covers it.
        had = [one for one in self.reads if one.value in self.written] + list(self.written.values())
        had = [one for one in had if one.error is None]
        had = [one for one in had if one.value == read.value or source.precedes(self.written[one.value])]
        for absent in (one for one in shown if one.value is None):
            if any(one.site == absent.site and one.end + IMPORT_SLACK < absent.start for one in had):
                yield f"undone delete: {read} has {source} after {absent}"
                return

    def _counter(self, read: Operation, is_final: bool) -> Iterator[str]:
        shown = self._shown_before(read, is_final)
        if not 0 <= read.value < BASE ** len(SITES):
            yield f"unwritten value: {read}"
            return
        for site in SITES:
            writes = [one for one in self.writes if one.site == site]
            due = sum(self._is_due(one, read, is_final) for one in writes)
            least = max([due, *(one.value // increment(site) % BASE for one in shown)])
            most = sum(one.start < read.end for one in writes)
            if not least <= (count := read.value // increment(site) % BASE) <= most:
                yield f"wrong count: {read} has {count} increments of {site}, not {least} to {most}"

    def _collection(self, read: Operation, is_final: bool) -> Iterator[str]:
        """Each element is added once, and removed at most once, by the client that added it."""
        added = {name for name, one in self.written.items() if one.start < read.end}
        due = {name for name, one in self.written.items() if self._is_due(one, read, is_final)}
        due = due.union(*(one.value for one in self._shown_before(read, is_final)))
        due -= {one.value for one in self.removals if one.start < read.end}
        removed = {one.value for one in self.removals if self._is_due(one, read, is_final)}
        wrong = {"unwritten value": read.value - added, "lost element": due - read.value}
        for rule, names in (wrong | {"undone delete": removed & read.value}).items():
            if names:
                yield f"{rule}: {read}: {len(names)} elements, such as {sorted(names)[:3]}"


def key_histories(history: History) -> dict[Scope, KeyHistory]:
    groups: dict[Scope, list[Operation]] = collections.defaultdict(list)
    flushes: dict[str, list[Operation]] = collections.defaultdict(list)
    for one in history.operations:
        (flushes[one.namespace] if one.kind == "flush" else groups[scope(one)]).append(one)
    return {name: KeyHistory(history, group + flushes[name[0]]) for name, group in groups.items()}


def scope(operation: Operation) -> Scope:
    """In the unlinked namespace each site has keys of its own."""
    return operation.namespace, operation.key, operation.site if operation.namespace == UNLINKED else ""


def check_reads(history: History) -> list[str]:
    """The rules that hold at all times."""
    failed = [one for one in history.operations if one.error is not None]
    if len(failed) <= EXCUSED_MAX:
        failed = [one for one in failed if not one.is_excused]
    complaints = [f"failed command: {one}: {one.error}" for one in failed]
    for key in key_histories(history).values():
        complaints += [complaint for read in key.reads for complaint in key.check(read, is_final=False)]
    return complaints


def check_final(history: History, reads: Sequence[Operation]) -> list[str]:
    """The rules for reads of all keys in all regions, once writes have stopped and the links have caught up."""
    keys = key_histories(history)
    complaints: list[str] = []
    first: dict[Scope, Operation] = {}
    for read in reads:
        complaints += keys.get(scope(read), KeyHistory(history, [])).check(read, is_final=True)
        if read.namespace != EVICTING or read.value is not None:
            other = first.setdefault(scope(read), read)
            if other.value != read.value:
                complaints.append(f"regions differ: {other} and {read}")
    return complaints


def doctored(history: History, reads: Sequence[Operation]) -> Iterator[tuple[str, Operation]]:
    """Falsified versions of correct final reads, each with the rule that it breaks."""
    keys = key_histories(history)
    for read in reads:
        key, kind = keys.get(scope(read), KeyHistory(history, [])), read.key.partition(":")[0]
        changes: list[tuple[str, Any]] = []
        if kind == "counter":
            changes = [("wrong count", read.value + 1), ("wrong count", read.value - 1)]
        elif kind != "string":
            changes = [("lost element", frozenset(sorted(read.value)[1:]))]
        elif read.namespace == UNLINKED:
            others = (one for one in reads if (one.namespace, one.key) == (UNLINKED, read.key) and one is not read)
            changes = [("unlinked key crossed", one.value) for one in others if one.value]
        elif key.written:
            oldest = next(iter(key.written))
            changes = [("undone delete" if read.value is None else "stale value", oldest), ("lost write", None)]
            changes += [("unwritten value", "forged"), ("regions differ", oldest)]
        yield from ((rule, dataclasses.replace(read, value=value)) for rule, value in changes if value != read.value)


def rules_that_never_fail(history: History, reads: Sequence[Operation]) -> set[str]:
    """Tests the checker on a history that has passed, by falsifying one operation at a time."""
    failed = dataclasses.replace(history.operations[0], error="forged", is_excused=False)
    rules = {"wrong count", "lost element", "unlinked key crossed", "undone delete", "stale value", "lost write"}
    rules |= {"unwritten value", "regions differ", "failed command"}
    rules -= {complaint.partition(":")[0] for complaint in check_reads(History([failed]))}
    keys = key_histories(history)
    for rule, forged in doctored(history, reads):
        if rule in rules and (key := keys.get(scope(forged))):
            others = [one for one in reads if scope(one) == scope(forged) and one.site != forged.site]
            part = History(key.reads + key.writes, history.unsent_from)
            if any(complaint.startswith(rule) for complaint in check_final(part, [forged, *others])):
                rules.remove(rule)
    return rules

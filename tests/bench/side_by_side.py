"""Measures T1-T7 (ratios to Redis over TLS and to the transport floor) in one run, and prints one table.

What is compared, always at equal in-flight, equal encryption, 100-byte values, 16-byte keys, 100,000 keys drawn evenly:

T1  `meshwork bench --in-flight 50`, one node, R=W=1, 5 % writes    redis-benchmark --tls -c 50 -P 1   operations a second
T2  the same with --in-flight 800                                   redis-benchmark --tls -c 50 -P 16  operations a second
T3  three nodes, N=3 R=W=2, 480 in flight, 5 % writes               floor tool, same load              operations a second
    the same with reads alone: strict ones, and misses            sloppy reads that hit              operations a second
T4  one node, 1 in flight, reads only                               floor tool, same load              p50 latency
T5  redis-benchmark, one node and three: GET, SET, INCR, HSET       the same against redis-server      operations a second
T5R a Redis client and three nodes, 480 in flight, 5 % writes       the same, Redis with two replicas   operations a second
T6  RSS of a node's process before and after loading items with a TTL, less keys and values; Redis beside it
T7  `meshwork bench --embedded`: node and caller in one process, local hits, 256 in flight             operations a second
    the same with two calling threads, and with 256 keys in each call
T13 one node with two shards, or with 10 million entries            one shard, or 1,000 entries        with `--only T13`

T1, T2, T6 and T5 with two shards are also measured beside Valkey.

Redis runs GET and SET one after the other; the rate is the one a 95:5 mix would have (harmonic mean). Its server and
its client have one thread each, like ours. Redis is TLS 1.3 with mutual certificates and AES-128-GCM (proved at start).
T5R uses AES-256-GCM on both sides.
All of it is loopback: no NIC, and servers and clients share the cores. Sides alternate run by run; the table gives
medians, with the range over the runs in brackets. Ratios are judged against the bars; absolute numbers are reported only.

`--against BINARY` measures T1-T4 and T7 of another build of meshwork instead, in turns with this one, and says whether this one is
slower beyond the ranges of the runs: `tests/bench/run --against $(tests/e2e/support/old-release --release) --runs 10`.

Environment: MESHWORK_FLOOR, the floor tool's `run` (else ../shared/tools/floor/run beside the repository);
MESHWORK_BIN, a binary to measure instead of building one; REDIS_SERVER and VALKEY_SERVER, other programs than redis-server and valkey-server.
"""
import argparse
import functools
import json
import os
import pathlib
import signal
import sys
import tempfile

import growth
import protocol
import replicated
from replicated import Replicated
from results import Results, attempt, build, builds_table, busy, compared, machine, on_the_machine, table
from sides import ROOT, VALKEY_SERVER, Failed, Floor, Meshwork, Missing, Redis

WRITES = 5
# Target: the callers of an embedded node.
EMBEDDED = {
    "T7": ["--in-flight", 256],
    "T7 two threads": ["--in-flight", 256, "--clients", 2],
    "T7 get_many": ["--in-flight", 1, "--keys-per-read", 256],
}
# Target: what, unit, first bar, goal, whether less is better.
TARGETS = {
    "T1": ("1 node, 50 in flight, vs Redis TLS -c 50 -P 1", "ops/s", 7.0, 10.0, False),
    "T1 Valkey": ("the same vs Valkey", "ops/s", 7.0, 10.0, False),
    "T2": ("1 node, 800 in flight, vs Redis TLS -c 50 -P 16", "ops/s", 3.0, 4.0, False),
    "T2 Valkey": ("the same vs Valkey", "ops/s", 3.0, 4.0, False),
    "T3": ("3 nodes R=W=2, 480 in flight, vs floor", "ops/s", 0.65, 0.85, False),
    "T3 strict": ("strict reads vs sloppy ones", "ops/s", 0.8, 0.95, False),
    "T3 misses": ("misses vs hits", "ops/s", 0.8, 0.95, False),
    "T4": ("1 node, 1 in flight, p50, vs floor", "µs", 1.5, 1.15, True),
    **protocol.TARGETS,
    "T6": ("bytes an item beyond key and value, {items} items", "B", 46.0, 40.0, True),
    "T6 Valkey": ("the same beside Valkey", "B", 46.0, 40.0, True),
    "T7": ("embedded node, 256 in flight, local hits", "ops/s", 4e6, 8e6, False),
    "T7 two threads": ("the same with two calling threads", "ops/s", 4e6, 8e6, False),
    "T7 get_many": ("one thread, 256 keys in each call", "keys/s", 4e6, 8e6, False),
    **growth.TARGETS,
}
# What `--only` takes. Without it, all but T13 are measured.
GROUPS = ["T1", "T2", "T3", "T4", "T5", "T6", "T7", "T13"]
# These are judged by their own value; the other side stands beside it for comparison.
ABSOLUTE = ("T6", "T6 Valkey", *EMBEDDED)
# The end of a target's name says which store it is compared with.
REDIS, VALKEY = "", " Valkey"


def present(results, what, make):
    try:
        return make()
    except (Missing, Failed) as missing:
        results.remark(f"SKIPPED: {what}: {missing}")
        return None


def redis_run(results, store, redis, seconds):
    redis.start()
    try:
        redis.fill()
        for target, pipeline in (("T1", 1), ("T2", 16)):
            reply = redis.measure(50, pipeline, seconds, WRITES)
            results.add(target + store, "theirs", reply["ops_per_s"], reply)
    finally:
        redis.close()


def replicated_run(results, folder, seconds):
    redis = Replicated(folder)
    try:
        redis.start()
        replicated.measure(results, "theirs", redis.connect, seconds, WRITES)
    finally:
        redis.close()


def floor_run(results, floor):
    loads = floor.measure()
    for target, at, key in (("T3", (3, 480, WRITES), "ops_per_s"), ("T4", (1, 1, 0), "p50_us")):
        results.add(target, "theirs", loads[at][key], loads[at])


def meshwork_run(results, mesh, seconds, wanted):
    one = mesh.loads(1, [(1, 0), (50, WRITES), (800, WRITES)], seconds) if wanted & {"T1", "T2", "T4"} else None
    picked = [("T4", one[1, 0], "p50_us"), ("T1", one[50, WRITES], "ops_per_s"), ("T2", one[800, WRITES], "ops_per_s")] if one else []
    if "T3" in wanted:
        picked.append(("T3", mesh.loads(3, [(480, WRITES)], seconds)[480, WRITES], "ops_per_s"))
    for target, reply, key in picked:
        results.add(target, "ours", reply[key], reply)
        if target + VALKEY in TARGETS:
            results.add(target + VALKEY, "ours", reply[key])
        if "remark" in reply:
            results.remark(f"NOTE: {target}: {reply['remark']}")


def other_reads_run(results, mesh, seconds):
    reads = mesh.other_reads(480, seconds)
    for target, namespace in (("T3 strict", "strict"), ("T3 misses", "empty")):
        for side, reply in (("ours", reads[namespace]), ("theirs", reads["default"])):
            results.add(target, side, reply["ops_per_s"], reply)


def embedded_run(results, mesh, seconds, targets):
    for target in targets:
        reply = mesh.embedded(EMBEDDED[target], seconds)
        results.add(target, "ours", reply["ops_per_s"], reply)
        if reply["errors"] or reply["hit_ratio"] < 0.999:
            results.remark(f"NOTE: {target}: {reply['errors']} errors, hit ratio {reply['hit_ratio']:.4f}")


def memory_run(results, mesh, stores, items):
    if mesh:
        reply = attempt(results, f"memory of {items:,} items, meshwork", lambda: mesh.item_bytes(items))
        if reply:
            for store in (REDIS, VALKEY):
                results.add("T6" + store, "ours", reply["rss"], reply)
    for store, redis in stores.items():
        def work():
            redis.start()
            try:
                return redis.item_bytes(items)
            finally:
                redis.close()

        reply = attempt(results, f"memory of {items:,} items, {redis.version}", work)
        if reply:
            results.add("T6" + store, "theirs", reply["rss"], reply)
            results.remark(f"NOTE: T6: the own count of {redis.version} (used_memory) says {reply['own_count']:.1f} B an item")


def proved(results, name, make):
    """A store that starts and speaks TLS; `None`: a remark says why there is none."""
    store = present(results, f"{name} rows", make)
    if store:
        attempt(results, f"{name} starts, TLS proved", lambda: (store.start(), store.close()))
    return store if hasattr(store, "tls") else None


def arguments():
    parser = argparse.ArgumentParser(prog="tests/bench/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3, help="repetitions of each side (default 3)")
    parser.add_argument("--seconds", type=int, default=5, help="length of each load (default 5)")
    parser.add_argument("--full", action="store_true", help="T6 with 10,000,000 items instead of 1,000,000")
    parser.add_argument("--sides", default="redis,valkey,floor,meshwork", help="which sides to measure, with commas")
    parser.add_argument("--json", action="store_true", help="print JSON, all samples included, instead of the table")
    parser.add_argument("--only", default=",".join(GROUPS[:-1]), help="targets to measure, with commas (default all but T13)")
    parser.add_argument("--against", metavar="BINARY", help="compare with another build of meshwork, and with nothing else")
    given = parser.parse_args()
    unknown = set(given.sides.split(",")) - {"redis", "valkey", "floor", "meshwork"}
    if given.runs < 1 or given.seconds < 1 or unknown:
        parser.error("--runs and --seconds are at least 1, --sides are redis, valkey, floor, meshwork")
    given.only = set(given.only.split(","))
    if given.only - set(GROUPS):
        parser.error(f"--only takes some of {', '.join(GROUPS)}")
    if given.against and given.only <= {"T5", "T6", "T13"}:
        parser.error("--against measures T1 to T4 and T7: name one of these in --only")
    return given


def is_among(target, groups):
    """T5R and "T5 GET …" belong to T5."""
    return target.split()[0].removesuffix("R") in groups


def two_builds(given):
    """Measures this build and another one in turns, the first of them changing run by run."""
    sides = {}
    for name, binary in (("this build", os.environ.get("MESHWORK_BIN") or build()), ("the other", given.against)):
        sides[name] = (Results(TARGETS), Meshwork(binary))
    facts = machine()
    busy(sides["this build"][0], facts)
    for index in range(given.runs):
        order = list(sides.items())
        for name, (results, mesh) in order if index % 2 == 0 else reversed(order):
            what = f"run {index + 1} of {given.runs}, {name}"
            attempt(results, what, lambda: meshwork_run(results, mesh, given.seconds, given.only))
            if "T7" in given.only:
                # Older builds have no `--keys-per-read`.
                attempt(results, f"{what}, embedded", lambda: embedded_run(results, mesh, given.seconds, ["T7"]))
    facts["load_after"] = os.getloadavg()[0]
    (ours, _), (theirs, _) = sides.values()
    rows = [row for row in compared(TARGETS, ours.samples, theirs.samples) if is_among(row["target"], given.only) and not row["target"].endswith(VALKEY)]
    remarks = [f"{name}: {remark}" for name, (results, _) in sides.items() for remark in results.remarks]
    if given.json:
        samples = {name: results.raw for name, (results, _) in sides.items()}
        print(json.dumps({"schema_version": 1, "machine": facts, "rows": rows, "remarks": remarks, "samples": samples}, indent=1))
    else:
        print(builds_table(rows) + "\n")
        print(f"{on_the_machine(facts)}, {given.runs} runs of {given.seconds} s, against {given.against}.")
        for remark in remarks:
            print(f"- {remark}")
    return 1 if ours.failed() or theirs.failed() else 0


def main():
    given = arguments()
    # An ordinary exception, so that every `finally` on the way out ends what it started.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if given.against:
        try:
            return two_builds(given)
        except (Missing, Failed) as error:
            print(f"FAILED: {error}", file=sys.stderr)
            return 1
    results, sides, wanted = Results(TARGETS, ABSOLUTE), set(given.sides.split(",")), given.only
    if not wanted & {"T1", "T2", "T5", "T6"}:
        sides -= {"redis", "valkey"}
    if not wanted & {"T3", "T4"}:
        sides -= {"floor"}
    items = 10_000_000 if given.full else 1_000_000
    (ROOT / "target/bench").mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=ROOT / "target/bench") as folder:
        redis = proved(results, "Redis", lambda: Redis(folder)) if "redis" in sides else None
        valkey = proved(results, "Valkey", lambda: Redis(f"{folder}/valkey", VALKEY_SERVER)) if "valkey" in sides else None
        stores = {store: server for store, server in ((REDIS, redis), (VALKEY, valkey)) if server}
        floor = present(results, "floor rows", lambda: Floor(folder)) if "floor" in sides else None
        mesh = None
        if "meshwork" in sides:
            mesh = present(results, "meshwork rows", lambda: Meshwork(os.environ.get("MESHWORK_BIN") or build()))
        facts = machine()
        facts["redis"] = ", ".join(f"{server.version}, {server.tls}" for server in stores.values()) or "Redis absent"
        busy(results, facts)
        if "T13" in wanted and mesh:
            attempt(results, "growth", lambda: growth.measure(results, mesh.binary, pathlib.Path(folder), given.runs, given.seconds, WRITES))
        for index in range(given.runs):
            work = []
            if "T5" in wanted:
                for store, server in stores.items() if mesh else ():
                    shapes, place = protocol.SHAPES if store == REDIS else protocol.BESIDE_VALKEY, pathlib.Path(folder) / f"{index}{store.strip()}"
                    measure = functools.partial(protocol.measure, results, mesh.binary, place, given.seconds, WRITES, server.program, shapes)
                    work.append((f"Redis protocol beside {server.version}", measure))
                if redis:
                    work.append(("Redis with replicas", lambda: replicated_run(results, folder, given.seconds)))
            if wanted & {"T1", "T2"}:
                work += [(server.version, functools.partial(redis_run, results, store, server, given.seconds)) for store, server in stores.items()]
            if mesh and wanted & {"T1", "T2", "T3", "T4"}:
                work.append(("meshwork", lambda: meshwork_run(results, mesh, given.seconds, wanted)))
            if floor:
                work.append(("floor", lambda: floor_run(results, floor)))
            if mesh and "T3" in wanted:
                work.append(("strict reads and misses", lambda: other_reads_run(results, mesh, given.seconds)))
            if mesh and "T7" in wanted:
                work.append(("embedded", lambda: embedded_run(results, mesh, given.seconds, EMBEDDED)))
            for name, measure in work if index % 2 == 0 else reversed(work):
                attempt(results, f"run {index + 1} of {given.runs}, {name}", measure)
        if "T6" in wanted:
            memory_run(results, mesh, stores, items)
        facts["load_after"] = os.getloadavg()[0]
    rows = [row for row in results.rows(items=f"{items:,}") if is_among(row["target"], wanted)]
    if given.json:
        print(json.dumps({"schema_version": 1, "machine": facts, "rows": rows, "remarks": results.remarks, "samples": results.raw}, indent=1))
    else:
        print(table(rows) + "\n")
        print(f"{on_the_machine(facts)}, {facts['redis']}, {given.runs} runs of {given.seconds} s, loopback (no NIC), "
              "client and servers on the same cores.")
        for remark in results.remarks:
            print(f"- {remark}")
    return 1 if results.failed() else 0


if __name__ == "__main__":
    sys.exit(main())

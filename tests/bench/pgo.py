"""Compares a profile-guided build with the plain build of the same commit, on three nodes with R = W = 2."""
import itertools
import json
import os
import statistics
import time
from contextlib import ExitStack

import cost
import line_client
from sides import KEY_BYTES, KEYS, ROOT, SETTLED, VALUE_BYTES, Failed, run

BUILD_SECONDS_MAX = 2 * 3600


def guided_build(plain: str) -> str:
    """The binary in MESHWORK_PGO_BIN, or a new one."""
    script = ["bash", str(ROOT / "src/cli/build-with-pgo")]
    guided = os.path.realpath(os.environ.get("MESHWORK_PGO_BIN") or run(script, BUILD_SECONDS_MAX).strip())
    if run([guided, "version"], 10) != run([plain, "version"], 10):
        raise Failed(f"{guided} and {plain} are from different commits: build both from one")
    return guided


def measure(plain: str, rounds: int, seconds: int) -> dict[str, dict[str, float]]:
    """For each build: the requests a second of the Rust client, and the µs of processor time for a Redis request."""
    builds = {"guided": guided_build(plain), "plain": plain}
    # The plain build is the client of both meshes.
    bench = [plain, "bench", "-o", "json", "--keys", str(KEYS), "--key-size", str(KEY_BYTES)]
    bench += ["--value-size", str(VALUE_BYTES)]
    load = ["--no-load", "--in-flight", "480", "--writes", str(cost.WRITE_PERCENT), "--seconds", str(seconds)]
    with ExitStack() as stack:
        servers = cost.Servers(stack)
        meshes = {name: servers.mesh(binary, 3, 1, 2) for name, binary in builds.items()}
        time.sleep(SETTLED)
        for mesh, command in itertools.product(meshes.values(), ("SET", "INCR", "HSET")):
            line_client.fill(mesh.port, mesh.commands[command])
        loads = itertools.product(line_client.REDIS, cost.REQUESTS)
        costs = [cost.costs(meshes, command, depth, rounds) for command, depth in loads]
        for mesh in meshes.values():
            run([*bench, "--load-only"], 120, env=mesh.environment)
        rates: dict[str, list[float]] = {name: [] for name in meshes}
        for name in [*meshes] * rounds:
            report = json.loads(run([*bench, *load], seconds + 60, env=meshes[name].environment))
            if report["errors"]:
                raise Failed(f"requests failed: {report['errors_by_kind']}")
            rates[name].append(report["ops_per_s"])
    return {
        name: {"rate": statistics.median(rates[name]), "us": statistics.geometric_mean(it[name]["us"] for it in costs)}
        for name in builds
    }

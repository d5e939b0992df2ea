"""The table of scenarios. In a running cluster, `scenarios.py NAME...` plays them, each in its own namespace."""
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import install
import move
import operate
import overlays
import unguarded
import upgrade
from mesh import Mesh


class Scenario(NamedTuple):
    machines: int
    play: Callable[[Mesh], None]


# The longest come first.
SCENARIOS = {
    "production": Scenario(3, overlays.production),
    "tour": Scenario(3, operate.tour),
    "upgrade": Scenario(3, upgrade.upgrade),
    "shrink": Scenario(3, unguarded.shrink),
    "rollout": Scenario(3, unguarded.rollout),
    "defaults": Scenario(1, install.defaults),
    "releases": Scenario(1, install.releases),
    "backup": Scenario(1, operate.backup),
    "move": Scenario(1, move.move),
    "rendered": Scenario(1, install.rendered),
    "slots": Scenario(1, install.slots),
    "plaintext": Scenario(1, install.plaintext),
    "development": Scenario(1, overlays.development),
}
# Scenarios mostly wait for probes and timers.
AT_ONCE = 2


def _diagnosis(mesh: Mesh) -> str:
    states = "custom-columns=POD:.metadata.name,PHASE:.status.phase,STATE:.status.containerStatuses[*].state"
    parts = [mesh.kubectl("get", "pods", "--output", states),
             mesh.kubectl("get", "events", "--field-selector=type=Warning")]
    logs = sorted((mesh.work / "log").glob(f"{mesh.namespace}.*"), key=lambda log: log.stat().st_mtime)
    parts += [f"--- {log.name}\n{log.read_text(errors='replace')[-1500:]}" for log in logs[-6:]]
    return "\n".join(parts)


def _play(name: str) -> None:
    mesh = Mesh(name)
    try:
        SCENARIOS[name].play(mesh)
        mesh.say("passed")
    except Exception:
        mesh.say(f"FAILED\n{traceback.format_exc()}")
        mesh.say(f"the state after the failure:\n{_diagnosis(mesh)}")
        raise
    finally:
        mesh.api.call("DELETE", mesh.path)


def main(names: list[str]) -> int:
    with ThreadPoolExecutor(AT_ONCE) as pool:
        plays = {name: pool.submit(_play, name) for name in names}
    failed = {name: play.exception() for name, play in plays.items() if play.exception()}
    for name, error in failed.items():
        print(f"kubernetes: {name} failed: {error!r:.300}")
    print(f"kubernetes: {len(names) - len(failed)} of {len(names)} scenarios passed ({', '.join(names)})")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

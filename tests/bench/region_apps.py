"""Runs sessions, a rate limiter and both leaderboard examples in two regions, 75 ms apart, through a cut.

    region_apps.py target/debug/meshwork LIBRARIES

LIBRARIES is a virtual environment with redis-py, and has the `node_modules` of region_app.mjs. It needs root. It fails
if a session in use ends, a logout is undone, or a total is not exact.
"""
import argparse
import collections
import contextlib
import http.client
import json
import pathlib
import shutil
import subprocess
import sys
import time
from typing import Any

from merge_rules import drain, linked_regions, run_test, wait_for_none
from sides import Failed, end
from wan import REDIS_PORT, Region, in_parallel, say

HERE = pathlib.Path(__file__).resolve().parent
APP_PORT = 3000
USERS = 6
IDLE_SECONDS = 10
# Longer than an idle session and the 76 s after which a replica drops an expired value.
CUT_SECONDS = 100


class Visitors:
    """Sends requests to the apps at all nodes, in turns."""

    def __init__(self, regions: list[Region]) -> None:
        self.regions, self.requests = regions, 0
        self.cookies: dict[str, str] = {}
        self.consumed: collections.Counter[str] = collections.Counter()

    def get(self, region: Region, path: str, user: str = "") -> Any:
        self.requests += 1
        link = http.client.HTTPConnection("127.0.0.1", APP_PORT + self.requests % 3, timeout=30)
        with region.network.entered(region.name), contextlib.closing(link):
            link.request("GET", path, headers={"cookie": self.cookies.get(user, "")})
            answer = link.getresponse()
            if answer.status != http.HTTPStatus.OK:
                raise Failed(f"{path} in {region.name}: {answer.read()!r}")
            if cookie := answer.getheader("set-cookie"):
                self.cookies[user] = cookie.split(";")[0]
            return json.load(answer)

    def browse(self, seconds: float, visits: list[tuple[Region, str, bool]], limit: str) -> None:
        """Each visit names whether its user is logged in. Both regions also consume points of `limit`."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            for region, user, is_logged_in in visits:
                if (self.get(region, "/user", user) == user) != is_logged_in:
                    raise Failed(f"the session {user} has {'ended' if is_logged_in else 'returned'} in {region.name}")
            for region in self.regions * 2:
                self.get(region, f"/consume/{limit}")
                self.consumed[limit] += 1
            time.sleep(seconds / 50)


def start_apps(stack: contextlib.ExitStack, regions: list[Region], script: pathlib.Path) -> None:
    for region in regions:
        for node in range(3):
            ports = [APP_PORT + node, REDIS_PORT + 10 * node, IDLE_SECONDS]
            command = [*region.inside(None), "node", str(script), *map(str, ports)]
            app = subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True)
            stack.callback(end, app)
            if not (app.stdout and app.stdout.readline()):
                raise Failed("the app did not start")


def play(region: Region, libraries: pathlib.Path) -> None:
    examples = [
        [pathlib.Path(region.binary).parent / "examples/leaderboard"],
        [libraries / "bin/python", HERE.parents[1] / "examples/python/leaderboard.py"],
    ]
    environment = region.environment() | {"MESHWORK_REDIS": f"redis://127.0.0.1:{REDIS_PORT}"}
    for example in examples:
        subprocess.run([*region.inside(None), *example], env=environment, timeout=60, check=True)


def scenario(eu: Region, us: Region, libraries: pathlib.Path) -> None:
    visitors = Visitors([eu, us])
    staying, leaving = ([f"{kind}-{number}" for number in range(USERS)] for kind in ("stays", "leaves"))
    for user in staying + leaving:
        visitors.get(eu, f"/login/{user}", user)
    drain([eu, us])
    visitors.browse(5, [(region, user, True) for region in (eu, us) for user in staying + leaving], "old")
    eu.network.cut("eu", "us")
    say("cut: the users move from eu to us, and half of them log out in eu")
    visitors.browse(3, [(eu, user, True) for user in 4 * staying], "new")
    for user in leaving:
        visitors.get(eu, "/logout", user)
    in_us = [(us, user, True) for user in staying]
    work = [
        lambda: visitors.browse(CUT_SECONDS, in_us + [(us, user, True) for user in leaving], "old"),
        lambda: play(eu, libraries),
        lambda: play(us, libraries),
    ]
    in_parallel(lambda part: part(), work)
    eu.network.heal("eu", "us")
    say("healed")

    def has_caught_up() -> bool:
        for user in leaving:
            visitors.get(us, "/user", user)
        visitors.browse(0.5, in_us, "new")
        return all(visitors.get(eu, "/user", user) and not visitors.get(us, "/user", other) for user, other in pairs)

    pairs = list(zip(staying, leaving, strict=True))
    eu.wait("the renewals and the logouts to cross", has_caught_up, 60)
    visits = [(region, user, user in staying) for region in (eu, us) for user in staying + leaving]
    visitors.browse(IDLE_SECONDS + 2, visits, "new")
    scores = {("board", "Ada"): 40, ("board", "Eve"): 120, ("board:monday", "bob"): 40, ("board:tuesday", "eve"): 60}

    def differences() -> list[str]:
        wrong = []
        for region in (eu, us):
            with contextlib.closing(region.connect()) as client:
                found: dict[Any, int] = {member: int(client.call("ZSCORE", *member)) for member in scores}
            found |= {limit: visitors.get(region, f"/consumed/{limit}") for limit in visitors.consumed}
            if found != {**scores, **visitors.consumed}:
                wrong.append(f"{region.name} has {found}, and should have {scores} and {visitors.consumed}")
        return wrong

    wait_for_none(eu, differences)
    say(f"{visitors.requests} requests: no session ended or returned, and {visitors.consumed.total()} points count")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("libraries", type=pathlib.Path)
    arguments = parser.parse_args()
    libraries = arguments.libraries.resolve()

    def test(folder: pathlib.Path) -> None:
        with linked_regions(arguments.binary.resolve(), folder) as (eu, us), contextlib.ExitStack() as stack:
            start_apps(stack, [eu, us], pathlib.Path(shutil.copy(HERE / "region_app.mjs", libraries)))
            scenario(eu, us, libraries)

    return run_test("region-apps", test)


if __name__ == "__main__":
    sys.exit(main())

"""Checks that cluster clients reach each key's deciding owner in one hop, also after a join, a crash and a leave.

    python3 -B tests/clients/one_hop.py BINARY LIBRARIES

LIBRARIES is a Python environment with redis-py, and has ioredis and node-redis in node_modules. Each client keeps its
process through all events. A round of increments has one hop if no node forwards or redirects a command.
"""

import argparse
import os
import pathlib
import re
import select
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "bench"))
from processes import Mesh
from redis_mesh import enter_own_network
from sides import Failed, end, run

FIRST_PORT = 7000
# Increments of a round, each on its own key.
KEYS = 200
# Seconds in which a client must find the owners.
LIMIT = 60

REDIS_PY = """
import sys, redis
cluster = redis.RedisCluster(host="127.0.0.1", port=int(sys.argv[1]))
for line in sys.stdin:
    try:
        for number in range(int(line)):
            cluster.incr(f"redis-py:{number}")
        print("ok", flush=True)
    except redis.RedisError as error:
        print(repr(error), flush=True)
"""
NODE = """
const [, port, name] = process.argv;
(async () => {
  const cluster = name === "ioredis"
    ? new (require("ioredis").Cluster)([{ host: "127.0.0.1", port }])
    : require("redis").createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }] });
  cluster.on("error", () => {});
  if (name !== "ioredis") await cluster.connect();
  for await (const line of require("readline").createInterface({ input: process.stdin })) {
    try {
      for (let number = 0; number < Number(line); number++) await cluster.incr(`${name}:${number}`);
      console.log("ok");
    } catch (error) {
      console.log(JSON.stringify(String(error)));
    }
  }
})();
"""


class Nodes(Mesh):
    def more_settings(self, number: int) -> str:
        return f'[resp]\nlisten = "127.0.0.1:{FIRST_PORT + number}"\nstop_delay = "0s"\n'

    def detours(self) -> int:
        """Counts the commands that the running nodes have forwarded or redirected."""
        count = 0
        for number in self.running():
            errors = run(["redis-cli", "-p", str(FIRST_PORT + number), "INFO", "errorstats"], 30)
            count += sum(map(int, re.findall(r"errorstat_MOVED:count=(\d+)", errors)))
            count += self.status(number)["stats"]["forwarded"]
        return count


def run_round(client: subprocess.Popen[str]) -> str:
    assert client.stdin and client.stdout
    print(KEYS, file=client.stdin, flush=True)
    if not select.select([client.stdout], [], [], LIMIT)[0]:
        raise Failed(f"a round took over {LIMIT} s")
    return client.stdout.readline().strip()


def wait_for_one_hop(mesh: Nodes, clients: dict[str, subprocess.Popen[str]], event: str) -> None:
    for name, client in clients.items():
        begun, rounds = time.monotonic(), []
        while not rounds or rounds[-1] != ("ok", 0):
            if time.monotonic() - begun > LIMIT:
                raise Failed(f"{event}: {name} had these results and detours: {rounds[-5:]}")
            before, result = mesh.detours(), run_round(client)
            # Nodes publish their counters twice a second.
            time.sleep(1.2)
            rounds.append((result, mesh.detours() - before))
        print(f"{event}: {name} has one hop in round {len(rounds)}; detours {[it[1] for it in rounds]}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("libraries", type=pathlib.Path)
    parser.add_argument("--placement", default="slots", help="with hash the check must fail")
    arguments = parser.parse_args()
    enter_own_network()
    libraries, port = arguments.libraries.resolve(), str(FIRST_PORT)
    os.environ.update(MESHWORK_CLUSTER__PLACEMENT=arguments.placement, NODE_PATH=str(libraries / "node_modules"))
    if arguments.placement != "slots":
        os.environ["MESHWORK_RESP__CLUSTER_MODE"] = "redirect"
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        mesh = stack.enter_context(closing(Nodes(arguments.binary.resolve(), f"{folder}/mesh", 4, "128MiB"))).start()
        run([mesh.binary, "cert", "admin", "ops", "--dir", str(mesh.pki)], 30)
        admin = ["--seeds", mesh.seeds()[0], "--ca", f"{mesh.pki}/ca.pem"]
        admin += ["--cert", f"{mesh.pki}/ops.pem", "--key", f"{mesh.pki}/ops.key"]
        commands = {"redis-py": [str(libraries / "bin/python"), "-c", REDIS_PY, port]}
        commands |= {name: ["node", "-e", NODE, port, name] for name in ("ioredis", "node-redis")}
        clients = {}
        for name, command in commands.items():
            pipe = subprocess.PIPE
            clients[name] = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, start_new_session=True)
            stack.callback(end, clients[name])
        wait_for_one_hop(mesh, clients, "start")
        mesh.launch(mesh.add())
        mesh.settle()
        wait_for_one_hop(mesh, clients, "join")
        run([mesh.binary, "node", "leave", "node-2", "--wait", *admin], 120)
        wait_for_one_hop(mesh, clients, "leave")
        mesh.kill(2)
        mesh.kill(1)
        mesh.wait("the others to see the crash", lambda: mesh.sees_down(1))
        wait_for_one_hop(mesh, clients, "crash")


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(str(failure))

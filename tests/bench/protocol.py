"""T5: `redis-benchmark` with the same flags against `redis-server` and a node of meshwork.

Both listen on loopback for plain connections and TLS 1.3 with the same cipher, and ask for a password. redis-server has one thread; a node
has one for each shard, and one more that speaks the protocol. HSET writes hashes of one field, as sessions do. The node is alone and has one
shard; some loads are measured with two shards, too, and with two more nodes beside it, where a quorum of two decides.
"""
import functools
import json
import ssl
import subprocess
import time

import replicated
from processes import Mesh
from sides import CIPHER, KEYS, SETTLED, VALUE_BYTES, Failed, Redis, end, free_ports, run

CONNECTIONS = 50
VALUE = "x" * VALUE_BYTES
# Writes come first, so that reads find something. What is run instead of `-t`, where redis-benchmark's own test writes one ever larger value.
COMMANDS = {"set": ["-t", "set"], "get": ["-t", "get"], "incr": ["-t", "incr"], "hset": ["HSET", "user:__rand_int__", "name", VALUE]}
LOADS = [(command, way, pipeline) for way in ("plain", "TLS") for pipeline in (1, 16) for command in COMMANDS]
SOME = [(command, "plain", pipeline) for pipeline in (1, 16) for command in ("set", "get")]
# Name: nodes, shards of each, and what is measured.
SHAPES = {"": (1, 1, LOADS), ", 2 shards": (1, 2, SOME), ", 3 nodes with R=W=2": (3, 1, SOME)}
BESIDE_VALKEY = {", 2 shards, Valkey": (1, 2, SOME)}


def name(shape, command, way, pipeline):
    return f"T5 {command.upper()} -P {pipeline} {way}{shape}"


# As the other targets: what, unit, first bar, goal, whether less is better.
TARGETS = {
    name(shape, *load): (f"redis-benchmark vs {store}", "ops/s", 1.0, 1.5, False)
    for store, shapes in (("Redis", SHAPES), ("Valkey", BESIDE_VALKEY))
    for shape, (_, _, loads) in shapes.items()
    for load in loads
}
TARGETS["T5R"] = ("Redis client, 3 nodes with R=W=2, vs Redis with 2 replicas, WAIT 1 after writes", "ops/s", 0.8, 1.5, False)


class Node(Mesh):
    """Nodes, the first of which takes Redis clients."""

    def __init__(self, binary, folder, port, nodes, shards):
        super().__init__(binary, folder, nodes, hosts=["127.0.0.1"], shards=shards)
        made = json.loads(run([self.binary, "token", "create", "bench", "--rights", "data", "-o", "json"], 30))
        self.port, self.password = port, made["token"]
        (self.folder / "tokens").write_text(made["line"] + "\n")

    def more_settings(self, number):
        if number > 0:
            return ""
        return f'[resp]\nlisten = "127.0.0.1:{self.port}"\ntokens = "{self.folder}/tokens"\n'


class Server(Redis):
    """redis-server on two ports."""

    def start_open(self, ports, password):
        at = self.folder
        # fmt: off
        command = [
            self.program, "--port", str(ports[0]), "--tls-port", str(ports[1]), "--bind", "127.0.0.1", "--dir", str(at),
            "--tls-cert-file", f"{at}/node.crt", "--tls-key-file", f"{at}/node.key", "--tls-ca-cert-file", f"{at}/ca.crt",
            "--tls-auth-clients", "no", "--requirepass", password, "--save", "", "--appendonly", "no", "--loglevel", "warning",
        ]
        # fmt: on
        with open(at / "server.log", "w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)


def load(port, password, authority, load, requests):
    """Operations a second."""
    command, way, pipeline = load
    words = ["redis-benchmark", "-h", "127.0.0.1", "-p", port, "-a", password, "--csv", "-c", CONNECTIONS, "-P", pipeline]
    words += ["-n", requests, "-d", VALUE_BYTES, "-r", KEYS]
    if way == "TLS":
        words += ["--tls", "--cacert", authority, "--tls-ciphersuites", CIPHER]
    lines = [line for line in run([*map(str, words), *COMMANDS[command]], 180).splitlines() if line.startswith('"')]
    if len(lines) != 2:
        raise Failed(f"redis-benchmark printed {lines}")
    # The command comes first, and may have commas of its own.
    header, row = (line.strip('"').split('","') for line in lines)
    return float(row[header.index("rps")])


def answers(port, password):
    command = ["redis-cli", "-h", "127.0.0.1", "-p", str(port), "--no-auth-warning", "-a", password, "PING"]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=20, check=False).stdout.strip() == "PONG"


def measure(results, binary, folder, seconds, writes, program, shapes):
    """All loads, one side after the other for each, and this side of T5R."""
    folder = folder / "protocol"
    redis, password = Server(folder, program), "bench"
    open_port, sealed_port = free_ports(2)
    try:
        redis.start_open((open_port, sealed_port), password)
        theirs = ({"plain": open_port, "TLS": sealed_port}, password, f"{redis.folder}/ca.crt")
        for number, (shape, (nodes, shards, loads)) in enumerate(shapes.items()):
            [port] = free_ports(1)
            node = Node(binary, folder / f"mesh-{number}", port, nodes, shards)
            try:
                node.start()
                ours = ({"plain": port, "TLS": port}, node.password, f"{node.pki}/ca.pem")
                compare(results, shape, loads, {"ours": ours, "theirs": theirs}, seconds)
                if nodes > 1:
                    context = ssl.create_default_context(cafile=f"{node.pki}/ca.pem")
                    connect = functools.partial(replicated.sealed, port, context, node.password)
                    replicated.measure(results, "ours", connect, seconds, writes)
            finally:
                node.close()
    finally:
        if redis.process is not None:
            end(redis.process)


def compare(results, shape, loads, sides, seconds):
    begun = time.monotonic()
    while not all(answers(ports["plain"], password) for ports, password, _ in sides.values()):
        if time.monotonic() > begun + 15:
            raise Failed("a server does not answer PING")
        time.sleep(0.1)
    time.sleep(SETTLED)
    for one in loads:
        for side, (ports, password, authority) in sides.items():
            port = ports[one[1]]
            guess = load(port, password, authority, one, 5_000 * one[2])
            results.add(name(shape, *one), side, load(port, password, authority, one, max(10_000, int(guess * seconds))))

"""A mesh of processes with a Redis port at each node. Its ports are fixed, so it needs a network of its own."""

import os
import subprocess
import sys

from processes import Mesh
from sides import run

FIRST_REDIS_PORT = 7000


class RedisMesh(Mesh):
    """A mesh with a Redis port at each node. Each node has its own address, so its shards find free ports."""

    def __init__(self, binary: str, folder: str, nodes: int, memory: str, shards: int = 1) -> None:
        super().__init__(binary, folder, nodes, memory, [self.host(number) for number in range(nodes)], shards)

    def host(self, number: int) -> str:
        return f"127.0.0.{10 + number}"

    def more_settings(self, number: int) -> str:
        return f'[resp]\nlisten = "127.0.0.1:{FIRST_REDIS_PORT + number}"\n'

    def as_admin(self, *words: str) -> list[str]:
        files = {"CA": "ca.pem", "CERT": "root.pem", "KEY": "root.key"}
        access = [f"MESHWORK_{name}={self.pki / file}" for name, file in files.items()]
        return ["env", f"MESHWORK_SEEDS={','.join(self.seeds())}", *access, self.binary, *words]

    def admin(self, *words: str) -> None:
        run(self.as_admin(*words), 60)

    def start_with_admin(self) -> None:
        run([self.binary, "cert", "admin", "root", "--dir", str(self.pki)], 30)
        self.start()


def enter_own_network() -> None:
    """Starts this program again in a new network namespace, unless it is there."""
    if not os.environ.get("IN_OWN_NETWORK"):
        os.execvp("unshare", ["unshare", "--net", "env", "IN_OWN_NETWORK=1", sys.executable, "-B", "-u", *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

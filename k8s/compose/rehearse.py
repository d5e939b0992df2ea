#!/usr/bin/env python3
"""Runs the services of compose.yaml as processes, each with its own network, host name, files and user.

Usage: rehearse.py MESHWORK COMPOSE.json   (the output of `docker compose config --format json`)

The mesh starts, serves the command line, Redis and HTTPS, and keeps its data over `down` and `up`.
Not rehearsed: the images, published ports and memory limits. Needs root and iproute2.
"""
import json
import os
import pathlib
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
from typing import Any

from containers import CONTAINER, PATH, READY_WITHIN, isolate, prepare, wait_for

HERE = pathlib.Path(__file__).resolve().parent
# The user of the image.
USER = 65532


class Project:
    """The containers and volumes of one Compose project."""

    def __init__(self, meshwork: str, services: dict[str, Any], folder: pathlib.Path) -> None:
        self.services, self.folder = services, folder
        self.containers = 0
        self.nodes: dict[str, subprocess.Popen[str]] = {}
        self.addresses: dict[str, str] = {}
        shutil.copy(meshwork, folder / "meshwork")
        (folder / "hosts").touch()

    def launch(self, name: str, arguments: list[str], **streams: Any) -> subprocess.Popen[str]:
        """Starts a new container. It gets a new address, as it may with Docker."""
        service = self.services[name]
        self.containers += 1
        root, address = self.folder / f"container-{self.containers}", f"10.77.1.{self.containers}"
        for path in ("etc", "tmp"):
            (root / path).mkdir(parents=True)
        (root / "etc/nsswitch.conf").write_text("hosts: files\n")
        mounts: list[Any] = [self.folder / "hosts", "/etc/hosts"]
        system = ["/lib", "/lib64", "/dev", "/proc"]
        if name == "setup":
            system += ["/bin", "/usr/bin"]
            mounts += [HERE / "setup", "/setup"]
        for path in filter(os.path.exists, system):
            mounts += [path, path]
        mounts += [self.folder / "meshwork", "/usr/local/bin/meshwork"]
        for volume in service["volumes"]:
            (self.folder / volume["source"]).mkdir(exist_ok=True)
            mounts += [self.folder / volume["source"], volume["target"]]
        if "hostname" in service:
            self.addresses[name] = address
            (self.folder / "hosts").write_text("".join(f"{ip} {host}\n" for host, ip in self.addresses.items()))
        user, program = (0, ["bash", "/setup"]) if name == "setup" else (USER, ["meshwork"])
        command = ["unshare", "--net", "--uts", "--mount", "sh", "-c", CONTAINER, "sh", root]
        command += [service.get("hostname", name), address, user, *mounts, "--", *program, *arguments]
        environment = {"PATH": PATH, **service.get("environment", {})}
        if "MESHWORK_MEMORY__LIMIT" in environment:
            # A share of the container's limit would be one of this machine's memory.
            environment["MESHWORK_MEMORY__LIMIT"] = "96MiB"
        return subprocess.Popen([str(word) for word in command], env=environment, text=True, **streams)

    def run(self, name: str, *arguments: str) -> str:
        process = self.launch(name, list(arguments), stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        output, error = process.communicate(timeout=READY_WITHIN)
        if process.returncode:
            raise SystemExit(f"k8s: compose rehearsal: {name} {arguments}: exit {process.returncode}\n{output}{error}")
        return output

    def health(self, name: str) -> str:
        """Runs the health check of the image. Returns what it says if it fails."""
        inside = ["nsenter", "--target", str(self.nodes[name].pid), "--all", "--root", "--wd"]
        environment = {"PATH": PATH, **self.services[name]["environment"]}
        command = [*inside, "meshwork", "check", "--local"]
        asked = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        return f"{name} is unhealthy: {asked.stdout}{asked.stderr}" if asked.returncode else ""

    def up(self) -> None:
        self.run("setup")
        with open(self.folder / "nodes.log", "a", encoding="utf-8") as log:
            # The last seed starts first, before the names of the others resolve.
            for name in ("mesh-2", "mesh-1", "mesh-0"):
                self.nodes[name] = self.launch(name, self.services[name]["command"], stdout=log, stderr=log)
        for name in self.nodes:
            wait_for(lambda node=name: self.health(node), READY_WITHIN)

    def down(self) -> None:
        for process in self.nodes.values():
            process.terminate()
        codes = [process.wait(50) for process in self.nodes.values()]
        assert codes == [0, 0, 0], codes
        self.addresses.clear()

    def lose_volume(self, name: str, volume: str) -> None:
        """Kills a node, and starts it with an empty volume. It is healthy once self-healing has given it its place."""
        self.nodes[name].kill()
        self.nodes[name].wait()
        shutil.rmtree(self.folder / volume)
        self.run("setup")
        with open(self.folder / "nodes.log", "a", encoding="utf-8") as log:
            self.nodes[name] = self.launch(name, self.services[name]["command"], stdout=log, stderr=log)
        wait_for(lambda: self.health(name), 2 * READY_WITHIN)

    def first_line(self, name: str, port: int, request: str, ca: str) -> str:
        """Asks a node over TLS, as a client of its published port does."""
        tls = ssl.create_default_context(cadata=ca)
        with (
            socket.create_connection((self.addresses[name], port), timeout=30) as plain,
            tls.wrap_socket(plain, server_hostname="localhost") as stream,
        ):
            stream.sendall(request.encode())
            return stream.makefile().readline().strip()


def life(project: Project) -> None:
    project.up()
    ca, password, token = (
        (project.folder / "client" / name).read_text().strip() for name in ("ca.pem", "redis-password", "console-token")
    )
    project.run("cli", "namespace", "create", "kept", "--ack", "fsync")
    project.run("cli", "check", "rollout", "--wait", "2m")
    project.run("cli", "set", "--namespace", "kept", "greeting", "hello", "--deadline", "30s")
    project.run("cli", "set", "first", "database", "--deadline", "30s")
    project.down()

    project.up()
    assert project.run("cli", "get", "first", "--deadline", "30s") == "database"
    assert project.run("cli", "get", "--namespace", "kept", "greeting", "--deadline", "30s") == "hello"
    status = f"GET /v1/status HTTP/1.1\r\nHost: localhost:7481\r\nAuthorization: Bearer {token}\r\n\r\n"
    for port, request, expected in (
        (6379, f"AUTH {password}\r\n", "+OK"),
        (6379, "GET greeting\r\n", "-NOAUTH"),
        (7480, status, "HTTP/1.1 200"),
    ):
        answer = project.first_line("mesh-1", port, request, ca)
        assert answer.startswith(expected), f"{answer} instead of {expected}"

    project.run("cli", "check", "rollout", "--wait", "2m")
    project.lose_volume("mesh-2", "data-2")
    project.run("cli", "check", "rollout", "--wait", "2m")
    members = json.loads(project.run("cli", "status", "--output", "json"))["members"]
    assert sorted(it["name"] for it in members if it["partitions"]) == sorted(project.nodes), members
    assert project.run("cli", "get", "first", "--deadline", "30s") == "database"
    project.down()
    print("k8s: compose rehearsal: three nodes serve, and keep their data over a restart and a lost volume")


def main(arguments: list[str]) -> None:
    if len(arguments) == 2:
        print(f"SKIPPED: compose: {isolate(['--inside', *arguments])}")
        return
    if len(arguments) != 3 or arguments[0] != "--inside":
        sys.exit(__doc__)
    prepare()
    subprocess.run(["ip", "address", "add", "10.77.0.1/16", "dev", "pods"], check=True)
    services = json.loads(pathlib.Path(arguments[2]).read_text())["services"]
    with tempfile.TemporaryDirectory() as folder:
        try:
            life(Project(arguments[1], services, pathlib.Path(folder)))
        except BaseException:
            for log in pathlib.Path(folder).glob("*.log"):
                print(log.read_text()[-6000:], file=sys.stderr)
            raise


if __name__ == "__main__":
    main(sys.argv[1:])

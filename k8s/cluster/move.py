"""Moves a running Redis into a release with `k8s/admin import --follow`."""
import contextlib
import os
import shlex
import signal
import subprocess
from collections.abc import Iterator

from api import HOST, wait_for
from clients import Redis
from mesh import Mesh, expect, must_fail
from programs import K8S
from terminal import converse


@contextlib.contextmanager
def _running(*command: object, **variables: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program in a process group of its own."""
    with subprocess.Popen([str(word) for word in command], env=os.environ | variables, start_new_session=True,
                          stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


def _admin_pods(mesh: Mesh) -> list[str]:
    return list(mesh.objects("pods", "meshwork-client=true"))


def move(mesh: Mesh) -> None:
    """Ctrl-C reaches `import --follow`, which switches a busy Redis. An interrupted `k8s/admin` leaves no pod."""
    mesh.deploy("install", {"replicas": 1})
    source, target = Redis(HOST, None, "old-password"), Redis.of(mesh)
    mesh.kubectl("create", "secret", "generic", "old", "--from-literal=auth=old-password")
    follow = ["import", f"redis://{HOST}", "--follow", "--pause", "10m", "--deadline", "30s"]
    with must_fail("needs a terminal"):
        mesh.script("admin", *follow)

    with _running("redis-server", "--bind", HOST, "--requirepass", source.password, "--save", "", "--dir", mesh.folder):
        source.call("SET", "early", "copied")
        with _running("redis-cli", "-h", HOST, "-r", 60_000, "-i", 0.01, "INCR", "busy", REDISCLI_AUTH="old-password"):
            line = ["env", f"NAMESPACE={mesh.namespace}", "SOURCE_PASSWORD=old/auth", str(K8S / "admin"), *follow]
            converse(shlex.join(line), [("changed keys copied", "\x03"), ("paused the writes", "")])
        increments = int(source.call("GET", "busy"))
        expect(target.call("MGET", "early", "busy"), ["copied", str(increments)], "the keys after the switch")
    wait_for(lambda: _admin_pods(mesh), 60)
    mesh.say(f"all {increments} increments arrived")

    for interruption in (signal.SIGINT, signal.SIGHUP):
        # Under nohup the script would inherit an ignored SIGHUP.
        with _running("env", "--default-signal", K8S / "admin", "watch", NAMESPACE=mesh.namespace) as admin:
            wait_for(lambda: "Running" not in mesh.kubectl("get", "pods", "--selector=meshwork-client=true"), 120)
            os.killpg(admin.pid, interruption)
            admin.wait(120)
        expect(_admin_pods(mesh), [], f"pods of k8s/admin after {interruption.name}")

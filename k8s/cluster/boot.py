"""The first process in the namespaces of a cluster: `boot.py WORK MACHINES COMMAND...`.

It starts the cluster, and runs the command. When it ends, the kernel ends all other processes.
"""
import os
import pathlib
import signal
import subprocess
import sys
import threading
import time
import traceback

import control_plane
import network
from kubelet import Kubelet
from programs import run


def abort(failed: threading.ExceptHookArgs) -> None:
    """A broken kubelet must not look like a slow pod."""
    traceback.print_exception(failed.exc_value)
    os._exit(1)


def main(work: pathlib.Path, machines: int, command: list[str]) -> int:
    began = time.monotonic()
    threading.excepthook = abort
    # Ctrl-C is for the command.
    signal.signal(signal.SIGINT, lambda *_: None)
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    os.mkdir("/run/bin")
    os.symlink(work / "images/latest", "/run/bin/meshwork")
    # No program may use the caller's proxy, cluster, mesh or configuration.
    for name in list(os.environ):
        if name.lower().endswith("_proxy") or name.startswith(("HELM_", "KUBE", "MESHWORK_", "XDG_")):
            del os.environ[name]
    os.environ.update(CLUSTER=str(work), HOME=str(work), KUBECONFIG=str(work / "kubeconfig"),
                      PATH=f"/run/bin:{os.environ['PATH']}")
    network.create()
    api = control_plane.start(work)
    network.Services(api)
    Kubelet(api, work, machines)
    print(f"kubernetes: a cluster of {machines} is up after {time.monotonic() - began:.0f} s", file=sys.stderr)
    try:
        return subprocess.call(command)
    except OSError as error:
        sys.exit(f"kubernetes: cannot run the command: {error}")


if __name__ == "__main__":
    if os.getpid() != 1:
        sys.exit("This program changes the network and the mounts. Start it with k8s/cluster/run.")
    sys.exit(main(pathlib.Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]))

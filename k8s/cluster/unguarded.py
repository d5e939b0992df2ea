"""Scenarios that change a release with plain kubectl and Helm, without the scripts of k8s/."""
import signal

from api import wait_for
from clients import TWO_DATABASES, Load, Redis
from mesh import Mesh, expect


def _expect_members(mesh: Mesh, count: int) -> None:
    names = [f"{mesh.name}-{index}" for index in range(count)]
    wait_for(lambda: expect(sorted(it["name"] for it in mesh.members()), names, "the members"))


def shrink(mesh: Mesh) -> None:
    """Under load, `helm rollback` and `kubectl scale` remove several pods at once. A pod returns with its disk."""
    mesh.deploy("install", TWO_DATABASES)
    expect(len({pod["spec"]["nodeName"] for pod in mesh.pods().values()}), 3, "the machines of the pods")
    load = Load(mesh, Redis.of(mesh))
    with load.during("5 pods"):
        mesh.deploy("upgrade", TWO_DATABASES | {"replicas": 5})
        _expect_members(mesh, 5)
    with load.during("helm rollback to 3 pods"):
        mesh.helm("rollback")
        mesh.wait_ready()
        _expect_members(mesh, 3)
    with load.during("kubectl scale to 1 pod"):
        mesh.set_replicas(1)
        _expect_members(mesh, 1)
    with load.during("kubectl scale to 3 pods"):
        mesh.set_replicas(3)
        _expect_members(mesh, 3)


def rollout(mesh: Mesh) -> None:
    """Under load, a rollout waits while the first pod is down. An uninstall then waits for nothing."""
    mesh.deploy("install", TWO_DATABASES)
    load, before = Load(mesh, Redis.of(mesh)), mesh.pods()
    with load.during("rollout while a pod is down", crash=True):
        mesh.signal(before["meshwork-0"], signal.SIGSTOP)
        mesh.kubectl("rollout", "restart", "statefulset/meshwork")
        # The node reports every 5 s. Without the wait it would have ended before its third report.
        wait_for(lambda: mesh.kubectl("logs", "meshwork-2").count("not safe to stop yet") < 3 and "it does not wait")
        expect(mesh.pod_ids(), {pod["metadata"]["uid"] for pod in before.values()}, "the pods while one is down")
        mesh.signal(before["meshwork-0"], signal.SIGCONT)
        mesh.wait_ready()
    mesh.uninstall()

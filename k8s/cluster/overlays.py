"""Scenarios for the kustomize overlays, with the faults that k8s/README.md describes."""
import json
import os
import re
import signal

import operators
from api import Object, wait_for
from clients import Load, Redis
from mesh import KEYS, Mesh, expect, must_fail
from programs import K8S

COMPONENTS = ("components/redis", "components/cert-manager", "components/guarded-rollout", "monitoring")
# The table for `default` keeps database 0 in memory.
NAMESPACES = "".join(f"\n[[namespace]]\n{it}\n"
                     for it in ('name = "db1"\nack = "fsync"', 'name = "native"', 'name = "default"'))


def _apply(mesh: Mesh, replicas: int, memory_mib: int) -> None:
    """Writes and applies a user's overlay of `production`, with all components."""
    config = (K8S / "base/meshwork.toml").read_text() + NAMESPACES
    for name, value in (("bootstrap_expect", replicas), ("limit", f'"{memory_mib}MiB"')):
        config, count = re.subn(rf"^{name} = .*", f"{name} = {value}", config, flags=re.MULTILINE)
        expect(count, 1, f"lines with {name} in meshwork.toml")
    (mesh.folder / "meshwork.toml").write_text(config)
    k8s = os.path.relpath(K8S, mesh.folder)
    (mesh.folder / "kustomization.yaml").write_text(json.dumps({
        "namespace": mesh.namespace,
        "resources": [f"{k8s}/overlays/production"],
        "components": [f"{k8s}/{name}" for name in COMPONENTS],
        "replicas": [{"name": "meshwork", "count": replicas}],
        "configMapGenerator": [{"name": "meshwork-config", "behavior": "merge", "files": ["meshwork.toml"]}],
    }))
    mesh.kubectl("apply", "--kustomize", ".")


def _crash(mesh: Mesh, pods: list[Object]) -> None:
    for pod in pods:
        mesh.signal(pod, signal.SIGKILL)
    for pod in pods:
        mesh.api.call("DELETE", f"{mesh.path}/pods/{pod['metadata']['name']}")


def _rollout_waits(mesh: Mesh) -> None:
    before, frozen = mesh.pod_ids(), mesh.pods()["meshwork-0"]
    mesh.signal(frozen, signal.SIGSTOP)
    with must_fail("The rollout has stopped"):
        mesh.script("rollout", "5s")
    expect(mesh.pod_ids(), before, "the pods after k8s/rollout while one was down")
    mesh.signal(frozen, signal.SIGCONT)


def _lose_a_zone(mesh: Mesh) -> None:
    def unsettled() -> object:
        plan = json.loads(mesh.admin("plan", "show", "--output", "json"))
        return (plan["staged"] or len(plan["active"]) > 1) and f"the layout still changes: {plan}"

    wait_for(unsettled)
    pods = mesh.pods().values()
    machines = [pod["spec"]["nodeName"] for pod in pods]
    lost = [pod for pod in pods if pod["spec"]["nodeName"] == max(machines, key=machines.count)]
    expect(len(lost), 2, "the pods in the fullest zone")
    # A cordon would disturb other scenarios. Without this Secret the new pods wait, and the others keep their files.
    mesh.kubectl("delete", "secret", "meshwork-tokens")
    _crash(mesh, lost)
    mesh.expect_keys("native")
    reads = f"bench --namespace native --keys {KEYS} --no-load --writes 0 --seconds 3 --rate 300 --output json"
    result = json.loads(mesh.admin(*reads.split()))
    expect(result["hits"] == result["ops"] > 0, True, f"all reads hit without a zone ({result})")
    expect(sum(pod["status"]["phase"] == "Running" for pod in mesh.pods().values()), 3, "the running pods")
    mesh.create_secret("meshwork-tokens", "tokens")
    mesh.wait_ready()


def _lose_a_disk(mesh: Mesh) -> None:
    claim = f"{mesh.path}/persistentvolumeclaims/data-meshwork-1"
    disk = mesh.api.call("DELETE", claim)["spec"]["volumeName"]
    _crash(mesh, [mesh.pods()["meshwork-1"]])
    mesh.wait_ready()
    expect(mesh.api.call("GET", claim)["spec"]["volumeName"] != disk, True, "the pod has a new disk")


def production(mesh: Mesh) -> None:
    """The overlay with all components, under load: scaling, a guarded rollout, a lost zone and a lost disk."""
    operators.define_kinds(mesh)
    password = mesh.create_password()
    _apply(mesh, replicas=1, memory_mib=96)
    load = Load(mesh, Redis(mesh.redis_host, operators.issue_certificates(mesh), password, "meshwork-redis"))
    mesh.wait_ready()
    mesh.load_keys("native")
    with load.during("1 to 3 pods"):
        mesh.scale(3)
    _apply(mesh, replicas=3, memory_mib=128)
    with load.during("no rollout while a pod is down", crash=True):
        _rollout_waits(mesh)
    with load.during("guarded rollout"):
        mesh.script("rollout")
        mesh.wait_ready()
        wait_for(lambda: expect([it.get("memory_limit_bytes") for it in mesh.members()], [128 << 20] * 3, "the limits"))
    with load.during("5 pods"):
        mesh.scale(5)
    with load.during("lost zone", crash=True):
        _lose_a_zone(mesh)
    with load.during("3 pods"):
        mesh.scale(3)
    with load.during("lost disk", crash=True):
        _lose_a_disk(mesh)
    with load.during("reused names, and an interrupted k8s/scale"):
        mesh.scale(4)
        mesh.admin("node", "leave", "meshwork-3", "--wait")
        mesh.kubectl("scale", "statefulset/meshwork", "--replicas=3")
        mesh.scale(4)
        mesh.scale(3)
    mesh.expect_keys("native")
    with load.during("delete all", outage=True):
        mesh.replace_all_pods()
    mesh.expect_keys("native", 0)


def development(mesh: Mesh) -> None:
    """The overlay with one pod serves, and starts again empty."""
    mesh.create_certificates()
    mesh.kubectl("apply", "--kustomize", K8S / "overlays/development")
    mesh.wait_ready()
    mesh.load_keys("default")
    mesh.replace_all_pods()
    mesh.expect_keys("default", 0)

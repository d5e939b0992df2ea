"""The scenario that upgrades a release of 0.1.4, with the chart and the binary of that version."""
import pathlib
import shutil
import socket
import subprocess

from api import Object
from mesh import Mesh, expect, must_fail
from programs import K8S, run_binary

COMMIT = "d3e17401c25636256399de939394673a4b35d867"
# The appVersion of that chart.
IMAGE_TAG = "0.1.4"


def export_release(work: pathlib.Path) -> bool:
    """Runs before the cluster starts, because it may build the binary. Returns False in a shallow clone."""
    if subprocess.call(["git", "cat-file", "-e", f"{COMMIT}^{{tree}}"], cwd=K8S, stderr=subprocess.DEVNULL):
        return False
    archive = run_binary("git", "archive", "--prefix=released/", COMMIT, "k8s", cwd=K8S.parent)
    run_binary("tar", "-x", stdin=archive, cwd=work)
    binary = subprocess.check_output(["bash", "tests/e2e/support/old-release"], cwd=K8S.parent, text=True)
    shutil.copy(binary.strip(), work / "images" / IMAGE_TAG)
    return True


def _identity(mesh: Mesh) -> Object:
    """Everything that an upgrade must keep."""
    stateful_set = mesh.stateful_set()
    pod = stateful_set["spec"]["template"]["spec"]
    kinds = "statefulsets,services,configmaps,poddisruptionbudgets,networkpolicies,serviceaccounts,roles,jobs"
    return {
        # The Role that reads the scale is new.
        "names": [it for it in mesh.kubectl("get", kinds, "--output=name").split() if not it.endswith("-scale")],
        "StatefulSet": (stateful_set["metadata"]["uid"], stateful_set["spec"]["selector"]),
        "Services": {name: it["spec"] for name, it in mesh.objects("services").items()},
        "disks": {name: it["spec"] for name, it in mesh.objects("persistentvolumeclaims").items()},
        "secrets": mesh.secrets(),
        "size": (stateful_set["spec"]["replicas"], pod["containers"][0]["resources"], pod["containers"][0]["ports"]),
        "placement": [(it["topologyKey"], it["whenUnsatisfiable"], it.get("minDomains"))
                      for it in pod["topologySpreadConstraints"]],
    }


def _expect_binary(mesh: Mesh, tag: str) -> None:
    wanted = mesh.local(mesh.work / "images" / tag, "version")
    for pod in mesh.pods():
        expect(mesh.kubectl("exec", pod, "--", "meshwork", "version"), wanted, f"the version of {pod}")


def upgrade(mesh: Mesh) -> None:
    """A release with `legacyDefaults` keeps its names, selectors, disks, secrets and closed port over upgrades."""
    mesh.create_certificates()
    mesh.deploy("install", {"legacyDefaults": True}, chart=mesh.work / "released/k8s/chart")
    _expect_binary(mesh, IMAGE_TAG)
    mesh.admin("namespace", "create", "kept", "--ack", "fsync")
    for namespace in ("default", "kept"):
        mesh.load_keys(namespace)
    before = _identity(mesh)
    # Only the release's own record keeps its defaults then.
    for step, flags in (("first", ("--reset-values",)), ("second", ()), ("third", ("--reuse-values",))):
        mesh.deploy("upgrade", {}, *flags)
        for part, found in _identity(mesh).items():
            expect(found, before[part], f"the {part} after the {step} upgrade")
        for pod in mesh.pods().values():
            with must_fail("refused"):
                socket.create_connection((pod["status"]["podIP"], 6379), 30).close()
        mesh.say(f"the {step} upgrade keeps all objects, and the Redis port stays closed")
    _expect_binary(mesh, "latest")
    mesh.expect_keys("default")
    mesh.helm("test")
    # Now the keys can only come from the disks.
    mesh.replace_all_pods()
    mesh.expect_keys("kept")

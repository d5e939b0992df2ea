"""Scenarios that operate a release of today's chart."""
import re
import secrets

from api import Object, wait_for
from clients import TWO_DATABASES, Load, Redis
from mesh import Mesh, expect, must_fail


def _evict(mesh: Mesh, pod: str) -> None:
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    mesh.api.call("POST", f"{mesh.path}/pods/{pod}/eviction", eviction)


def tour(mesh: Mesh) -> None:
    """Three zones under load: restart, delete, evict, tier with encryption, grow, shrink, delete all pods."""
    values: Object = {"requireZones": True, **TWO_DATABASES}
    mesh.deploy("install", values)
    wait_for(lambda: expect({it["zone"] for it in mesh.members()}, {"zone-0", "zone-1", "zone-2"}, "the zones"))
    load = Load(mesh, Redis.of(mesh))
    with load.during("restart"):
        before = mesh.pod_ids()
        mesh.kubectl("rollout", "restart", "statefulset/meshwork")
        mesh.wait_ready()
        expect(mesh.pod_ids() & before, set(), "pods from before the restart")
    with load.during("delete"):
        mesh.kubectl("delete", "pod", "meshwork-0")
        mesh.wait_ready()
    with load.during("evict"):
        wait_for(lambda: _evict(mesh, "meshwork-1"))
        with must_fail("disruption budget"):
            _evict(mesh, "meshwork-2")
        mesh.wait_ready()
    with load.during("tier with encryption"):
        mesh.local("meshwork", "key", "add", "keys")
        mesh.create_secret("meshwork-keys", "keys")
        mesh.deploy("upgrade", values | {"tier": {"size": "64Mi"}, "encryption": {"enabled": True}})
        lines = re.compile("^tier .* of 192.0 MiB.*^encryption +all nodes", re.MULTILINE | re.DOTALL)
        wait_for(lambda: not lines.search(status := mesh.admin("status")) and f"the status is:\n{status}", 120)
    with load.during("grow"):
        mesh.scale(5)
    with load.during("shrink"):
        mesh.scale(3)
    with load.during("delete all", outage=True):
        mesh.replace_all_pods()


def backup(mesh: Mesh) -> None:
    """`k8s/admin backup` and `restore` of the whole mesh, through standard output and input."""
    mesh.deploy("install", {"replicas": 1})
    redis = Redis.of(mesh)
    # Far more than a pipe or a WebSocket frame holds.
    entries = {f"key:{number}": secrets.token_hex(4096) for number in range(200)}
    for key, value in entries.items():
        redis.call("SET", key, value)
    mesh.local("meshwork", "key", "add", "keys")
    mesh.create_secret("meshwork-backup", "keys")
    with must_fail("BACKUP_KEYS"):
        mesh.script("admin", "backup", "-")
    keys = "meshwork-backup"
    file = mesh.script("admin", "backup", "-", BACKUP_KEYS=keys)
    redis.call("DEL", *entries)
    with must_fail("damaged|cut off|truncated|incomplete"):
        mesh.script("admin", "restore", "-", stdin=file[:len(file) // 2], BACKUP_KEYS=keys)
    with must_fail("encrypted"):
        mesh.script("admin", "restore", "-", stdin=file)
    mesh.script("admin", "restore", "-", "--dry-run", stdin=file, BACKUP_KEYS=keys)
    expect(redis.missing(entries), list(entries), "missing keys before the restore")
    mesh.script("admin", "restore", "-", stdin=file, BACKUP_KEYS=keys)
    expect(redis.missing(entries), [], "missing keys after the restore")
    mesh.say(f"{len(entries)} keys restored from {len(file)} encrypted bytes")

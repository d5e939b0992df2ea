"""Scenarios that install today's chart on one machine without zones."""
import dataclasses
import functools
import json
import secrets

from api import wait_for
from clients import Redis
from mesh import Mesh, expect, must_fail
from programs import K8S
from terminal import converse


def _follow_notes(mesh: Mesh, notes: str, redis: Redis) -> None:
    """Writes a key with the line of the notes, and reads it with another client."""
    lines = [line for line in notes.splitlines() if line.startswith("  kubectl run ")]
    expect(len(lines), 1, "lines of the notes that connect")
    value = secrets.token_hex(8)
    redis.call("SET", "notes", "not written")
    prompt = f"{mesh.name}-redis:6379> "
    dialogue = [("try pressing enter", "\r"), (prompt, f"SET notes {value}\r"), ("OK", ""), (prompt, "quit\r")]
    converse(lines[0], dialogue)
    expect(redis.call("GET", "notes"), value, "the key that redis-cli wrote")


def _refuses(redis: Redis, error: str) -> None:
    with must_fail(error), redis.connect() as connection:
        connection.call("GET", "notes")


def defaults(mesh: Mesh) -> None:
    """`helm install` without values, the notes and `helm test`; an upgrade; an uninstall and a new install."""
    notes = mesh.deploy("install", {}, "--wait")
    redis, made, pods = Redis.of(mesh), mesh.secrets(), mesh.pod_ids()
    _follow_notes(mesh, notes, redis)
    _refuses(dataclasses.replace(redis, password=None), "NOAUTH")
    _refuses(dataclasses.replace(redis, authority=None), "closed|reset|TLS")
    expect("Succeeded" in mesh.helm("test"), True, "helm test has run a pod")
    expect(list(mesh.objects("serviceaccounts")), ["default"], "the accounts after the Job")
    mesh.say("the line of the notes connects, and helm test passes")

    expect(json.loads(mesh.admin("namespace", "show", "default", "-o", "json"))["reads"], "leased", "the reads")
    mesh.admin("namespace", "create", "kept", "--ack", "fsync")
    mesh.admin("set", "--namespace", "kept", "greeting", "hello")
    for flags in ((), ("--reuse-values",)):
        _follow_notes(mesh, mesh.deploy("upgrade", {}, *flags), redis)
        expect(mesh.secrets(), made, "the secrets after an upgrade")
        expect(mesh.pod_ids(), pods, "the pods after an upgrade without a change")
    mesh.say("upgrades keep the secrets, the pods and the open port")

    redis.call("SET", "durable", "by default")
    mesh.uninstall()
    _follow_notes(mesh, mesh.deploy("install", {}), redis)
    expect(redis.call("GET", "durable"), "by default", "a key of database 0 after a new install")
    expect(mesh.secrets(), made, "the secrets after a new install")
    expect(mesh.admin("get", "--namespace", "kept", "greeting"), "hello", "a durable key after a new install")
    mesh.say("an uninstall keeps the secrets and the disks")


def rendered(mesh: Mesh) -> None:
    """`helm template | kubectl apply`, twice, as Argo CD syncs."""

    def sync() -> str:
        manifests = mesh.helm("template", K8S / "chart", "--skip-tests", "--set=legacyDefaults=false")
        mesh.kubectl("apply", "--filename=-", stdin=manifests)
        mesh.kubectl("wait", "--for=condition=Complete", "job/meshwork-secrets", "--timeout=5m")
        # Argo CD deletes a hook that has succeeded, and runs it again at the next sync.
        mesh.kubectl("delete", "job/meshwork-secrets")
        mesh.wait_ready()
        return manifests

    manifests = sync()
    redis, made, pods = Redis.of(mesh), mesh.secrets(), mesh.pod_ids()
    redis.call("SET", "greeting", "hello")
    expect(sync(), manifests, "the second rendering")
    expect(mesh.secrets(), made, "the secrets after the second Job")
    expect(mesh.pod_ids(), pods, "the pods after the second sync")
    expect(redis.call("GET", "greeting"), "hello", "the key")
    with must_fail("Forbidden"):
        mesh.kubectl("get", "secret", "unrelated", f"--as=system:serviceaccount:{mesh.namespace}:meshwork-secrets")


def releases(mesh: Mesh) -> None:
    """Three releases in one namespace; the third has secrets of the user's own."""
    jobs, own = Mesh(mesh.namespace, "jobs"), Mesh(mesh.namespace, "own")
    mesh.deploy("install", {"replicas": 1})
    notes = jobs.deploy("install", {"replicas": 1, "fullnameOverride": "jobs"})
    _follow_notes(jobs, notes, Redis.of(jobs))

    own.create_certificates("vault")
    password, before = own.create_password("vault"), own.secrets()
    names = {kind: f"vault-{kind}" for kind in ("tls", "admin", "tokens")}
    own.deploy("install", {"replicas": 1, "fullnameOverride": "own", "secrets": names})
    expect(own.secrets(), before, "the secrets after an install with the user's own")

    clients = [Redis.of(mesh), Redis.of(jobs), Redis(own.redis_host, before["vault-tls"]["ca.pem"], password)]
    for redis in clients:
        redis.call("SET", "host", redis.host)
    _refuses(dataclasses.replace(clients[1], password=clients[0].password), "WRONGPASS")
    mesh.uninstall()
    for other, redis in zip((jobs, own), clients[1:], strict=True):
        expect(redis.call("GET", "host"), redis.host, f"the key of {other.name}")
        expect([it["name"] for it in other.members()], [f"{other.name}-0"], "the members")
        other.helm("test")


def slots(mesh: Mesh) -> None:
    """`placement: slots`: a TLS client reaches each master by its name, and the line of the notes follows redirects."""
    notes = mesh.deploy("install", {"placement": "slots"})
    service = Redis.of(mesh)
    names = {f"{pod}.{mesh.name}.{mesh.namespace}.svc" for pod in mesh.pods()}
    wait_for(lambda: expect({it[2][0] for it in service.call("CLUSTER", "SLOTS")}, names, "the masters"))
    slot = int(service.call("CLUSTER", "KEYSLOT", "notes"))
    master = next(it[2][0] for it in service.call("CLUSTER", "SLOTS") if int(it[0]) <= slot <= int(it[1]))
    owners = json.loads(mesh.admin("ring", "owners", "notes", "--output", "json"))["owners"]
    expect(master.split(".")[0], owners[0], "the master of a key")
    for name in names - {master}:
        other = dataclasses.replace(service, host=name)
        wait_for(functools.partial(_refuses, other, f"MOVED {slot} {master}:6379"), 60)

    line = next(line for line in notes.splitlines() if line.startswith("  kubectl run "))
    keys = [f"key-{number}" for number in range(8)] + ["notes"]
    writes = [step for key in keys for step in (("6379> ", f"SET {key} typed\r"), ("OK", ""))]
    converse(line, [("try pressing enter", "\r"), *writes, ("6379> ", "quit\r")])
    expect(dataclasses.replace(service, host=master).call("GET", "notes"), "typed", "the key that redis-cli wrote")
    mesh.helm("test")


def plaintext(mesh: Mesh) -> None:
    """`redis.allowPlaintext`: no TLS, but still a password."""
    notes = mesh.deploy("install", {"replicas": 1, "redis": {"allowPlaintext": True}})
    redis = dataclasses.replace(Redis.of(mesh), authority=None)
    _follow_notes(mesh, notes, redis)
    _refuses(dataclasses.replace(redis, password=None), "NOAUTH")
    _refuses(dataclasses.replace(redis, password="wrong"), "WRONGPASS")
    mesh.helm("test")

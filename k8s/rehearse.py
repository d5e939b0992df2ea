#!/usr/bin/env python3
"""Plays the life of the StatefulSet in rendered manifests, with a process for each pod.

Usage: rehearse.py MESHWORK RENDERED.yaml...
As `kubectl` (a link to this file in PATH) it answers the commands that k8s/admin, k8s/scale and k8s/rollout give.

Each set grows from 1 pod to 3 and 5 and shrinks to 3. It gets new settings, loses a zone and a node, and all its pods are replaced at once.
Clients read and write all the time, and the keys are counted after each step. A set of one pod is only replaced.
Not rehearsed: the scheduler, network policies, and cert-manager, whose files are made by openssl here. Needs root and iproute2.
"""
import base64
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time

import yaml

from pods import Cluster, isolate, prepare, wait_for, zone_of

HERE = pathlib.Path(__file__).resolve().parent
KEYS = 300


def kubectl(cluster, arguments):
    """The few commands that our scripts give."""
    words = [word for word in arguments if not word.startswith("--")]
    flags = dict(word[2:].split("=", 1) for word in arguments if word.startswith("--") and "=" in word)
    if words[:2] == ["get", "statefulset"]:
        fields = {".spec.replicas": len(cluster.pids()), ".spec.updateStrategy.type": cluster.set["spec"]["updateStrategy"]["type"],
                  ".spec.template.spec.containers[0].image": cluster.pod["containers"][0]["image"],
                  ".spec.template.spec.securityContext": json.dumps(cluster.pod["securityContext"]),
                  ".metadata.generation": 1, ".status.updateRevision": cluster.revision}
        print(re.sub(r"\{(.*?)\}", lambda path: str(fields.get(path[1], "")), words[-1].removeprefix("jsonpath=")))
    elif words[:2] == ["get", "pod"]:
        print((cluster.folder / f"{words[2]}.revision").read_text())
    elif words[:2] == ["delete", "pod"]:
        index = int(words[2].rsplit("-", 1)[1])
        cluster.stop(index)
        cluster.start(index)
    elif words[:2] == ["get", "secret"]:
        files = sorted((cluster.folder / "secrets" / words[2]).iterdir())
        print(json.dumps({path.name: base64.b64encode(path.read_bytes()).decode() for path in files}))
    elif words[0] == "scale":
        assert int(flags.get("current-replicas", len(cluster.pids()))) == len(cluster.pids()), "the number of pods has changed"
        cluster.scale(int(flags["replicas"]))
    elif words[0] == "wait" and flags["for"] == "delete":
        assert int(words[1].rsplit("-", 1)[1]) not in cluster.pids(), f"{words[1]} is still there"
    elif words[0] == "wait":
        if "observedGeneration" not in flags["for"]:
            cluster.wait_ready()
    elif words[:2] == ["delete", "persistentvolumeclaim"]:
        shutil.rmtree(cluster.folder / "disks" / words[2].removeprefix("data-"), ignore_errors=True)
    elif words[0] == "run":
        (cluster.folder / "admin.json").write_text(flags["overrides"])
        return cluster.launch(words[1], json.loads(flags["overrides"])["spec"])[1].wait()
    else:
        raise SystemExit(f"this kubectl does not know: {' '.join(arguments)}")
    return 0


def run(*command, **options):
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False, **options)
    if done.returncode:
        raise SystemExit(f"k8s: rehearsal: {' '.join(map(str, command))}: exit {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def own_certificates(meshwork, secrets):
    """As k8s/README.md says."""
    made = secrets.parent / "certs"
    run(meshwork, "cert", "init", "--cluster", "meshwork", "--dir", made)
    run(meshwork, "cert", "node", "*", "--host", "meshwork-redis,meshwork-http", "--dir", made)
    run(meshwork, "cert", "admin", "admin", "--dir", made)
    for secret, name in (("meshwork-tls", "node"), ("meshwork-admin", "admin")):
        (secrets / secret).mkdir(parents=True)
        for file in ("ca.pem", f"{name}.pem", f"{name}.key"):
            shutil.copy(made / file, secrets / secret)


def issued_certificates(documents, secrets):
    """The files that cert-manager makes of our Certificates, by openssl."""
    certificates = [it["spec"] for it in documents if it["kind"] == "Certificate"]
    authority = next(it for it in certificates if it.get("isCA"))
    root = secrets / authority["secretName"]
    root.mkdir(parents=True)
    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    usages = ["-addext", "keyUsage=critical,keyCertSign,cRLSign"]
    run("openssl", "req", "-x509", *curve, "-days", "3650", "-subj", f"/CN={authority['commonName']}", *usages,
        "-keyout", root / "tls.key", "-out", root / "tls.crt")
    for wanted in certificates:
        if wanted.get("isCA"):
            continue
        place = secrets / wanted["secretName"]
        place.mkdir()
        names = [f"URI:{uri}" for uri in wanted["uris"]] + [f"DNS:{host}" for host in wanted.get("dnsNames", [])]
        usages = {"server auth": "serverAuth", "client auth": "clientAuth"}
        extended = [usages[usage] for usage in wanted["usages"] if usage in usages]
        (place / "extensions").write_text(
            f"subjectAltName=critical,{','.join(names)}\nkeyUsage=critical,digitalSignature\n"
            f"extendedKeyUsage={','.join(extended)}\nbasicConstraints=critical,CA:FALSE\n")
        run("openssl", "req", "-new", *curve, "-subj", "/", "-keyout", place / "tls.key", "-out", place / "request")
        run("openssl", "x509", "-req", "-in", place / "request", "-CA", root / "tls.crt", "-CAkey", root / "tls.key", "-days", "90",
            "-extfile", place / "extensions", "-out", place / "tls.crt")
        shutil.copy(root / "tls.crt", place / "ca.crt")
        for file in ("extensions", "request"):
            (place / file).unlink()


class Clients(threading.Thread):
    """Reads and writes all the time, in pods like those of k8s/admin, and counts what fails."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.ends, self.calls, self.failed = cluster, threading.Event(), 0, 0
        self.pod = json.loads((cluster.folder / "admin.json").read_text())["spec"]

    def run(self):
        load = f"bench --namespace busy --keys {KEYS} --no-load --warmup 0 --seconds 5 --rate 100 --writes 20 --output json"
        self.pod["containers"][0]["args"] = load.split()
        while not self.ends.is_set():
            _, process = self.cluster.launch("client", self.pod, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
            result, error = process.communicate()
            # `ops` are the calls without an error.
            done = json.loads(result) if result else {"ops": 0, "errors": 1, "misses": 0}
            calls, failed = done["ops"] + done["errors"], done["errors"] + done["misses"]
            self.calls, self.failed = self.calls + calls, self.failed + failed
            if failed:
                print(f"k8s: clients: {failed} of {calls} calls failed: {error.strip() or 'keys are missing'}", flush=True)


class Rehearsal:
    def __init__(self, meshwork, path, folder):
        self.name, self.folder, self.started = path.name, folder, time.monotonic()
        self.documents = [it for it in yaml.safe_load_all(path.read_text()) if it]
        self.config = next(it["data"] for it in self.documents if "meshwork.toml" in it.get("data", {}))
        self.has_disks = "volumeClaimTemplates" in path.read_text()
        for namespace, ack in (("kept", "fsync" if self.has_disks else "mem"), ("busy", "mem")):
            self.config["meshwork.toml"] += f'\n[[namespace]]\nname = "{namespace}"\nack = "{ack}"\n'
        # A share of the container's limit would be one of this machine's memory.
        self.configure(bootstrap_expect=1, limit='"96MiB"')
        (folder / "hosts").touch()
        shutil.copy(meshwork, folder / "meshwork")
        secrets = folder / "secrets"
        if any(it["kind"] == "Certificate" for it in self.documents):
            issued_certificates(self.documents, secrets)
        else:
            own_certificates(meshwork, secrets)
        (secrets / "meshwork-tokens").mkdir()
        token = json.loads(run(meshwork, "token", "create", "shop", "--rights", "data", "-o", "json"))
        (secrets / "meshwork-tokens/tokens").write_text(token["line"] + "\n")
        (folder / "bin").mkdir()
        stub = folder / "bin/kubectl"
        stub.write_text(f'#!/bin/sh\nexec "{sys.executable}" "{HERE / "rehearse.py"}" --kubectl "{folder}" "$@"\n')
        stub.chmod(0o755)

    def configure(self, **settings):
        for name, value in settings.items():
            text, changed = re.subn(rf"^{name} = .*", f"{name} = {value}", self.config["meshwork.toml"], flags=re.M)
            assert changed == 1, f"meshwork.toml has {name} {changed} times"
            self.config["meshwork.toml"] = text
        (self.folder / "manifests.yaml").write_text(yaml.safe_dump_all(self.documents))
        self.cluster = Cluster(self.folder)

    def say(self, words):
        print(f"k8s: rehearsal of {self.name}: {time.monotonic() - self.started:.0f} s: {words}", flush=True)

    def script(self, name, *words):
        environment = {**os.environ, "PATH": f"{self.folder / 'bin'}:{os.environ['PATH']}"}
        return run(HERE / name, *words, env=environment)

    def admin(self, *words):
        return self.script("admin", *words, "--deadline", "10s")

    def holds(self, after, **expected):
        expected = {"default": KEYS, "kept": KEYS, **expected}

        # One owner counts each partition, and may get its copies a moment later.
        def differs():
            found = {space: int(self.admin("scan", "--count", "--namespace", space)) for space in expected}
            return found != expected and f"{after}: {found} keys instead of {expected}"

        wait_for(differs, 30)
        self.say(f"{after}: " + ", ".join(f"{keys} keys in {space}" for space, keys in expected.items()))

    def scale(self, count):
        self.script("scale", count)
        self.holds(f"{count} pods")

    def come_back(self, count, after):
        """The StatefulSet starts pods that are missing."""
        self.cluster.scale(count)
        self.cluster.wait_ready()
        self.holds(after)

    def unsettled(self):
        plan = json.loads(self.admin("plan", "show", "--output", "json"))
        return (plan["staged"] or len(plan["active"]) > 1) and f"the layout still changes: {plan}"

    def lose_a_zone(self):
        if not self.has_disks:
            # Only `production` tells pods their zone.
            for index in self.cluster.pids():
                self.admin("plan", "zone", f"meshwork-{index}", zone_of(index))
        wait_for(self.unsettled, 120)
        lost = [index for index in self.cluster.pids() if zone_of(index) == zone_of(0)]
        self.cluster.stop(*lost, by=signal.SIGKILL)
        self.holds(f"{len(lost)} pods of one zone are gone")
        reads = f"bench --keys {KEYS} --no-load --writes 0 --seconds 3 --rate 1000 --output json"
        read = json.loads(self.admin(*reads.split()))
        assert read["hits"] == read["ops"] > 0, f"reads without a zone: {read}"
        self.come_back(5, "the zone is back")

    def guarded_rollout(self):
        self.configure(limit='"120MiB"')
        # The controller of a StatefulSet would delete the last pod now.
        os.kill(self.cluster.pids()[0], signal.SIGSTOP)
        before = self.cluster.pids()
        try:
            self.script("rollout", "5s")
        except SystemExit as stopped:
            assert "The rollout has stopped" in str(stopped), stopped
        assert self.cluster.pids() == before, "k8s/rollout deleted a pod while another one was down"
        self.say("k8s/rollout deletes no pod while another one is down")
        os.kill(before[0], signal.SIGCONT)
        self.script("rollout")
        assert not set(self.cluster.pids().values()) & set(before.values()), "k8s/rollout left an outdated pod"
        self.holds("a guarded rollout")

    def update(self):
        self.configure(bootstrap_expect=3, limit='"128MiB"')
        self.cluster.update()

        # A busy node may not answer at once, and has no figures then.
        def is_old():
            members = [it for it in json.loads(self.admin("status", "--output", "json"))["members"] if it["role"] == "member"]
            return [it.get("memory_limit_bytes") for it in members] != [128 << 20] * 3 and f"memory.limit is not the new one: {members}"

        wait_for(is_old, 30)
        self.holds("a rolling update of the settings")

    def lose_a_node(self):
        self.cluster.stop(1, by=signal.SIGKILL)
        shutil.rmtree(self.folder / "disks/meshwork-1", ignore_errors=True)
        self.come_back(3, "a node was lost with its disk")

    def replace_all(self):
        count = len(self.cluster.pids())
        self.cluster.stop(*range(count))
        self.cluster.scale(count)
        self.cluster.wait_ready()
        wait_for(lambda: "kept" not in self.admin("namespace", "list") and "the namespaces of the settings are missing", 30)
        self.holds("all pods were replaced at once", default=0, kept=KEYS if self.has_disks else 0)

    def life(self):
        self.cluster.scale(1)
        self.cluster.wait_ready()
        for namespace in ("default", "kept", "busy"):
            self.admin("bench", "--keys", KEYS, "--load-only", "--namespace", namespace)
        self.holds("1 pod")
        if self.cluster.set["spec"]["replicas"] > 1:
            clients = Clients(self.cluster)
            clients.start()
            self.scale(3)
            self.update()
            if self.cluster.set["spec"]["updateStrategy"]["type"] == "OnDelete":
                self.guarded_rollout()
            self.scale(5)
            self.lose_a_zone()
            self.scale(3)
            self.lose_a_node()
            # The names of the new pods are those of nodes that left.
            self.scale(4)
            # As if `k8s/scale 3` had been stopped before it finished.
            self.admin("node", "leave", "meshwork-3", "--wait")
            self.cluster.scale(3)
            self.scale(4)
            self.scale(3)
            clients.ends.set()
            clients.join()
            self.say(f"{clients.failed} of {clients.calls} calls of clients failed")
        self.replace_all()


def main(arguments):
    if len(arguments) < 2:
        print(__doc__)
        return 2
    if arguments[0] == "--kubectl":
        return kubectl(Cluster(arguments[1]), arguments[2:])
    if arguments[0] != "--inside":
        print(f"SKIPPED: k8s rehearsal: {isolate(['--inside', *arguments])}")
        return 0
    prepare()
    for path in map(pathlib.Path, arguments[2:]):
        with tempfile.TemporaryDirectory() as folder:
            rehearsal = Rehearsal(arguments[1], path, pathlib.Path(folder))
            try:
                rehearsal.life()
            except BaseException:
                for log in sorted(rehearsal.folder.glob("*.log")):
                    print(f"--- {log.name}\n{log.read_text()[-3000:]}", file=sys.stderr)
                raise
            finally:
                for pid in rehearsal.cluster.pids().values():
                    os.kill(pid, signal.SIGKILL)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

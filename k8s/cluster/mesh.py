"""One mesh in the running cluster, handled with the commands of k8s/README.md."""
import base64
import contextlib
import json
import os
import pathlib
import re
import signal
import time
from collections.abc import Iterator

from api import Api, Failure, Object, wait_for
from programs import K8S, run, run_binary

KEYS = 300


def expect(found: object, wanted: object, subject: str) -> None:
    if found != wanted:
        raise Failure(f"{subject}: expected {wanted!r:.1000}, found {found!r:.1000}")


@contextlib.contextmanager
def must_fail(pattern: str) -> Iterator[None]:
    try:
        yield
    except (Failure, OSError) as error:
        if not re.search(pattern, str(error)):
            raise
    else:
        raise Failure(f"expected an error with {pattern!r}, but there was none")


def is_ready(pod: Object) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Mesh:
    """Its namespace enforces the Pod Security level "restricted". Its name is also that of its Helm release."""

    def __init__(self, namespace: str, name: str = "meshwork") -> None:
        self.namespace, self.name = namespace, name
        self.work = pathlib.Path(os.environ["CLUSTER"])
        self.folder = self.work / "meshes" / namespace / name
        self.folder.mkdir(parents=True)
        self.api, self.path = Api(self.work), f"/api/v1/namespaces/{namespace}"
        self.redis_host = f"{name}-redis.{namespace}"
        self.selector = f"app.kubernetes.io/name={name}"
        self._began = time.monotonic()
        if not self.api.find(self.path):
            labels = {"pod-security.kubernetes.io/enforce": "restricted"}
            self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})

    def say(self, words: str) -> None:
        print(f"kubernetes: {self.namespace}: {time.monotonic() - self._began:.0f} s: {words}\n", end="", flush=True)

    def local(self, *command: object, stdin: str = "") -> str:
        return run(*command, stdin=stdin, cwd=self.folder)

    def kubectl(self, *words: object, stdin: str = "") -> str:
        return self.local("kubectl", "--namespace", self.namespace, *words, stdin=stdin)

    def helm(self, verb: str, *words: object) -> str:
        return self.local("helm", verb, self.name, "--namespace", self.namespace, *words)

    def deploy(self, verb: str, values: Object, *flags: str, chart: pathlib.Path = K8S / "chart") -> str:
        """Installs or upgrades the release, and waits for its pods. Returns the notes."""
        (self.folder / "values.json").write_text(json.dumps(values))
        notes = self.helm(verb, chart, *(["--values=values.json"] if values else []), *flags)
        self.wait_ready()
        return notes

    def uninstall(self) -> None:
        self.helm("uninstall")
        wait_for(lambda: list(self.pods()))

    def script(self, name: str, *words: object, stdin: bytes = b"", **variables: str) -> bytes:
        environment = {**os.environ, "NAMESPACE": self.namespace, "MESH": self.name, **variables}
        return run_binary(K8S / name, *words, stdin=stdin, env=environment)

    def admin(self, *words: object) -> str:
        return self.script("admin", *words, "--deadline", "30s").decode()

    def objects(self, kind: str, selector: str = "") -> dict[str, Object]:
        listed = self.api.call("GET", f"{self.path}/{kind}?labelSelector={selector}")
        return {it["metadata"]["name"]: it for it in listed["items"]}

    def pods(self) -> dict[str, Object]:
        return self.objects("pods", self.selector)

    def pod_ids(self) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.pods().values()}

    def stateful_set(self) -> Object:
        return self.api.call("GET", f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.name}")

    def secrets(self) -> dict[str, dict[str, str]]:
        """The files of all Secrets in the namespace, except those of Helm."""
        return {name: {file: base64.b64decode(text).decode() for file, text in secret["data"].items()}
                for name, secret in self.objects("secrets", "owner!=helm").items()}

    def create_secret(self, name: str, *files: str) -> None:
        self.kubectl("create", "secret", "generic", name, *(f"--from-file={file}" for file in files))

    def create_certificates(self, prefix: str = "meshwork") -> None:
        hosts = f"{self.name}-redis,{self.redis_host},{self.name}-http"
        for words in (("init", "--cluster", self.name), ("node", "*", "--host", hosts), ("admin", "admin")):
            self.local("meshwork", "cert", *words, "--dir", "certs")
        for secret, holder in (("tls", "node"), ("admin", "admin")):
            self.create_secret(f"{prefix}-{secret}", "certs/ca.pem", f"certs/{holder}.pem", f"certs/{holder}.key")

    def create_password(self, prefix: str = "meshwork") -> str:
        token = json.loads(self.local("meshwork", "token", "create", "shop", "--rights", "data", "--output", "json"))
        (self.folder / "tokens").write_text(token["line"] + "\n")
        self.create_secret(f"{prefix}-tokens", "tokens")
        return token["token"]

    def wait_ready(self) -> None:
        """Waits until all pods are ready and up to date. Fails if one of them has crashed."""

        def obstacle() -> str | None:
            wanted, pods = self.stateful_set(), self.pods()
            if wanted["status"].get("observedGeneration") != wanted["metadata"]["generation"]:
                return "the controller has not seen the change"
            revision, count = wanted["status"]["updateRevision"], wanted["spec"]["replicas"]
            done = [name for name, pod in pods.items()
                    if is_ready(pod) and pod["metadata"]["labels"]["controller-revision-hash"] == revision]
            return None if len(done) == len(pods) == count else f"only {done} of {count} pods are ready and up to date"

        wait_for(obstacle, 420)
        for name, pod in self.pods().items():
            expect(pod["status"]["containerStatuses"][0]["restartCount"], 0, f"restarts of {name}")

    def signal(self, pod: Object, number: signal.Signals) -> None:
        os.kill(int(pod["status"]["containerStatuses"][0]["containerID"].removeprefix("process://")), number)

    def members(self) -> list[Object]:
        return [it for it in json.loads(self.admin("status", "--output", "json"))["members"] if it["role"] == "member"]

    def scale(self, count: int) -> None:
        self.script("scale", count)
        self.wait_ready()
        names = [f"{self.name}-{index}" for index in range(count)]
        wait_for(lambda: expect(sorted(it["name"] for it in self.members()), names, "the members"))
        claims = self.objects("persistentvolumeclaims", self.selector)
        expect(sorted(claims), [f"data-{name}" for name in names], "the disks")

    def replace_all_pods(self) -> None:
        """Stops all pods at once. Pods that are only deleted would restart in turn."""
        count = self.stateful_set()["spec"]["replicas"]
        self.set_replicas(0)
        self.set_replicas(count)

    def set_replicas(self, count: int) -> None:
        """Scales without k8s/scale, as an autoscaler does."""
        self.kubectl("scale", f"statefulset/{self.name}", f"--replicas={count}")
        self.wait_ready()

    def load_keys(self, namespace: str) -> None:
        """Writes keys with the Rust client, which needs no Redis port."""
        self.admin("bench", "--keys", KEYS, "--load-only", "--namespace", namespace)
        self.expect_keys(namespace)

    def expect_keys(self, namespace: str, count: int = KEYS) -> None:
        # One owner counts each partition, and may get its copies a moment later.
        command = ("scan", "--count", "--namespace", namespace)
        wait_for(lambda: expect(self.admin(*command).strip(), str(count), f"the keys in {namespace}"), 90)

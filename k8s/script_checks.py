#!/usr/bin/env python3
"""Runs k8s/admin and k8s/scale with the real kubectl against a mock API, and checks the requests that they send.

Usage: script_checks.py RENDERED.yaml    (the case `overrides` of chart-cases.yaml)
"""
import http.server
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from typing import Any, ClassVar

from chart_checks import CHART, Values, covers, objects


def resources(version: str, *kinds: str) -> Values:
    found = [{"name": f"{it.lower()}s", "singularName": it.lower(), "kind": it, "namespaced": True} for it in kinds]
    return {"kind": "APIResourceList", "groupVersion": version, "resources": found}


class Api(http.server.BaseHTTPRequestHandler):
    """Serves the StatefulSet `jobs`. It records each new pod and rejects it, so that kubectl does not wait."""

    statefulset: ClassVar[Values] = {}
    pod: ClassVar[Values] = {}

    def reply(self, answer: Values | None) -> None:
        self.send_response(200 if answer else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())

    def body(self) -> Any:
        return json.loads(self.rfile.read(int(self.headers["Content-Length"])))

    def do_GET(self) -> None:
        sets = "/apis/apps/v1/namespaces/default/statefulsets"
        answers: dict[str, Values] = {
            "/api": {"versions": ["v1"]},
            "/apis": {"groups": [{"name": "apps", "versions": [{"groupVersion": "apps/v1", "version": "v1"}]}]},
            "/api/v1": resources("v1", "Pod", "Secret"),
            "/apis/apps/v1": resources("apps/v1", "StatefulSet"),
            "/api/v1/namespaces/default/secrets/b": {"apiVersion": "v1", "kind": "Secret", "data": {"tls.crt": ""}},
            sets: {"apiVersion": "apps/v1", "kind": "StatefulSetList", "items": [self.statefulset]},
            f"{sets}/jobs": self.statefulset,
        }
        self.reply(None if "watch=" in self.path else answers.get(self.path.split("?")[0]))

    def do_POST(self) -> None:
        self.pod.update(self.body())
        self.reply(None)

    def do_PATCH(self) -> None:
        del self.statefulset["metadata"]["managedFields"][int(self.body()[-1]["path"].split("/")[-1])]
        self.reply(self.statefulset)

    def log_message(self, *_: Any) -> None:
        pass


def scale(port: int) -> subprocess.CompletedProcess[str]:
    """Runs k8s/scale, which also runs k8s/admin, without the user's clusters."""
    with tempfile.TemporaryDirectory() as home:
        config = pathlib.Path(home, "config")
        config.write_text(
            "current-context: mock\ncontexts: [{name: mock, context: {cluster: mock}}]\n"
            f"clusters: [{{name: mock, cluster: {{server: 'http://127.0.0.1:{port}'}}}}]\n"
        )
        environment = {"PATH": os.environ["PATH"], "HOME": home, "KUBECONFIG": str(config), "MESH": "jobs"}
        command = [str(CHART.parent / "scale"), "3"]
        return subprocess.run(
            command, env=environment, input="", capture_output=True, text=True, timeout=120, check=False
        )


def faults(rendered: pathlib.Path) -> Iterator[str]:
    Api.statefulset.update(objects(rendered.read_text())["StatefulSet/meshwork"], status={"readyReplicas": 3})
    owners = [{"manager": "helm"}, {"subresource": "scale"}, {"subresource": "status"}, {"subresource": "scale"}]
    Api.statefulset["metadata"].update(name="jobs", namespace="default", managedFields=owners)
    nodes = Api.statefulset["spec"]["template"]["spec"]
    nodes.update(imagePullSecrets=[{"name": "pull"}], tolerations=[{"operator": "Exists"}], nodeSelector={"a": "b"})
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Api) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        done = scale(server.server_port)
        server.shutdown()
    if done.returncode:
        yield f"k8s/scale fails: {done.stderr}"
    if owners != [{"manager": "helm"}, {"subresource": "status"}]:
        yield f"k8s/scale leaves the field managers {owners}"
    copied = ("imagePullSecrets", "tolerations", "nodeSelector", "affinity", "serviceAccountName", "securityContext")
    container = {
        "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"cpu": "1", "memory": "1Gi"}},
        "securityContext": nodes["containers"][0]["securityContext"],
        "env": [{"value": "jobs-0.jobs:7400,jobs-1.jobs:7400,jobs-2.jobs:7400"}],
    }
    for field, expected in ({it: nodes[it] for it in copied} | {"containers": [container]}).items():
        if not covers(Api.pod.get("spec"), {field: expected}):
            yield f"the pod of k8s/admin lacks {field}: {expected}"


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if report := "\n".join(f"k8s: scripts: {it}" for it in faults(pathlib.Path(sys.argv[1]))):
        sys.exit(report)
    print("k8s: scripts: the pod of k8s/admin fits where the nodes do, and k8s/scale leaves replicas to Helm")

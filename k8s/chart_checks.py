#!/usr/bin/env python3
"""Checks that the Helm chart renders the same objects as the kustomize files, and that it rejects bad values.

Usage: chart_checks.py FOLDER

FOLDER has the overlays as k8s/validate renders them. This program adds chart.yaml, with all values changed.
It also adds the cases of chart-cases.yaml, as chart-second.yaml and in the folder chart.
"""
import contextlib
import http.server
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from typing import Any

import yaml  # type: ignore[import-untyped]
from checks import pod_of, selects, settings_of

CHART = pathlib.Path(__file__).resolve().parent / "chart"
Values = dict[str, Any]
CASES: Values = yaml.safe_load((CHART.parent / "chart-cases.yaml").read_text())

ON, OFF = {"enabled": True}, {"enabled": False}
NEW: Values = {"legacyDefaults": False}
BASE: Values = {"memory": "1Gi", "persistence": OFF, "networkPolicy": OFF, "requireZones": False}
OVERLAYS: dict[str, Values] = {
    "production": {},
    "base": BASE,
    "development": {**BASE, "replicas": 1, "shards": 1, "memory": "512Mi"},
}
COMPONENTS: Values = {"redis": ON, "certManager": ON, "monitoring": ON, "guardedRollout": True}
API_KINDS = {
    "v1": ["ConfigMap", "Secret", "Service"],
    "apps/v1": ["StatefulSet"],
    "policy/v1": ["PodDisruptionBudget"],
    "networking.k8s.io/v1": ["NetworkPolicy"],
    "rbac.authorization.k8s.io/v1": ["Role", "RoleBinding"],
}

# Each value that no overlay sets, and a text that the output must contain.
CUSTOM: list[tuple[Values, str]] = [
    ({"image": {"repository": "r/mesh", "tag": "2", "pullPolicy": "Always"}}, '"image": "r/mesh:2", "imagePullPolicy"'),
    ({"imagePullSecrets": [{"name": "pull"}]}, '"imagePullSecrets": [{"name": "pull"}]'),
    ({"replicas": 2}, '"meshwork-0.meshwork:7400,meshwork-1.meshwork:7400"'),
    ({"shards": 4}, '"targetPort": "mesh-3"'),
    ({"persistence": {"size": "1Ti", "storageClass": "ssd"}}, '"ssd", "resources": {"requests": {"storage": "1Ti"'),
    ({"certManager": {**ON, "dnsNames": ["redis.example"]}}, '"meshwork-http", "redis.example"]'),
    ({"monitoring": {**ON, "labels": {"release": "stack"}}}, '"release": "stack"'),
    ({"settings": {"cluster": {"name": "shop", "n": 4}, "resp": {"databases": ["a", "b"]}}}, 'resp.databases=a,b"'),
    ({"namespaces": [{"name": "a", "ttl_default": 3600000}, {"name": "b", "ack": "log"}]}, "ttl_default = 3600000\\n"),
    ({"podAnnotations": {"team": "web"}}, '"team": "web"'),
    ({"nodeSelector": {"pool": "cache"}}, '"nodeSelector": {"pool": "cache"}'),
    ({"tolerations": [{"operator": "Exists"}]}, '"tolerations": [{"operator": "Exists"}]'),
    ({"priorityClassName": "high"}, '"priorityClassName": "high"'),
    ({"whenCutOff": "fence"}, '"MESHWORK_CLUSTER__WHEN_CUT_OFF", "value": "fence"'),
    ({"defaultReads": "leased"}, '"MESHWORK_CLUSTER__DEFAULT_READS", "value": "leased"'),
]
# As CUSTOM, but each is rendered alone, because it changes what the others expect.
ALONE: list[tuple[Values, str]] = [
    ({"openShift": True}, '{"protocol": "UDP", "port": 5353}, {"protocol": "TCP", "port": 5353}'),
    ({"pureCache": True}, '"86400s"}, {"name": "MESHWORK_CLUSTER__DEFAULT_EVICTION", "value": "on"}'),
    ({"memory": "1535Mi"}, '"MESHWORK_MEMORY__LIMIT", "value": "50%"'),
    ({"memory": "1536Mi"}, '"86400s"}, {"name": "MESHWORK_CLUSTER__DEFAULT_DURABLE", "value": "true"}'),
    ({"stopTimeoutSeconds": 0}, '"automountServiceAccountToken": false, "terminationGracePeriodSeconds": 50,'),
    ({"requireZones": False, "spreadOverMachines": False}, 'hostname", "whenUnsatisfiable": "ScheduleAnyway"'),
    ({"networkPolicy": {"apiServer": [{"ipBlock": {"cidr": "10.0.0.1/32"}}]}}, '8443}], "to": [{"ipBlock"'),
    ({"placement": "slots"}, '"MESHWORK_CLUSTER__PLACEMENT", "value": "slots"'),
    ({"placement": "slots"}, '"value": "$(MESHWORK_NODE__NAME).meshwork.'),
    ({"placement": "slots", "legacyDefaults": False}, "meshwork-http,*.meshwork."),
    ({"placement": "slots", "certManager": ON}, '"meshwork-http", "*.meshwork.'),
]


def helm(*arguments: str, values: Values, chart: pathlib.Path = CHART) -> subprocess.CompletedProcess[str]:
    """Runs helm without the user's clusters and caches."""
    command = ["helm", *arguments, str(chart), "--values", "-"]
    with tempfile.TemporaryDirectory() as home:
        environment = {"PATH": os.environ["PATH"], "HOME": home, "KUBECONFIG": os.devnull}
        return subprocess.run(
            command, input=json.dumps(values), env=environment, capture_output=True, text=True, check=False
        )


def render(values: Values, *flags: str, chart: pathlib.Path = CHART) -> str:
    done = helm("template", "--skip-tests", *flags, values=values, chart=chart)
    if done.returncode:
        raise SystemExit(f"k8s: helm template with {values}: {done.stderr}")
    return done.stdout


def documents(text: str) -> list[Values]:
    return [it for it in yaml.load_all(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)) if it]


def objects(text: str) -> Values:
    """The objects by kind and name. Each tool has its own way to replace pods when the configuration changes."""
    text = re.sub(r"meshwork-config-\w{10}\b", "meshwork-config", text)
    text = re.sub(r" +annotations:\n +checksum/config: \S+\n", "", text)
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in documents(text)}


def differences(kustomize: Any, chart: Any, path: str = "") -> Iterator[str]:
    if isinstance(kustomize, list) and isinstance(chart, list):
        # The order of named items, such as ports and volumes, depends on the order of the patches.
        kustomize, chart = (
            {it.get("name", at) if isinstance(it, dict) else at: it for at, it in enumerate(items)}
            for items in (kustomize, chart)
        )
    if isinstance(kustomize, dict) and isinstance(chart, dict):
        for key in kustomize | chart:
            yield from differences(kustomize.get(key), chart.get(key), f"{path} {key}")
    elif kustomize != chart:
        yield f"{path.strip()}: kustomize has {kustomize!r:.200}, the chart has {chart!r:.200}"


def overlay_faults(folder: pathlib.Path) -> Iterator[str]:
    for overlay, values in OVERLAYS.items():
        for name, extra in ((overlay, {}), (f"{overlay}-complete", COMPONENTS)):
            expected = objects((folder / f"{name}.yaml").read_text())
            yield from (f"{name}: {it}" for it in differences(expected, objects(render(values | extra))))
    if not any(differences(objects((folder / "production.yaml").read_text()), objects(render({"shards": 3})))):
        yield "the comparison misses a planted difference"


def value_faults(folder: pathlib.Path) -> Iterator[str]:
    everything = COMPONENTS | {key: value for values, _ in CUSTOM for key, value in values.items()}
    others = BASE | CASES["second"]["values"] | CASES["overrides"]["values"] | CASES["new"]["values"]
    others |= {key: value for values, _ in ALONE for key, value in values.items()}
    for key in yaml.safe_load((CHART / "values.yaml").read_text()).keys() - everything.keys() - others.keys():
        yield f"no check sets the value {key}: add it to CUSTOM"
    text = render(everything)
    (folder / "chart.yaml").write_text(text)
    output = json.dumps(documents(text))
    yield from (f"{values} has no effect" for values, expected in CUSTOM if expected not in output)
    for values, expected in ALONE:
        if expected not in json.dumps(documents(render(values))):
            yield f"{values} has no effect"
    if re.findall("checksum/config.*", text) == re.findall("checksum/config.*", render({})):
        yield "a changed configuration replaces no pod"
    bad: list[Values] = [{"replica": 3}, {"shards": 65}, {"memory": "4GB"}]
    yield from (f"{values} is accepted" for values in bad if not helm("template", values=values).returncode)
    linted = helm("lint", "--strict", values=everything)
    if linted.returncode:
        yield linted.stdout


def covers(found: Any, expected: Any) -> bool:
    """Whether `found` has all fields and list items of `expected`."""
    if isinstance(expected, dict):
        return isinstance(found, dict) and all(covers(found.get(key), it) for key, it in expected.items())
    if isinstance(expected, list):
        return isinstance(found, list) and all(any(covers(item, it) for item in found) for it in expected)
    return bool(found == expected)


def missing_parts(case: str, text: str) -> Iterator[str]:
    found = documents(text)
    pod = next(it for it in found if it["kind"] == "StatefulSet")["spec"]["template"]["spec"]
    parts = {f"{it['kind']}/{it['metadata']['name']}": it for it in found}
    parts |= {"pod": pod, "node": pod["containers"][0], "config": settings_of(found)}
    for name, expected in CASES[case]["expected"].items():
        if not covers(parts.get(name), expected):
            yield f"{case}: {name} should have {expected}, and is {parts.get(name)}"


def case_faults(folder: pathlib.Path) -> Iterator[str]:
    (folder / "chart").mkdir(exist_ok=True)
    files = {"second": "chart-second.yaml", "overrides": "chart/overrides.yaml", "new": "chart/new.yaml"}
    for case, file in files.items():
        text = render(CASES[case]["values"], "--skip-tests=false")
        (folder / file).write_text(text)
        yield from missing_parts(case, text)
    for advice, values in CASES["rejected"].items():
        done = helm("template", values=values)
        if not done.returncode or advice not in done.stderr:
            yield f"{values} should fail with {advice!r}: {done.stderr}"
    example = yaml.safe_load((CHART.parent / "README.md").read_text().split("<<'YAML'\n")[1].split("YAML\n")[0])
    database = {"name": "db0", "ack": "log", "eviction": "none", "ttl_default": "1h"}
    if not covers(settings_of(documents(render(example))), {"namespace": [database]}):
        yield "the example of README.md has no durable database 0 with an expiry"


def second_mesh_faults() -> Iterator[str]:
    values = CASES["second"]["values"]
    text = render(values, "--skip-tests=false")
    if shared := re.findall(r'^ +(?:\S*[nN]ame): "?meshwork.*', text, re.MULTILINE):
        yield f"a second mesh uses names or selectors of the first: {shared}"
    for it in documents(text):
        labels = it["metadata"].get("labels", {})
        if not selects(values["commonLabels"], labels):
            yield f"{it['kind']} {it['metadata']['name']} lacks commonLabels"
        if it["kind"] == "Pod" and "app.kubernetes.io/name" in labels:
            yield "a pod of `helm test` has the label of the nodes"
    renewed = render(values, "--set=regions.us.ca=-----BEGIN CERTIFICATE-----")
    if re.findall("checksum/.*", text) == re.findall("checksum/.*", renewed):
        yield "a region's new authority replaces no pod"


def upgrade_faults() -> Iterator[str]:
    released, flags = CASES["released"], ("any-name", "--is-upgrade")
    text = render({"commonLabels": {"a": "b"}, "podLabels": {"c": "d"}}, *flags)
    yield from missing_parts("released", text)
    found = objects(text)
    added = ["Role/meshwork-scale", "RoleBinding/meshwork-scale"]
    if sorted(found) != sorted(released["objects"] + added) or "MESHWORK_RESP__LISTEN" in text:
        yield f"an upgrade changes the objects, or opens the Redis port: {sorted(found)}"
        return
    spec = found["StatefulSet/meshwork"]["spec"]
    yield from (f"an upgrade changes {key}" for key, it in released["immutable"].items() if spec[key] != it)
    with tempfile.TemporaryDirectory() as folder:
        chart = shutil.copytree(CHART, pathlib.Path(folder, "chart"))
        (chart / "values.yaml").write_text(json.dumps(released["defaults"]))
        for values in ({}, COMPONENTS):
            if render(values, *flags, chart=chart) != render(values, *flags):
                yield f"an upgrade with --reuse-values gives other objects for {values}"


@contextlib.contextmanager
def cluster(installed: list[Values]) -> Iterator[list[str]]:
    """Serves these objects as a Kubernetes API, and yields the flags that point helm at it."""
    answers: Values = {"/version": {"major": "1", "minor": "32", "gitVersion": "v1.32.0"}}
    groups: list[Values] = []
    answers.update({"/api": {"versions": ["v1"]}, "/apis": {"groups": groups}})
    for version, kinds in API_KINDS.items():
        group = version.rpartition("/")[0]
        root = "apis" if group else "api"
        if group:
            groups.append({"name": group, "versions": [{"groupVersion": version, "version": "v1"}]})
        resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True} for kind in kinds]
        answers[f"/{root}/{version}"] = {"kind": "APIResourceList", "groupVersion": version, "resources": resources}
        for kind in kinds:
            path = f"/{root}/{version}/namespaces/default/{kind.lower()}s"
            items: list[Values] = [it | {"apiVersion": version} for it in installed if it["kind"] == kind]
            answers[path] = {"apiVersion": version, "kind": f"{kind}List", "items": items}
            answers |= {f"{path}/{it['metadata']['name']}": it for it in items}

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path = self.path.split("?")[0]
            self.send_response(200 if path in answers else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(answers.get(path, {})).encode())

        def log_message(self, *_: Any) -> None:
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            address = f"http://127.0.0.1:{server.server_port}"
            yield ["--dry-run=server", "--disable-openapi-validation", f"--kube-apiserver={address}"]
        finally:
            server.shutdown()


def job_faults() -> Iterator[str]:
    for values, secrets, note in CASES["jobs"]:
        found = objects(render(values | NEW))
        rules = found.get("Role/meshwork-secrets", {}).get("rules", [])
        expected = [(["get"], [f"meshwork-{it}" for it in secrets]), (["create"], None)] if secrets else []
        if [(it["verbs"], it.get("resourceNames")) for it in rules] != expected:
            yield f"with {values} the Job has the rights {rules}"
        job = json.dumps(found.get("Job/meshwork-secrets"))
        if ("--cluster" in job, "--password" in job) != ("ca" in secrets, "password" in secrets):
            yield f"with {values} the Job should make {secrets}: {job}"
        done = helm("install", "mesh", "--dry-run=client", values=values | NEW)
        if note not in done.stdout.partition("NOTES:")[2]:
            yield f"with {values} the notes lack {note!r}: {done.stderr}"


def default_faults() -> Iterator[str]:
    quorum, legacy = (documents(render({"legacyDefaults": it})) for it in (False, True))
    new = documents(render({"legacyDefaults": False, "defaultReads": "leased"}))
    secrets = [{"kind": "Secret", "metadata": {"name": f"meshwork-{it}"}} for it in ("ca", "tls", "admin", "tokens")]
    without_job = [it for it in new if it["metadata"]["name"] != "meshwork-secrets"]
    cases: dict[str, tuple[list[Values], list[Values]]] = {
        "an empty namespace": ([], new),
        "a new release": (new + secrets, without_job),
        "a new release without its secrets": (new, new),
        "a release of 0.1.3": (quorum, quorum),
        "a release of 0.1.2": (legacy, legacy),
        "a release of 0.1.2 without its StatefulSet": ([it for it in legacy if it["kind"] != "StatefulSet"], legacy),
    }
    for case, (installed, expected) in cases.items():
        with cluster(installed) as flags:
            if documents(render({}, "--is-upgrade", *flags)) != expected:
                yield f"{case} gets the wrong defaults"
    with cluster(new + secrets) as flags:
        if "Remove certManager.enabled" not in helm("template", *flags, values={"certManager": ON}).stderr:
            yield "cert-manager may replace the authority of a running mesh"


def kept_faults() -> Iterator[str]:
    """A release of 0.1.4 keeps its database 0, its share of the memory and its machines, until its values change."""
    installed = documents(render(NEW))
    pod = pod_of(installed)
    variables = ("MESHWORK_CLUSTER__DEFAULT_DURABLE", "MESHWORK_MEMORY__LIMIT")
    pod["containers"][0]["env"] = [it for it in pod["containers"][0]["env"] if it["name"] not in variables]
    pod["topologySpreadConstraints"][1]["whenUnsatisfiable"] = "ScheduleAnyway"
    cases: list[tuple[Values, list[str]]] = [
        ({}, []),
        ({"memory": "640Mi"}, []),
        ({"memory": "768Mi", "spreadOverMachines": True}, ["MESHWORK_MEMORY__LIMIT", "DoNotSchedule"]),
    ]
    with cluster(installed) as flags:
        for values, expected in cases:
            text = render(values, "--is-upgrade", *flags)
            if (found := [it for it in (*variables, "DoNotSchedule") if it in text]) != expected:
                yield f"a release of 0.1.4 with {values} gets {found}"


def scale_faults() -> Iterator[str]:
    metadata = {"name": "meshwork", "annotations": {"meta.helm.sh/release-name": "release-name"}}
    with cluster([{"kind": "StatefulSet", "metadata": metadata, "spec": {"replicas": 5}}]) as flags:
        for replicas, is_rejected in ((4, True), (5, False)):
            said = helm("template", *flags, values={"replicas": replicas}).stderr
            if ("first run `k8s/scale" in said) != is_rejected:
                yield f"replicas={replicas} with 5 running pods: {said}"
        for release, name, advice in (("other", "", "its own name"), ("release-name", "jobs", "a second release")):
            said = helm("template", release, "--is-upgrade", *flags, values={"fullnameOverride": name}).stderr
            if advice not in said:
                yield f"the release {release} with fullnameOverride={name} beside a running mesh: {said}"


def main(folder: pathlib.Path) -> int:
    faults = [*overlay_faults(folder), *value_faults(folder), *scale_faults(), *kept_faults()]
    faults += [*case_faults(folder), *second_mesh_faults(), *upgrade_faults(), *job_faults(), *default_faults()]
    for fault in faults:
        print(f"k8s: chart: {fault}", file=sys.stderr)
    if not faults:
        print(f"k8s: chart: equal to {2 * len(OVERLAYS)} kustomizations; it rejects bad values and fewer replicas")
    return int(bool(faults))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    sys.exit(main(pathlib.Path(sys.argv[1])))

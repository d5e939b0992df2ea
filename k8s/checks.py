#!/usr/bin/env python3
"""Checks of our own over rendered manifests: what is valid by schema and still would not work.

Usage: checks.py RENDERED.yaml...              (exit 1 and one line for each fault)
       checks.py --settings MESHWORK RENDERED.yaml...   (the program MESHWORK must know the settings of the pods)
       checks.py --self-test [COMPLETE.yaml]   (each check must find the fault planted for it; COMPLETE: with all components)
"""
import copy
import pathlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

import yaml

try:
    import tomllib
except ModuleNotFoundError:  # Python before 3.11
    import tomli as tomllib

HERE = pathlib.Path(__file__).resolve().parent
DRAIN_SECONDS = 30
SPARE_SECONDS = 20
PORT_COUNT_MAX = 64
# Subcommand and flags a probe may use; `meshwork check` is specified to have them.
PROBE_COMMANDS = (["meshwork", "check", "--local"], ["meshwork", "check", "--local", "--live"])


def of_kind(documents, kind):
    return [document for document in documents if document["kind"] == kind]


def pod_of(documents):
    return of_kind(documents, "StatefulSet")[0]["spec"]["template"]["spec"]


def container_of(documents):
    return pod_of(documents)["containers"][0]


def selects(selector, labels):
    return all(labels.get(key) == value for key, value in selector.items())


def effective(settings, container):
    """The settings as a node reads them: the file, then MESHWORK_SECTION__KEY, then --set."""
    given = [(entry["name"][len("MESHWORK_"):].lower().split("__", 1), entry["value"]) for entry in container["env"]
             if entry["name"].startswith("MESHWORK_") and "__" in entry["name"] and "value" in entry]
    flags = [argument[len("--set="):].split("=", 1) for argument in container["args"] if argument.startswith("--set=")]
    given += [(name.split("."), value) for name, value in flags]
    settings = copy.deepcopy(settings)
    for (section, key), value in given:
        plain = value.split(",") if key == "seeds" else yaml.safe_load(value) if re.fullmatch(r"\d+|true|false", value) else value
        settings.setdefault(section, {})[key] = plain
    return settings


def check(documents, settings, dockerfile):
    """All faults of one rendered set, as sentences."""
    faults = []
    fault = faults.append
    sets = of_kind(documents, "StatefulSet")
    services = {service["metadata"]["name"]: service for service in of_kind(documents, "Service")}
    budgets = of_kind(documents, "PodDisruptionBudget")
    configs = {config["metadata"]["name"]: config for config in of_kind(documents, "ConfigMap")}
    if not sets:
        fault("no StatefulSet")
    for statefulset in sets:
        name, spec = statefulset["metadata"]["name"], statefulset["spec"]
        pod = spec["template"]["spec"]
        labels = spec["template"]["metadata"]["labels"]
        if not selects(spec["selector"]["matchLabels"], labels):
            fault(f"{name}: its selector does not match its pods")
        required = [it["topologyKey"] for it in pod.get("topologySpreadConstraints", []) if it["whenUnsatisfiable"] == "DoNotSchedule"]
        needs_zones = "topology.kubernetes.io/zone" in required
        if "kubernetes.io/hostname" not in required:
            fault(f"{name}: pods may share a machine while another machine has none")
        for constraint in pod.get("topologySpreadConstraints", []):
            if not selects(constraint["labelSelector"]["matchLabels"], labels):
                fault(f"{name}: spread over {constraint['topologyKey']} does not match its pods")
            copies = min(settings["cluster"].get("n", 3), spec["replicas"])
            # Where zones are optional, one machine is enough for a trial.
            if constraint["whenUnsatisfiable"] == "DoNotSchedule" and constraint.get("minDomains", 1) < copies and needs_zones:
                fault(f"{name}: spread over {constraint['topologyKey']} allows fewer than {copies} domains: set minDomains")
            if constraint["whenUnsatisfiable"] == "DoNotSchedule" and constraint.get("nodeTaintsPolicy") != "Honor":
                fault(f"{name}: spread over {constraint['topologyKey']} counts tainted machines: set nodeTaintsPolicy")

        service = services.get(spec["serviceName"])
        if service is None:
            fault(f"{name}: its service {spec['serviceName']} is not there")
        else:
            if service["spec"].get("clusterIP") != "None":
                fault(f"{name}: service {spec['serviceName']} is not headless")
            if not service["spec"].get("publishNotReadyAddresses"):
                fault(f"{name}: pods cannot find each other before they are ready (publishNotReadyAddresses)")
            if not selects(service["spec"]["selector"], labels):
                fault(f"{name}: service {spec['serviceName']} does not match its pods")

        matching = [budget for budget in budgets if selects(budget["spec"]["selector"]["matchLabels"], labels)]
        if len(matching) != (spec["replicas"] > 1):
            fault(f"{name}: {len(matching)} PodDisruptionBudgets match its pods")
        for budget in matching:
            if not isinstance(budget["spec"].get("maxUnavailable"), int) or budget["spec"]["maxUnavailable"] >= spec["replicas"]:
                fault(f"{name}: the PodDisruptionBudget must let fewer pods go than there are")

        if pod.get("terminationGracePeriodSeconds", 30) < DRAIN_SECONDS + SPARE_SECONDS:
            fault(f"{name}: grace is shorter than drain {DRAIN_SECONDS} s + {SPARE_SECONDS} s")
        if pod.get("automountServiceAccountToken", True) or pod.get("enableServiceLinks", True):
            fault(f"{name}: account token or service links reach the pod")

        volumes = {volume["name"]: volume for volume in pod["volumes"]}
        volumes |= {claim["metadata"]["name"]: claim for claim in spec.get("volumeClaimTemplates", [])}
        container = pod["containers"][0]
        settings = effective(settings, container)
        check_container(name, container, pod, volumes, configs, settings, fault)
        check_surfaces(name, container, volumes, documents, settings, fault)
        for problem in stop_faults(name, pod, documents, settings):
            fault(f"{name}: {problem}")

        seeds = settings["transport"]["seeds"]
        base = int(settings["transport"]["listen"].rsplit(":", 1)[1])
        first = [f"{name}-{index}.{spec['serviceName']}:{base}" for index in range(min(3, spec["replicas"]))]
        if seeds != first:
            fault(f"{name}: seeds are {seeds}, the first pods are {first}")
        if not settings["transport"]["listen"].startswith("[::]:"):
            fault(f"{name}: transport.listen must be [::]: pods have IPv4 or IPv6 addresses, or both")
        if settings["cluster"]["bootstrap_expect"] > spec["replicas"]:
            fault(f"{name}: bootstrap_expect is more than the replicas: no layout would ever be made")

        ports = {port["name"]: port for port in container["ports"]}
        for service in services.values():
            for port in service["spec"]["ports"]:
                target = ports.get(port["targetPort"], {})
                if "protocol" not in port or (target.get("containerPort"), target.get("protocol")) != (port["port"], port["protocol"]):
                    fault(f"service {service['metadata']['name']}: port {port['port']} leads to no such port of the pod")
    for image in re.findall(r"^FROM\s+(\S+)", dockerfile, re.M):
        stage = re.search(rf"\sAS\s+{re.escape(image)}$", dockerfile, re.M)
        if not stage and (":" not in image or image.endswith(":latest")):
            fault(f"Dockerfile: {image} names no version")
    if not re.search(r"\bstrip (\S+)$.*^COPY --from=build /build/\1 ", dockerfile, re.M | re.S):
        fault("Dockerfile: the binary of the image is not stripped")
    return faults


def stop_faults(name: str, pod: Any, documents: list[Any], settings: Any) -> Iterator[str]:
    """What keeps a deleted pod from handing over its data, or the mesh from healing."""
    container = pod["containers"][0]
    account = next((it["value"] for it in container["env"] if it["name"] == "MESHWORK_POD_ACCOUNT"), None)
    if account not in [mount["mountPath"] for mount in container["volumeMounts"]]:
        yield "MESHWORK_POD_ACCOUNT names no mounted volume"
    rule = {"apiGroups": ["apps"], "resources": ["statefulsets/scale"], "resourceNames": [name], "verbs": ["get"]}
    roles = [role["metadata"]["name"] for role in of_kind(documents, "Role") if role["rules"] == [rule]]
    bindings = [it for it in of_kind(documents, "RoleBinding") if it["roleRef"]["name"] in roles]
    if pod.get("serviceAccountName", "default") not in [it["name"] for binding in bindings for it in binding["subjects"]]:
        yield "the account of its pods may not read its scale, or may do more"
    for policy in of_kind(documents, "NetworkPolicy"):
        if not any({"protocol": "TCP", "port": 6443} in it.get("ports", []) for it in policy["spec"]["egress"]):
            yield "the network policy blocks the API server"
    wait = int(settings.get("node", {}).get("leave_timeout", "600s").removesuffix("s"))
    if pod.get("terminationGracePeriodSeconds", 30) < wait + DRAIN_SECONDS + SPARE_SECONDS:
        yield "grace is shorter than node.leave_timeout and the drain"
    if any("terminationGracePeriodSeconds" not in container[probe] for probe in ("startupProbe", "livenessProbe")):
        yield "a node that hangs would get the long grace period"
    if not settings["cluster"].keys() >= {"replace_after", "remove_after"}:
        yield "self-healing is off"


def check_container(name, container, pod, volumes, configs, settings, fault):
    image = container["image"]
    if ":" not in image.rsplit("/", 1)[-1] and "@" not in image or image.endswith(":latest"):
        fault(f"{name}: image {image} names no version")
    security = {**pod.get("securityContext", {}), **container.get("securityContext", {})}
    wanted = {
        "runAsNonRoot": True,
        "runAsUser": 65532,
        "readOnlyRootFilesystem": True,
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }
    for key, value in wanted.items():
        if security.get(key) != value:
            fault(f"{name}: {key} must be {value}")
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        command = container.get(probe, {}).get("exec", {}).get("command")
        if command not in PROBE_COMMANDS:
            fault(f"{name}: {probe} runs {command}")

    resources = container["resources"]
    if resources["requests"].get("memory") != resources["limits"].get("memory"):
        fault(f"{name}: memory request and limit differ")
    if "cpu" in resources["limits"]:
        fault(f"{name}: a CPU limit would throttle a shard in the middle of a batch")

    for port in container["ports"]:
        if "protocol" not in port:
            fault(f"{name}: port {port['containerPort']} names no protocol")
    base = int(settings["transport"]["listen"].rsplit(":", 1)[1])
    shards = int(resources["requests"]["cpu"])
    ports = [port["containerPort"] for port in container["ports"] if port.get("protocol") == "UDP"]
    if ports != [base + shard for shard in range(shards)] or shards > PORT_COUNT_MAX:
        fault(f"{name}: UDP ports {ports} are not {base} + shard for {shards} shards (the CPU request)")

    environment = {entry["name"]: entry for entry in container["env"]}
    if environment.get("MESHWORK_TRANSPORT__ADVERTISE", {}).get("value") != f"$(POD_IP):{base}":
        fault(f"{name}: MESHWORK_TRANSPORT__ADVERTISE must be the pod's address and port {base}")
    if list(environment).index("POD_IP") > list(environment).index("MESHWORK_TRANSPORT__ADVERTISE"):
        fault(f"{name}: POD_IP must stand before its use, or it is not expanded")

    mounts = {mount["name"]: mount for mount in container["volumeMounts"]}
    if set(mounts) != set(volumes):
        fault(f"{name}: mounts {sorted(mounts)} are not the volumes {sorted(volumes)}")
    if any("subPath" in mount for mount in mounts.values()):
        fault(f"{name}: a subPath mount never sees a renewed certificate")
    path = container["args"][container["args"].index("--config") + 1]
    folder, file = path.rsplit("/", 1)
    mounted = [volumes[mount["name"]] for mount in mounts.values() if mount["mountPath"] == folder]
    config_name = mounted[0].get("configMap", {}).get("name") if mounted else None
    if configs and file not in configs.get(config_name, {}).get("data", {}):
        fault(f"{name}: --config {path} is no file of a mounted ConfigMap")
    secrets = [mount["mountPath"] for mount in mounts.values() if "secret" in volumes.get(mount["name"], {})]
    for key in ("ca", "cert", "key"):
        if settings["tls"][key].rsplit("/", 1)[0] not in secrets:
            fault(f"{name}: tls.{key} is not below the mounted secret")


def check_surfaces(name, container, volumes, documents, settings, fault):
    """Disk, Redis port, metrics and certificates: each wants something of another object."""
    mounts = {mount["mountPath"]: volumes.get(mount["name"], {}) for mount in container["volumeMounts"]}

    def below(path, what):
        return any(path.startswith(f"{folder}/") and what in volume for folder, volume in mounts.items())

    disk = settings.get("node", {}).get("data_dir")
    if disk and not below(disk, "spec"):
        fault(f"{name}: node.data_dir {disk} is on no disk of the pod: name a volumeClaimTemplate that is mounted there")
    durable = [space["name"] for space in settings.get("namespace", []) if space.get("ack", "mem") != "mem"]
    if durable and not disk:
        fault(f"{name}: namespaces {durable} want a disk, and the pods have none")

    ports = {(port["containerPort"], port.get("protocol")) for port in container["ports"]}
    for section in ("http", "resp"):
        listen, tokens = settings.get(section, {}).get("listen", "off"), settings.get(section, {}).get("tokens")
        if listen == "off" or listen.startswith("127.0.0.1:"):
            continue
        if not tokens or not below(tokens, "secret"):
            fault(f"{name}: {section}.listen is open to other pods, and {section}.tokens is not below a mounted secret")
        if (int(listen.rsplit(":", 1)[1]), "TCP") not in ports:
            fault(f"{name}: {section}.listen {listen} is no TCP port of the container")
    if any(entry["name"] == "MESHWORK_HTTP__LISTEN" for entry in container["env"]):
        fault(f"{name}: the probes would ask the address in MESHWORK_HTTP__LISTEN: use --set=http.listen=")

    for policy in of_kind(documents, "NetworkPolicy"):
        allowed = [port for rule in policy["spec"]["ingress"] for port in rule["ports"]]
        for number, protocol in sorted(ports):
            if not any(rule["protocol"] == protocol and rule["port"] <= number <= rule.get("endPort", rule["port"]) for rule in allowed):
                fault(f"NetworkPolicy {policy['metadata']['name']}: nobody may reach {protocol} port {number}")

    services = of_kind(documents, "Service")
    hosts = [host for certificate in of_kind(documents, "Certificate") for host in certificate["spec"].get("dnsNames", [])]
    for monitor in of_kind(documents, "ServiceMonitor"):
        found = [service for service in services if selects(monitor["spec"]["selector"]["matchLabels"], service["metadata"]["labels"])]
        named = {port["name"] for service in found for port in service["spec"]["ports"]}
        for endpoint in monitor["spec"]["endpoints"]:
            if endpoint["port"] not in named:
                fault(f"ServiceMonitor {monitor['metadata']['name']}: no service that it selects has a port {endpoint['port']}")
            if hosts and endpoint["tlsConfig"]["serverName"] not in hosts:
                fault(f"ServiceMonitor {monitor['metadata']['name']}: no certificate names {endpoint['tlsConfig']['serverName']}")
    for certificate in of_kind(documents, "Certificate"):
        for uri in certificate["spec"].get("uris", []):
            if not uri.startswith(f"meshwork://{settings['cluster']['name']}/"):
                fault(f"Certificate {certificate['metadata']['name']}: {uri} is not of cluster {settings['cluster']['name']}")


def load(path):
    return [document for document in yaml.safe_load_all(pathlib.Path(path).read_text()) if document]


def settings_of(documents):
    """The settings as rendered; the file itself where nothing was rendered."""
    for config in of_kind(documents, "ConfigMap"):
        if "meshwork.toml" in config.get("data", {}):
            return tomllib.loads(config["data"]["meshwork.toml"])
    return tomllib.loads((HERE / "base/meshwork.toml").read_text())


def plant(documents, path, value):
    """Sets, or with None removes, what is at `path`: the object's kind and name, then keys."""
    place = next(it for it in documents if (it["kind"], it["metadata"]["name"]) == path[:2])
    for folder in path[2:-1]:
        place = place[folder]
    if value is None:
        del place[path[-1]]
    else:
        place[path[-1]] = value


def self_test(complete):
    """Breaks good sets in every way the checks claim to see."""
    names = ("service", "statefulset", "poddisruptionbudget", "role")
    good = [document for name in names for document in load(HERE / f"base/{name}.yaml")]
    settings, dockerfile = settings_of(good), (HERE / "Dockerfile").read_text()
    assert check(good, settings, dockerfile) == [], check(good, settings, dockerfile)

    service, budget, nodes = (("Service", "meshwork"), ("PodDisruptionBudget", "meshwork"), ("StatefulSet", "meshwork"))
    pod = (*nodes, "spec", "template", "spec")
    inside = (*pod, "containers", 0)
    planted = [
        ((*nodes, "spec", "selector", "matchLabels", "app.kubernetes.io/name"), "other"),
        ((*nodes, "spec", "serviceName"), "other"),
        ((*nodes, "spec", "replicas"), 1),
        ((*service, "spec", "clusterIP"), "10.0.0.1"),
        ((*service, "spec", "publishNotReadyAddresses"), False),
        ((*service, "spec", "selector", "app.kubernetes.io/name"), "other"),
        ((*service, "spec", "ports", 0, "protocol"), None),
        ((*service, "spec", "ports", 0, "port"), 7480),
        ((*budget, "spec", "maxUnavailable"), 3),
        ((*budget, "spec", "selector", "matchLabels", "app.kubernetes.io/name"), "other"),
        ((*pod, "terminationGracePeriodSeconds"), 49),
        ((*pod, "terminationGracePeriodSeconds"), 3600),
        ((*pod, "serviceAccountName"), "other"),
        ((*pod, "topologySpreadConstraints", 1, "whenUnsatisfiable"), "ScheduleAnyway"),
        (("Role", "meshwork-scale", "rules", 0, "resources"), ["statefulsets"]),
        ((*inside, "livenessProbe", "terminationGracePeriodSeconds"), None),
        ((*inside, "volumeMounts", 2, "mountPath"), "/elsewhere"),
        ((*pod, "automountServiceAccountToken"), None),
        ((*pod, "enableServiceLinks"), None),
        ((*pod, "securityContext", "runAsNonRoot"), None),
        ((*pod, "topologySpreadConstraints", 0, "labelSelector", "matchLabels", "app.kubernetes.io/name"), "other"),
        ((*pod, "volumes", 1, "name"), "other"),
        ((*inside, "image"), "meshwork:latest"),
        ((*inside, "image"), "registry.example:5000/meshwork"),
        ((*inside, "securityContext", "readOnlyRootFilesystem"), False),
        ((*inside, "securityContext", "capabilities", "drop"), ["NET_RAW"]),
        ((*inside, "livenessProbe", "exec", "command"), ["sh", "-c", "true"]),
        ((*inside, "readinessProbe"), None),
        ((*inside, "ports", 0, "protocol"), None),
        ((*inside, "ports", 1, "containerPort"), 7480),
        ((*inside, "resources", "requests", "cpu"), "4"),
        ((*inside, "resources", "requests", "memory"), "2Gi"),
        ((*inside, "resources", "limits", "cpu"), "1"),
        ((*inside, "env", 3, "value"), "0.0.0.0:7400"),
        ((*inside, "env", 1), {"name": "MESHWORK_CLUSTER__BOOTSTRAP_EXPECT", "value": "4"}),
        ((*inside, "env", 1), {"name": "MESHWORK_HTTP__LISTEN", "value": "127.0.0.1:7480"}),
        ((*inside, "env", 1), {"name": "MESHWORK_NODE__DATA_DIR", "value": "/var/lib/meshwork"}),
        ((*inside, "env", 1), {"name": "MESHWORK_RESP__LISTEN", "value": "[::]:6379"}),
        ((*inside, "volumeMounts", 1, "subPath"), "ca.pem"),
        ((*inside, "volumeMounts", 1, "mountPath"), "/elsewhere"),
    ]
    planted_settings = [
        ("transport", "seeds", ["a:7400"]),
        ("cluster", "bootstrap_expect", 5),
        ("transport", "listen", "[::]:7500"),
        ("transport", "listen", "0.0.0.0:7400"),
    ]
    for section, key, value in planted_settings:
        broken = copy.deepcopy(settings)
        broken[section][key] = value
        assert check(good, broken, dockerfile), f"nothing found wrong with {section}.{key} = {value}"
    durable = {**settings, "namespace": [{"name": "orders", "ack": "fsync"}]}
    assert check(good, durable, dockerfile), "nothing found wrong with a durable namespace without a disk"
    assert check(good, settings, dockerfile + "FROM debian:latest\n"), "nothing found wrong with an image without version"
    assert check(good, settings, dockerfile.replace("strip ", "ls ")), "nothing found wrong with an image that is not stripped"

    sets = [(good, settings, planted)]
    if complete:
        whole = load(complete)
        assert check(whole, settings_of(whole), dockerfile) == [], check(whole, settings_of(whole), dockerfile)
        monitor, certificate = ("ServiceMonitor", "meshwork"), ("Certificate", "meshwork-node")
        sets.append((whole, settings_of(whole), [
            ((*nodes, "spec", "volumeClaimTemplates"), None),
            ((*pod, "topologySpreadConstraints", 0, "minDomains"), None),
            ((*pod, "topologySpreadConstraints", 1, "nodeTaintsPolicy"), None),
            ((*inside, "ports"), [port for port in container_of(whole)["ports"] if port["name"] != "redis"]),
            ((*pod, "volumes"), [volume for volume in pod_of(whole)["volumes"] if volume["name"] != "tokens"]),
            (("NetworkPolicy", "meshwork", "spec", "ingress", 0, "ports", 0, "endPort"), None),
            (("NetworkPolicy", "meshwork", "spec", "ingress", 1, "ports"), []),
            (("NetworkPolicy", "meshwork", "spec", "egress", 2), None),
            ((*monitor, "spec", "selector", "matchLabels", "app.kubernetes.io/component"), "other"),
            ((*monitor, "spec", "endpoints", 0, "tlsConfig", "serverName"), "other"),
            ((*certificate, "spec", "uris"), ["meshwork://other/node/*"]),
        ]))
    for documents, settings, faults in sets:
        for path, value in faults:
            broken = copy.deepcopy(documents)
            plant(broken, path, value)
            assert check(broken, settings, dockerfile), f"nothing found wrong with {path} = {value}"
    count = sum(len(faults) for _, _, faults in sets) + len(planted_settings) + 3
    print(f"k8s: checks.py: each of {count} planted faults is found")


def settings_fault(meshwork, documents):
    """What the program says against the pods' settings, or None."""
    container = container_of(documents)
    written = (it["data"]["meshwork.toml"] for it in of_kind(documents, "ConfigMap") if "meshwork.toml" in it["data"])
    config = next(written, None) or (HERE / "base/meshwork.toml").read_text()
    environment = {entry["name"]: entry.get("value", "1") for entry in container["env"]}
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file, tempfile.TemporaryDirectory() as folder:
        if "[[region]]" in config:
            # The program reads the authority of each region.
            subprocess.run([meshwork, "cert", "init", "--cluster", "other", "--dir", folder], capture_output=True, check=True)
            config = re.sub(r"/etc/meshwork/config/region-\S+\.pem", f"{folder}/ca.pem", config)
        file.write(config)
        file.flush()
        command = [meshwork, "config", "show", "--config", file.name]
        command += [argument for argument in container["args"] if argument.startswith("--set=")]
        answer = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    return answer.stderr.strip() if answer.returncode else None


def check_settings(meshwork, paths):
    status = 0
    for path in paths:
        documents = load(path)
        fault = settings_fault(meshwork, documents)
        if fault:
            print(f"k8s: {path}: {fault}", file=sys.stderr)
            status = 1
        broken = copy.deepcopy(documents)
        container_of(broken)["env"].append({"name": "MESHWORK_NODE__ZOEN", "value": "a"})
        assert settings_fault(meshwork, broken), "nothing found wrong with an unknown setting"
    if not status:
        print(f"k8s: {meshwork} knows the settings of all {len(paths)} sets of manifests")
    return status


def main():
    if sys.argv[1:2] == ["--settings"]:
        return check_settings(sys.argv[2], sys.argv[3:])
    if sys.argv[1:2] == ["--self-test"]:
        self_test(sys.argv[2] if len(sys.argv) > 2 else None)
        return 0
    status = 0
    for path in sys.argv[1:]:
        documents = load(path)
        faults = check(documents, settings_of(documents), (HERE / "Dockerfile").read_text())
        for fault in faults:
            print(f"k8s: {path}: {fault}", file=sys.stderr)
        status = status or bool(faults)
        if not faults:
            print(f"k8s: checks.py {pathlib.Path(path).name}: {len(documents)} objects fit each other")
    return int(status)


if __name__ == "__main__":
    sys.exit(main())

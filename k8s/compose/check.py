#!/usr/bin/env python3
"""Finds mistakes in compose.yaml that its schema allows.

Usage: check.py COMPOSE.json   (the output of `docker compose config --format json`)
"""
import copy
import json
import pathlib
import sys
from collections.abc import Iterator
from typing import Any


def faults(services: dict[str, Any]) -> Iterator[str]:
    nodes = {name: it for name, it in services.items() if (it.get("command") or [""])[0] == "serve"}
    prepared = {volume["source"] for volume in services["setup"]["volumes"]}
    disks: set[str | None] = set()
    for name, node in nodes.items():
        environment = node["environment"]
        volumes = {volume["target"]: volume["source"] for volume in node["volumes"]}
        if node.get("hostname") != name:
            yield f"{name}: a node takes its name from `hostname`, so set it to {name}"
        if environment["MESHWORK_TRANSPORT__SEEDS"] != ",".join(f"{other}:7400" for other in nodes):
            yield f"{name}: the seeds are not the nodes {list(nodes)}"
        for setting in ("DEFAULT_DURABLE", "REPLACE_AFTER", "REMOVE_AFTER"):
            if f"MESHWORK_CLUSTER__{setting}" not in environment:
                yield f"{name}: MESHWORK_CLUSTER__{setting} is not set"
        disk = volumes.get(environment["MESHWORK_NODE__DATA_DIR"])
        if disk not in prepared - disks:
            yield f"{name}: its data needs a volume of its own, which `setup` mounts too"
        disks.add(disk)
        if any(port.get("host_ip") != "127.0.0.1" for port in node["ports"]):
            yield f"{name}: a port is published beyond this machine"


def main(path: pathlib.Path) -> int:
    services = json.loads(path.read_text())["services"]
    found = list(faults(services))
    planted = {"hostname": "other", "volumes": services["mesh-0"]["volumes"], "ports": [{"target": 6379}]}
    for key, value in planted.items():
        broken = copy.deepcopy(services)
        broken["mesh-1"][key] = value
        if not any(faults(broken)):
            found.append(f"nothing found wrong with {key} = {value}")
    for fault in found:
        print(f"k8s: compose.yaml: {fault}", file=sys.stderr)
    if not found:
        print(f"k8s: compose.yaml: valid, and its {len(services)} services fit each other")
    return int(bool(found))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    sys.exit(main(pathlib.Path(sys.argv[1])))

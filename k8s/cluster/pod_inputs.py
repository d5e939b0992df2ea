"""The variables and volumes that a pod's specification asks for."""
import base64
import math
import os
import pathlib
import re

from api import HOST, Api, Failure, Object
from network import API_SERVICE
from programs import run

UNITS = {"": 1, "m": 1e-3, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12, "Ki": 2**10, "Mi": 2**20, "Gi": 2**30, "Ti": 2**40}
ZONE = "topology.kubernetes.io/zone"


def quantity(text: str) -> float:
    unit = text.lstrip("0123456789.")
    return float(text.removesuffix(unit)) * UNITS[unit]


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces $(NAME) and $$, as Kubernetes does in commands and variables."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda it: variables.get(it[1], it[0]) if it[1] else "$", text)


class PodInputs:
    """Each method fails while an object that it needs is missing."""

    def __init__(self, api: Api, pod: Object, address: str, disks: pathlib.Path) -> None:
        self._api, self._disks = api, disks
        self._pod = {**pod, "status": {"podIP": address, "hostIP": HOST}}
        self._base = f"/api/v1/namespaces/{pod['metadata']['namespace']}"
        self._group: int | None = pod["spec"].get("securityContext", {}).get("fsGroup")
        self._volumes: list[Object] = pod["spec"].get("volumes", [])

    def environment(self, container: Object) -> dict[str, str]:
        variables = {"KUBERNETES_SERVICE_HOST": API_SERVICE, "KUBERNETES_SERVICE_PORT": "443"}
        for source in container.get("envFrom", []):
            kind = "secret" if "secretRef" in source else "configMap"
            for name, value in self._data(kind, source[f"{kind}Ref"]).items():
                variables[source.get("prefix", "") + name] = value.decode()
        for entry in container.get("env", []):
            if "valueFrom" not in entry:
                variables[entry["name"]] = expand(entry.get("value", ""), variables)
                continue
            (kind, source), = entry["valueFrom"].items()
            if kind == "fieldRef":
                variables[entry["name"]] = self._field(source["fieldPath"])
            elif kind == "resourceFieldRef":
                section, name = source["resource"].split(".")
                amount = quantity(container["resources"][section][name])
                variables[entry["name"]] = str(math.ceil(amount / (quantity(source["divisor"]) or 1)))
            else:
                item = {"key": source["key"], "path": entry["name"]}
                found = self._data(kind.removesuffix("KeyRef"), {**source, "items": [item]})
                variables |= {name: value.decode() for name, value in found.items()}
        return variables

    def volumes(self) -> dict[str, tuple[pathlib.Path, bool]]:
        """Prepares the volumes. Returns the folder of each, and whether it is writable."""
        self.write_files()
        found = {}
        for volume in self._volumes:
            folder = self._folder(volume)
            if claim := volume.get("persistentVolumeClaim"):
                bound = self._api.call("GET", f"{self._base}/persistentvolumeclaims/{claim['claimName']}")
                folder = self._disks / bound["spec"]["volumeName"]
            folder.mkdir(parents=True, exist_ok=True)
            if "emptyDir" in volume:
                folder.chmod(0o777)
            writable = bool(claim) or "emptyDir" in volume
            if writable and self._group is not None:
                run("chgrp", "-R", self._group, folder)
                run("chmod", "-R", "g+rwX", folder)
                run("chmod", "g+s", folder)
            found[volume["name"]] = folder, writable
        return found

    def write_files(self) -> None:
        """Brings the volumes of Secrets, ConfigMaps and tokens up to date."""
        for volume in self._volumes:
            (kind,) = volume.keys() - {"name"}
            if kind in ("emptyDir", "persistentVolumeClaim"):
                continue
            for name, data in self._files(kind, volume[kind]).items():
                file = self._folder(volume) / name
                if file.exists() and file.read_bytes() == data:
                    continue
                file.parent.mkdir(parents=True, exist_ok=True)
                new = file.with_name("..new")
                new.write_bytes(data)
                new.chmod(volume[kind]["defaultMode"] | (0 if self._group is None else 0o440))
                os.chown(new, 0, self._group or 0)
                new.replace(file)

    def _folder(self, volume: Object) -> pathlib.Path:
        return self._disks / self._pod["metadata"]["uid"] / volume["name"]

    def _files(self, kind: str, source: Object) -> dict[str, bytes]:
        if kind in ("secret", "configMap"):
            return self._data(kind, source)
        if kind == "downwardAPI":
            return {it["path"]: self._field(it["fieldRef"]["fieldPath"]).encode() for it in source["items"]}
        if kind == "serviceAccountToken":
            return {source["path"]: self._token(source).encode()}
        if kind == "projected":
            parts = [self._files(*entry) for part in source["sources"] for entry in part.items()]
            return {name: data for part in parts for name, data in part.items()}
        raise Failure(f"this kubelet has no volumes of the kind {kind}")

    def _data(self, kind: str, source: Object) -> dict[str, bytes]:
        name = source.get("secretName") or source["name"]
        found = self._api.find(f"{self._base}/{kind.lower()}s/{name}")
        if not found and not source.get("optional"):
            raise Failure(f'{kind} "{name}" not found')
        texts = (found or {}).get("data", {})
        data = {key: base64.b64decode(text) if kind == "secret" else text.encode() for key, text in texts.items()}
        keys = {it["path"]: it["key"] for it in source.get("items", [])} or {key: key for key in data}
        if (missing := set(keys.values()) - data.keys()) and not source.get("optional"):
            raise Failure(f'{kind} "{name}" lacks {sorted(missing)}')
        return {path: data[key] for path, key in keys.items() if key in data}

    def _token(self, source: Object) -> str:
        meta, account = self._pod["metadata"], self._pod["spec"]["serviceAccountName"]
        request = {
            "audiences": [source["audience"]] if "audience" in source else [],
            "expirationSeconds": source["expirationSeconds"],
            "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": meta["name"], "uid": meta["uid"]},
        }
        issued = self._api.call("POST", f"{self._base}/serviceaccounts/{account}/token", {"spec": request})
        return issued["status"]["token"]

    def _field(self, path: str) -> str:
        if entry := re.fullmatch(r"metadata\.(labels|annotations)\['(.*)'\]", path):
            owner = self._pod
            if entry[2] == ZONE:
                # Kubernetes copies this label from the machine to the pod since 1.35.
                owner = self._api.call("GET", f"/api/v1/nodes/{self._pod['spec']['nodeName']}")
            return owner["metadata"].get(entry[1], {}).get(entry[2], "")
        section, name = path.split(".")
        return self._pod[section][name]

"""Plays the machines: registers them, gives claims a local disk, and runs the pods that the scheduler assigns."""
import itertools
import pathlib

import streams
from api import HOST, Api, Failure, Object, background
from pod import Pod, Started
from pod_inputs import ZONE

HOSTNAME = "kubernetes.io/hostname"
ZONES = 3


class Kubelet:
    def __init__(self, api: Api, work: pathlib.Path, machines: int) -> None:
        self._api, self._work = api, work
        self._pods: dict[str, Pod] = {}
        self._disks: set[str] = set()
        self._numbers = itertools.count(1)
        for index in range(machines):
            self._register(f"machine-{index}", {ZONE: f"zone-{index % ZONES}"} if machines >= ZONES else {})
        api.call("POST", "/apis/storage.k8s.io/v1/storageclasses", {
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "meshwork.test/local", "volumeBindingMode": "WaitForFirstConsumer",
        })
        background(api.watch, "/api/v1/persistentvolumeclaims", self._provision)
        background(api.watch, "/api/v1/pods", self._sync)
        streams.serve(work, self._container)

    def _register(self, name: str, labels: dict[str, str]) -> None:
        size = {"cpu": "16", "memory": "64Gi", "pods": "110"}
        self._api.call("POST", "/api/v1/nodes", {
            "metadata": {"name": name, "labels": {HOSTNAME: name, "kubernetes.io/os": "linux", **labels}},
            "status": {
                "capacity": size, "allocatable": size, "conditions": [{"type": "Ready", "status": "True"}],
                "addresses": [{"type": "InternalIP", "address": HOST}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": streams.PORT}},
            },
        })

    def _provision(self, claims: list[Object]) -> None:
        for claim in claims:
            meta, spec = claim["metadata"], claim["spec"]
            name, machine = f"pvc-{meta['uid']}", meta.get("annotations", {}).get("volume.kubernetes.io/selected-node")
            if not machine or name in self._disks:
                continue
            term = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [machine]}]}
            self._api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": {
                "storageClassName": spec["storageClassName"], "accessModes": spec["accessModes"],
                "capacity": spec["resources"]["requests"], "local": {"path": str(self._work / "disks" / name)},
                "claimRef": {key: meta[key] for key in ("namespace", "name", "uid")},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            }})
            self._disks.add(name)

    def _sync(self, pods: list[Object]) -> None:
        assigned = {pod["metadata"]["uid"]: pod for pod in pods if pod["spec"].get("nodeName")}
        for uid in self._pods.keys() - assigned.keys():
            self._pods.pop(uid).delete(0)
        for uid, pod in assigned.items():
            if uid not in self._pods:
                self._pods[uid] = Pod(self._api, pod, next(self._numbers), self._work)
                background(self._pods[uid].live)
            if "deletionTimestamp" in pod["metadata"]:
                self._pods[uid].delete(pod["metadata"]["deletionGracePeriodSeconds"])

    def _container(self, pod_name: str, name: str) -> Started:
        for pod in list(self._pods.values()):
            if pod.name == pod_name and name in pod.started:
                return pod.started[name]
        raise Failure(f"the container {name} of {pod_name} has not started")

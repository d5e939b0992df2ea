"""The life of one pod: its init containers, then one container with probes and restarts, and its status."""
import contextlib
import dataclasses
import pathlib
import threading
import time

from api import Api, ApiError, Failure, Object
from network import PodNetwork
from pod_inputs import PodInputs
from runtime import Container, Output, Process, find_image

RESTART_DELAY = 10
VOLUME_PERIOD = 30


def _now() -> str:
    return time.strftime("%FT%TZ", time.gmtime())


class Probe:
    """A probe that the specification leaves out always passes."""

    def __init__(self, container: Container, spec: Object) -> None:
        self._container, self._spec = container, spec
        self._due = time.monotonic() + spec.get("initialDelaySeconds", 0)
        self._failures = 0
        self.passed, self.failed = not spec, False

    def run_if_due(self) -> None:
        if not self._spec or time.monotonic() < self._due:
            return
        self._due = time.monotonic() + self._spec["periodSeconds"]
        process = self._container.start(self._spec["exec"]["command"], False, Output())
        success = process.ended.wait(self._spec["timeoutSeconds"]) and process.code == 0
        process.stop(0)
        self._failures = 0 if success else self._failures + 1
        self.failed = self._failures >= self._spec["failureThreshold"]
        self.passed = success or (self.passed and not self.failed)


@dataclasses.dataclass
class Started:
    """A container that runs, or has run."""

    spec: Object
    container: Container
    process: Process
    log: pathlib.Path


class Pod:
    def __init__(self, api: Api, pod: Object, number: int, work: pathlib.Path) -> None:
        self._api, self._pod, self._number, self._work = api, pod, number, work
        self._meta, self._spec = pod["metadata"], pod["spec"]
        self.name = "{namespace}/{name}".format(**self._meta)
        self.started: dict[str, Started] = {}
        self._path = "/api/v1/namespaces/{namespace}/pods/{name}".format(**self._meta)
        self._network = PodNetwork(number, self._spec.get("hostname", self._meta["name"]))
        self._inputs = PodInputs(api, pod, self._network.address, work / "disks")
        self._deleted = threading.Event()
        self._grace: int = self._spec["terminationGracePeriodSeconds"]
        self._phase = "Pending"
        self._containers: list[Object] = self._spec.get("initContainers", []) + self._spec["containers"]
        self._statuses: dict[str, Object] = {
            it["name"]: {"name": it["name"], "image": it["image"], "imageID": "", "ready": False, "restartCount": 0,
                         "state": {"waiting": {"reason": "PodInitializing"}}}
            for it in self._containers
        }

    def delete(self, grace: int) -> None:
        self._grace = grace
        self._deleted.set()

    def live(self) -> None:
        """Returns when the pod is deleted."""
        self._phase = "Succeeded" if all(map(self._complete, self._containers)) else "Failed"
        self._report()
        self._network.remove()
        for started in self.started.values():
            started.container.remove()
        self._deleted.wait()
        self._change("DELETE", self._path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self._meta["uid"]}})

    def _create(self, spec: Object) -> Container | None:
        """Waits for missing Secrets. Returns None if the pod is deleted first."""
        while not self._deleted.is_set():
            try:
                if len(self._spec["containers"]) > 1 or "restartPolicy" in spec:
                    raise Failure("this kubelet runs no sidecars")
                if any("exec" not in probe for name, probe in spec.items() if name.endswith("Probe")):
                    raise Failure("this kubelet runs only probes that are commands")
                image = find_image(spec["image"], self._work / "images")
                return Container(self._pod, spec, image, self._inputs, self._network)
            except Failure as error:
                self._set_status(spec, state={"waiting": {"reason": "ContainerCreating", "message": str(error)}})
                self._deleted.wait(2)
        return None

    def _complete(self, spec: Object) -> bool:
        """Runs a container as often as the restart policy says. Returns whether its last run succeeded."""
        container, status = self._create(spec), self._statuses[spec["name"]]
        policy, is_main = self._spec["restartPolicy"], spec is self._containers[-1]
        log = self._work / "log" / f"{self.name.replace('/', '.')}.{self._number}.{spec['name']}"
        while container and not self._deleted.is_set():
            log.touch()
            process, began = container.start(container.command, spec.get("tty", False), log), _now()
            if not spec.get("stdin"):
                process.close_input()
            self.started[spec["name"]] = Started(spec, container, process, log)
            self._phase = "Running" if is_main else "Pending"
            self._set_status(spec, state={"running": {"startedAt": began}}, containerID=f"process://{process.pid}")
            self._supervise(spec, container, process)
            # A container that fails a probe gets the grace period of that probe.
            probe = {} if self._deleted.is_set() else spec.get("livenessProbe", {})
            process.stop(probe.get("terminationGracePeriodSeconds", self._grace))
            reason = "Error" if process.code else "Completed"
            end = {"terminated": {"exitCode": process.code, "reason": reason, "startedAt": began, "finishedAt": _now()}}
            restarts = policy != "Never" if process.code else policy == "Always" and is_main
            if self._deleted.is_set() or not restarts:
                status.update(state=end, ready=False)
                return process.code == 0
            self._set_status(spec, state={"waiting": {"reason": "CrashLoopBackOff"}}, lastState=end, ready=False,
                             restartCount=status["restartCount"] + 1)
            self._deleted.wait(RESTART_DELAY)
        return False

    def _supervise(self, spec: Object, container: Container, process: Process) -> None:
        """Returns when the process has ended, or must be stopped."""
        startup, liveness, readiness = (
            Probe(container, spec.get(f"{kind}Probe", {})) for kind in ("startup", "liveness", "readiness")
        )
        refreshed = time.monotonic()
        while not (process.ended.wait(0.3) or self._deleted.is_set() or startup.failed or liveness.failed):
            for probe in (liveness, readiness) if startup.passed else (startup,):
                probe.run_if_due()
            self._set_status(spec, ready=startup.passed and readiness.passed)
            if time.monotonic() > refreshed + VOLUME_PERIOD:
                refreshed = time.monotonic()
                # A running pod keeps the files of a deleted Secret.
                with contextlib.suppress(Failure):
                    self._inputs.write_files()

    def _set_status(self, spec: Object, **fields: object) -> None:
        status = self._statuses[spec["name"]]
        if status | fields != status:
            status.update(fields)
            self._report()

    def _report(self) -> None:
        statuses, first = list(self._statuses.values()), len(self._spec.get("initContainers", []))
        condition = {"status": str(statuses[-1]["ready"]), "lastTransitionTime": _now()}
        self._change("PATCH", f"{self._path}/status", {"metadata": {"uid": self._meta["uid"]}, "status": {
            "phase": self._phase, "podIP": self._network.address, "podIPs": [{"ip": self._network.address}],
            "conditions": [{"type": kind, **condition} for kind in ("Ready", "ContainersReady")],
            "initContainerStatuses": statuses[:first], "containerStatuses": statuses[first:],
        }})

    def _change(self, method: str, path: str, body: Object) -> None:
        try:
            self._api.call(method, path, body)
        except ApiError:
            # The pod may be gone, or have a successor of its name.
            current = self._api.find(self._path)
            if current and current["metadata"]["uid"] == self._meta["uid"]:
                raise

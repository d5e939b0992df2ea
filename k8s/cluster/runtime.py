"""Plays the container runtime. A container is a process with its own root folder and user."""
import contextlib
import dataclasses
import os
import pathlib
import queue
import shutil
import subprocess
import tempfile
import threading

from api import Failure, Object, background
from network import PodNetwork, resolver
from pod_inputs import PodInputs, expand, quantity
from programs import run
from terminal import resize

STDOUT, STDERR = 1, 2
# Pieces of output, each with its stream. None follows the last.
Output = queue.SimpleQueue[tuple[int, bytes] | None]


@dataclasses.dataclass
class Image:
    """Files of this machine that stand in for an image."""

    programs: dict[str, pathlib.Path]
    folders: list[str]
    entrypoint: list[str]
    user: int


def find_image(reference: str, images: pathlib.Path) -> Image:
    """`images` has a binary of meshwork for some tags, and `latest` for all others."""
    name, _, tag = reference.split("@")[0].split("/")[-1].partition(":")
    libraries = ["/lib", "/lib64", "/usr/lib"]
    if name == "meshwork":
        # As in k8s/Dockerfile, there is no shell.
        binary = images / (tag if (images / tag).is_file() else "latest")
        return Image({"meshwork": binary}, libraries, ["meshwork"], 65532)
    if name in ("redis", "valkey") and (client := shutil.which("redis-cli")):
        programs = dict.fromkeys(("redis-cli", f"{name}-cli"), pathlib.Path(client))
        return Image(programs, [*libraries, "/bin", "/usr/bin"], [], 0)
    raise Failure(f"this kubelet has no image {reference}; it has meshwork, redis and valkey")


class Process:
    """A running program. As in a real runtime, a reader misses the output from before it attached."""

    def __init__(self, command: list[str], environment: dict[str, str], tty: bool, sink: pathlib.Path | Output) -> None:
        self.ended = threading.Event()
        self.code = 0
        self._lock = threading.Lock()
        self._log = sink if isinstance(sink, pathlib.Path) else pathlib.Path(os.devnull)
        self._readers = [] if isinstance(sink, pathlib.Path) else [sink]
        if tty:
            terminal, stdin = os.openpty()
            stdout = stderr = stdin
            keyboard, outputs = os.dup(terminal), {STDOUT: terminal}
        else:
            (stdin, keyboard), (out, stdout), (errors, stderr) = os.pipe(), os.pipe(), os.pipe()
            outputs = {STDOUT: out, STDERR: errors}
        self._input = os.fdopen(keyboard, "wb")
        # Only a controlling terminal turns Ctrl-C into SIGINT.
        session = ["setsid", "--ctty"] if tty else []
        self._child = subprocess.Popen([*session, *command], env=environment, stdin=stdin, stdout=stdout, stderr=stderr,
                                       start_new_session=not tty)
        self.pid = self._child.pid
        for descriptor in {stdin, stdout, stderr}:
            os.close(descriptor)
        background(self._finish, [background(self._copy, *it) for it in outputs.items()])

    def attach(self, reader: Output) -> None:
        with self._lock:
            if self.ended.is_set():
                raise Failure("the container has ended")
            self._readers.append(reader)

    def write(self, data: bytes) -> None:
        # The program need not read its input.
        with contextlib.suppress(OSError, ValueError):
            self._input.write(data)
            self._input.flush()

    def resize(self, rows: int, columns: int) -> None:
        """As in a real runtime, the terminal has no size before this call."""
        with contextlib.suppress(OSError, ValueError):
            resize(self._input.fileno(), rows, columns)

    def close_input(self) -> None:
        with contextlib.suppress(OSError):
            self._input.close()

    def stop(self, grace: float) -> None:
        self._child.terminate()
        if not self.ended.wait(grace):
            self._child.kill()
            self.ended.wait()

    def _copy(self, stream: int, descriptor: int) -> None:
        # A terminal reports its end as an error.
        with self._log.open("ab", 0) as log, os.fdopen(descriptor, "rb", 0) as source, contextlib.suppress(OSError):
            while data := source.read(1 << 15):
                log.write(data)
                for reader in self._readers:
                    reader.put((stream, data))

    def _finish(self, copiers: list[threading.Thread]) -> None:
        code = self._child.wait()
        for copier in copiers:
            copier.join(30)
        self.close_input()
        with self._lock:
            self.code = code if code >= 0 else 128 - code
            self.ended.set()
            for reader in self._readers:
                reader.put(None)


class Container:
    def __init__(self, pod: Object, spec: Object, image: Image, inputs: PodInputs, network: PodNetwork) -> None:
        security = pod["spec"].get("securityContext", {}) | spec.get("securityContext", {})
        user = security.get("runAsUser", image.user)
        group = security.get("runAsGroup", image.user if user == image.user else 0)
        if security.get("runAsNonRoot") and user == 0:
            raise Failure("container has runAsNonRoot and image will run as root")
        path = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        self._environment = {"PATH": path, "HOME": "/", "HOSTNAME": network.hostname, **inputs.environment(spec)}
        words = spec.get("command", image.entrypoint) + spec.get("args", [])
        self.command = [expand(word, self._environment) for word in words]
        volumes = inputs.volumes()

        self._root = pathlib.Path(tempfile.mkdtemp(dir="/run"))
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", self._root)
        self._unpack(image)
        self._write("/etc/hosts", f"127.0.0.1 localhost\n{network.address} {network.hostname}\n")
        self._write("/etc/resolv.conf", resolver(pod["metadata"]["namespace"]))
        if limit := spec["resources"].get("limits", {}).get("memory"):
            # The node reads the limit, but nothing enforces it.
            self._write("/sys/fs/cgroup/memory.max", f"{quantity(limit):.0f}\n")
        for mount in spec.get("volumeMounts", []):
            folder, writable = volumes[mount["name"]]
            self._bind(folder / mount.get("subPath", ""), mount["mountPath"], writable and not mount.get("readOnly"))
        if security.get("readOnlyRootFilesystem"):
            run("mount", "-o", "remount,ro", self._root)
        self._enter = ["nsenter", *network.nsenter_flags, "chroot", f"--userspec={user}:{group}",
                       f"--groups={security.get('fsGroup', group)}", str(self._root)]

    def start(self, command: list[str], tty: bool, sink: pathlib.Path | Output) -> Process:
        return Process([*self._enter, *command], self._environment, tty, sink)

    def remove(self) -> None:
        run("umount", "--lazy", self._root)

    def _unpack(self, image: Image) -> None:
        for path in filter(os.path.exists, [*image.folders, "/proc", "/dev/null", "/dev/urandom"]):
            self._bind(pathlib.Path(path), path, writable=False)
        for name, program in image.programs.items():
            self._bind(program, f"/usr/local/bin/{name}", writable=False)
        self._write("/etc/nsswitch.conf", "hosts: files dns\n")
        (self._root / "tmp").mkdir()
        (self._root / "tmp").chmod(0o1777)

    def _write(self, path: str, text: str) -> None:
        file = self._root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def _bind(self, source: pathlib.Path, path: str, writable: bool) -> None:
        place = self._root / path.lstrip("/")
        if source.is_dir():
            place.mkdir(parents=True, exist_ok=True)
        elif not place.exists():
            self._write(path, "")
        run("mount", "--bind", "-o", "rw" if writable else "ro", source, place)

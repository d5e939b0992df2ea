"""Runs the pods of a StatefulSet as processes, each with a network, a host name, files and a user of its own.

All of that is made in the namespaces into which `isolate` moves this program, so the kernel removes it when the program ends.
"""
import hashlib
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time

import yaml

READY_WITHIN = 180
ZONES = 3
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# The work of a container runtime. Arguments: root folder, host name, address, user, SOURCE and PLACE of each mount, --, the command.
CONTAINER = """
set -eu
root=$1 name=$2 address=$3 user=$4
shift 4
echo "$name" >/proc/sys/kernel/hostname
ip link set lo up
ip link add eth0 type veth peer name "pod$$" netns 1
nsenter --target 1 --net ip link set "pod$$" master pods up
ip address add "$address/16" dev eth0
ip link set eth0 up
while [ "$1" != -- ]; do
  if [ -d "$1" ]; then mkdir -p "$root$2"; else mkdir -p "$(dirname "$root$2")" && touch "$root$2"; fi
  mount --bind "$1" "$root$2"
  shift 2
done
shift
exec chroot --userspec="$user:$user" --groups="$user" "$root" "$@"
"""


def isolate(arguments):
    """Runs this program again with `arguments`, in namespaces that end with it. If the machine cannot, returns the reason."""
    for program, package in (("ip", "iproute2"), ("unshare", "util-linux"), ("nsenter", "util-linux")):
        if not shutil.which(program):
            return f"no {program} (apt-get install {package})"
    spaces = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    tried = subprocess.run([*spaces, "true"], capture_output=True, text=True, check=False)
    if tried.returncode:
        return f"no network namespaces: {tried.stderr.strip()} (run it as root)"
    return os.execvp(spaces[0], [*spaces, sys.executable, sys.argv[0], *arguments])


def prepare():
    """Makes the bridge between the pods."""
    # The kernel drops signals to the first process of a namespace that has no handler for them.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    for line in ("link add pods type bridge", "link set pods up"):
        subprocess.run(["ip", *line.split()], check=True)


class Cluster:
    """The pods of one StatefulSet. All it knows is in its folder, so that each `kubectl` finds it."""

    def __init__(self, folder):
        self.folder = pathlib.Path(folder)
        self.documents = [it for it in yaml.safe_load_all((self.folder / "manifests.yaml").read_text()) if it]
        self.set = next(it for it in self.documents if it["kind"] == "StatefulSet")
        self.pod = self.set["spec"]["template"]["spec"]
        self.revision = hashlib.sha256((self.folder / "manifests.yaml").read_bytes()).hexdigest()[:10]

    def pids(self):
        return {int(path.stem): int(path.read_text()) for path in self.folder.glob("*.pid")}

    def new_address(self):
        """A new pod has a new address, as in a cluster."""
        for number in range(2, 1 << 16):
            try:
                (self.folder / "addresses" / str(number)).mkdir(parents=True)
                return f"10.77.{number >> 8}.{number & 255}"
            except FileExistsError:
                pass
        raise SystemExit("k8s: rehearsal: no address is left")

    def fill(self, place, volume, name):
        """Writes the files of a volume."""
        place.mkdir(parents=True, exist_ok=True)
        if "configMap" in volume:
            config = next(it for it in self.documents if it["metadata"]["name"] == volume["configMap"]["name"])
            for file, text in config["data"].items():
                (place / file).write_text(text)
        elif "secret" in volume:
            for file in (self.folder / "secrets" / volume["secret"]["secretName"]).iterdir():
                shutil.copy(file, place)
                (place / file.name).chmod(volume["secret"]["defaultMode"])
        elif "downwardAPI" in volume:
            (place / "zone").write_text(zone_of(int(name.rsplit("-", 1)[1])))
        else:
            place.chmod(0o2775)

    def launch(self, name, pod, **streams):
        """Starts the container of a pod. Its files are made again, except for those on its disk."""
        container, security = pod["containers"][0], pod["securityContext"]
        made, address = self.folder / "pods" / name, self.new_address()
        shutil.rmtree(made, ignore_errors=True)
        (made / "root/etc").mkdir(parents=True)
        (made / "root/etc/nsswitch.conf").write_text("hosts: files\n")
        mounts = [self.folder / "hosts", "/etc/hosts", self.folder / "meshwork", "/usr/local/bin/meshwork"]
        for path in filter(os.path.exists, ("/lib", "/lib64", "/dev", "/proc")):
            mounts += [path, path]
        volumes = {volume["name"]: volume for volume in pod["volumes"]}
        for mount in container["volumeMounts"]:
            volume = volumes.get(mount["name"])
            place = made / mount["name"] if volume else self.folder / "disks" / name
            self.fill(place, volume or {}, name)
            for path in (place, *place.iterdir()):
                os.chown(path, -1, security["fsGroup"])
            mounts += [place, mount["mountPath"]]
        fields = {"status.podIP": address, "metadata.name": name}
        environment = {"PATH": PATH, "KUBERNETES_SERVICE_HOST": "none"}
        for entry in container["env"]:
            # The one resource that is asked for is the number of CPUs.
            value = entry.get("value") or fields.get(entry["valueFrom"].get("fieldRef", {}).get("fieldPath")) or "1"
            environment[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda name: environment[name[1]], value)
        command = ["unshare", "--net", "--uts", "--mount", "sh", "-c", CONTAINER, "sh", made / "root", name, address, security["runAsUser"],
                   *mounts, "--", "meshwork", *container["args"]]
        return address, subprocess.Popen([str(word) for word in command], env=environment, **streams)

    def start(self, index):
        name = f"meshwork-{index}"
        with open(self.folder / f"{index}.log", "a", encoding="utf-8") as log:
            address, process = self.launch(name, self.pod, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        (self.folder / f"{index}.pid").write_text(str(process.pid))
        (self.folder / f"{name}.revision").write_text(self.revision)
        self.publish(name, f"{address} {name}.meshwork {name}\n")

    def publish(self, name, line=""):
        """Changes the names that pods can look up. The file is mounted in all of them, so it cannot be replaced."""
        hosts = self.folder / "hosts"
        others = [other for other in hosts.read_text().splitlines(True) if not other.endswith(f" {name}\n")]
        hosts.write_text("".join(others) + line)

    def stop(self, *indexes, by=signal.SIGTERM):
        """Ends these pods, all at the same time."""
        pids = self.pids()
        for index in indexes:
            os.kill(pids[index], by)
        for index in indexes:
            grace = self.pod["terminationGracePeriodSeconds"]
            wait_for(lambda at=index: runs(pids[at]) and f"meshwork-{at} does not end", grace)
            (self.folder / f"{index}.pid").unlink()
            self.publish(f"meshwork-{index}")

    def probe(self, index):
        """Runs the readiness probe in the pod. Returns what it says if the pod is not ready."""
        inside = ["nsenter", "--target", str(self.pids()[index]), "--all", "--root", "--wd"]
        command = [*inside, *self.pod["containers"][0]["readinessProbe"]["exec"]["command"]]
        asked = subprocess.run(command, env={"PATH": PATH}, capture_output=True, text=True, check=False)
        return asked.returncode and f"meshwork-{index} is not ready: {asked.stdout}{asked.stderr}"

    def wait_ready(self):
        for index in sorted(self.pids()):
            wait_for(lambda at=index: self.probe(at), READY_WITHIN)

    def scale(self, count):
        for index in sorted(self.pids(), reverse=True):
            if index >= count:
                self.stop(index)
        for index in range(count):
            if index not in self.pids():
                self.start(index)

    def update(self):
        """As a StatefulSet does: the last pod first, each ready for minReadySeconds before the next one goes."""
        for index in sorted(self.pids(), reverse=True):
            self.stop(index)
            self.start(index)
            self.wait_ready()
            time.sleep(self.set["spec"]["minReadySeconds"])


def zone_of(index):
    return f"zone-{index % ZONES}"


def runs(pid):
    try:
        os.waitpid(pid, os.WNOHANG)
    except ChildProcessError:
        pass
    stat = pathlib.Path(f"/proc/{pid}/stat")
    return stat.exists() and stat.read_text().rsplit(")", 1)[1].split()[0] != "Z"


def wait_for(obstacle, seconds):
    """Waits until `obstacle` returns nothing; its last answer says what was wrong."""
    end = time.monotonic() + seconds
    while found := obstacle():
        if time.monotonic() > end:
            raise SystemExit(f"k8s: rehearsal: after {seconds} s {found}")
        time.sleep(0.3)

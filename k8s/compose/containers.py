"""Runs containers as processes, in namespaces that the kernel removes when the program ends."""
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable

READY_WITHIN = 180
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# The work of a container runtime.
# Arguments: root folder, host name, address, user, SOURCE and PLACE of each mount, --, the command.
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


def isolate(arguments: list[str]) -> str:
    """Runs this program again with `arguments`, in new namespaces. If the machine cannot, returns the reason."""
    for program, package in (("ip", "iproute2"), ("unshare", "util-linux"), ("nsenter", "util-linux")):
        if not shutil.which(program):
            return f"no {program} (apt-get install {package})"
    spaces = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    tried = subprocess.run([*spaces, "true"], capture_output=True, text=True, check=False)
    if tried.returncode:
        return f"no network namespaces: {tried.stderr.strip()} (run it as root)"
    os.execvp(spaces[0], [*spaces, sys.executable, sys.argv[0], *arguments])


def prepare() -> None:
    """Makes the bridge between the containers."""
    # The kernel drops signals to the first process of a namespace that has no handler for them.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    for line in ("link add pods type bridge", "link set pods up"):
        subprocess.run(["ip", *line.split()], check=True)


def wait_for(obstacle: Callable[..., str], seconds: float) -> None:
    """Waits until `obstacle` returns nothing; its last answer says what was wrong."""
    end = time.monotonic() + seconds
    while found := obstacle():
        if time.monotonic() > end:
            raise SystemExit(f"k8s: compose rehearsal: after {seconds} s {found}")
        time.sleep(0.3)

"""Runs clients with their Sentinel settings against three nodes, and kills and freezes the node that they name.

The scripts `sentinel_*` read numbers as those of mesh.py do. Each must continue while the master is still dead or
frozen, and no acknowledged number may be lost. The first round has neither TLS nor a password for Sentinel, and the
second has both. `run` starts this in a network namespace.
"""
import os
import pathlib
import shutil
import signal
import sys
import tempfile

from mesh import ADDRESSES, CLIENTS, HERE, PYTHON, SCRIPTS, Failed, Nodes, Script, ask, now, progress, run

COMMANDS = {
    "redis-py": [PYTHON, "sentinel_redis_py.py"],
    "ioredis": ["node", "sentinel_ioredis.mjs"],
    "Sidekiq": ["ruby", "sentinel_sidekiq.rb"],
}


class Sentinels(Nodes):
    """Nodes whose certificate has their IP addresses, which Sentinel names."""

    def __init__(self, binary, folder):
        super().__init__(binary, folder, hosts=ADDRESSES)

    def more_settings(self, number):
        return super().more_settings(number) + 'sentinel_masters = ["mymaster"]\n'

    def master(self):
        """Waits until all nodes name the same one."""

        def agreed():
            try:
                named = {ask(self, at, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[0] for at in ADDRESSES}
            except Failed:
                # A node that knows no master yet closes the connection.
                return None
            return len(named) == 1 and named.pop()

        return ADDRESSES.index(self.wait("one master", agreed))


def start(mesh, is_secure):
    folder = mesh.folder / "scripts"
    shutil.copytree(HERE, folder, ignore=shutil.ignore_patterns("rust"))
    shutil.copy(mesh.pki / "ca.pem", folder)
    (folder / "node_modules").symlink_to(CLIENTS / "node_modules")
    # The master comes first, so that the clients also lose the Sentinel that they ask.
    first = mesh.master()
    os.environ["SENTINELS"] = ",".join(ADDRESSES[first:] + ADDRESSES[:first])
    os.environ["TLS"], os.environ["SENTINEL_PASSWORD"] = ("1", mesh.token) if is_secure else ("", "")
    for name, command in COMMANDS.items():
        try:
            yield Script(name, run(SCRIPTS[name][1], 30).split()[-1], command, folder, mesh.token)
        except (Failed, OSError) as error:
            print(f"SKIPPED: {name} with Sentinel: not installed: {error}")


def fail_over(mesh, scripts, fault):
    master, begun = mesh.master(), now()
    if fault == "kill":
        mesh.kill(master)
    else:
        mesh.processes[master].send_signal(signal.SIGSTOP)
    try:
        progress(mesh, scripts)
        print(f"{fault} of node-{master}: all clients have continued after {now() - begun:.1f} s", flush=True)
    finally:
        if fault == "freeze":
            mesh.processes[master].send_signal(signal.SIGCONT)
    if fault == "kill":
        mesh.launch(master)
    mesh.settle()
    progress(mesh, scripts)


def count_failures(is_secure):
    scripts = []
    with tempfile.TemporaryDirectory() as folder:
        mesh = Sentinels(os.environ["MESHWORK"], pathlib.Path(folder) / "mesh")
        try:
            scripts.extend(start(mesh.start(), is_secure))
            progress(mesh, scripts)
            for fault in ("kill", "freeze") if is_secure else ("freeze", "kill"):
                fail_over(mesh, scripts, fault)
            for script in scripts:
                script.end()
                keys = [f"{script.name}:value:{number}" for number in script.ok]
                if not script.wrong and int(ask(mesh, ADDRESSES[0], "EXISTS", *keys)[0]) != len(keys):
                    script.wrong = "acknowledged numbers are lost"
        finally:
            for script in scripts:
                script.kill()
            mesh.close()
    for script in scripts:
        counts = f"{len(script.ok)} done, {len(script.failed)} failed"
        label = "Sentinel and TLS" if is_secure else "Sentinel"
        print(f"{script.name} {script.version} with {label}: {script.wrong or 'works'}; {counts}")
        for number, (begun, ended, why) in [*script.failed.items()][:3]:
            print(f"    {number}, {begun} to {ended} s: {why}")
    return sum(bool(script.wrong) for script in scripts)


def main():
    # Stop the nodes at a time limit, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    run(["ip", "link", "set", "lo", "up"], 10)
    sys.exit(bool(count_failures(False) + count_failures(True)))


if __name__ == "__main__":
    main()

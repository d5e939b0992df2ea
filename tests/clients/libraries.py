"""Runs libraries that depend on Lua scripts and transactions, first against redis-server and then against a mesh.

redis-server is the control: a program that fails there, too, is itself wrong. No node is killed, so each program
asserts exact results, and exits with 0 if they hold. It spreads its connections over the comma-separated URLs in
REDIS_URLS, one for each node, and expects that its keys do not exist yet.

`run` starts this in a network namespace. Arguments select libraries by name; `--control` leaves out the mesh, and
`--list` prints the names.
"""
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from mesh import ADDRESSES, CLIENTS, HERE, PYTHON, Control, Failed, Nodes, npm, python, run

TIMEOUT = 180
# Name: the command, and the command that prints the version.
LIBRARIES = {
    "BullMQ": (["node", "bullmq_jobs.mjs"], npm("bullmq")),
    "bull": (["node", "bull_jobs.mjs"], npm("bull")),
    "bee-queue": (["node", "bee_queue_jobs.mjs"], npm("bee-queue")),
    "saq": ([PYTHON, "saq_jobs.py"], python("saq")),
    "bottleneck": (["node", "bottleneck_limits.mjs"], npm("bottleneck")),
    "django-cacheops": ([PYTHON, "cacheops_queries.py"], python("django-cacheops")),
    "redis-semaphore": (["node", "semaphore_locks.mjs"], npm("redis-semaphore")),
    "celery-chords": ([PYTHON, "celery_chords.py"], python("celery")),
}


def installed(names):
    """Yields the name, version and command of each library that is installed."""
    for name in names:
        command, version = LIBRARIES[name]
        try:
            yield name, run(version, 30).strip(), command
        except (Failed, OSError) as error:
            print(f"SKIPPED: {name}: not installed: {error}")


def failure(command, folder, token):
    """Runs one program. Returns the end of its output if it fails, else None."""
    urls = ",".join(f"redis://:{token}@{address}:6379" for address in ADDRESSES)
    # A file, not a pipe: a worker that outlives the program would keep a pipe open.
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        environment = {**os.environ, "REDIS_URLS": urls}
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log, start_new_session=True)
        try:
            status = process.wait(TIMEOUT)
            reason = f"exit status {status}" if status else None
        except subprocess.TimeoutExpired:
            reason = f"timeout after {TIMEOUT} s"
        finally:
            try:
                os.killpg(process.pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
            process.wait()
        log.seek(0)
        return reason and "\n    ".join([reason, *log.read().splitlines()[-40:]])


def count_failures(label, kind, libraries):
    """Runs the programs in turn against a new server of this kind."""
    failures = 0
    with tempfile.TemporaryDirectory() as temporary:
        folder = pathlib.Path(temporary) / "programs"
        shutil.copytree(HERE, folder, ignore=shutil.ignore_patterns("rust"))
        (folder / "node_modules").symlink_to(CLIENTS / "node_modules")
        server = kind(os.environ["MESHWORK"], pathlib.Path(temporary) / "server")
        try:
            server.start()
            for name, version, command in libraries:
                start = time.monotonic()
                reason = failure(command, folder, server.token)
                print(f"{name} {version} on {label}, {time.monotonic() - start:.1f} s: {reason or 'works'}", flush=True)
                failures += bool(reason)
        finally:
            server.close()
    return failures


def main():
    if sys.argv[1:] == ["--list"]:
        print(*LIBRARIES, sep="\n")
        return
    # Stop the servers at a time limit, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    run(["ip", "link", "set", "lo", "up"], 10)
    libraries = list(installed([name for name in sys.argv[1:] if name != "--control"] or LIBRARIES))
    servers = {"redis-server": Control, "meshwork": Nodes}
    if "--control" in sys.argv:
        del servers["meshwork"]
    if not shutil.which("redis-server"):
        print("SKIPPED: the control: redis-server is not installed")
        del servers["redis-server"]
    failures = sum(count_failures(label, kind, libraries) for label, kind in servers.items())
    print(f"{len(servers) * len(libraries) - failures} passed, {failures} failed")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()

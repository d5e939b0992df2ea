"""Measures how many writes a second `import --follow` follows, beside the write rate of the same three nodes.

    follow.py target/release/meshwork [--keys 1000000]

Each write sets a new key, so the import can merge none. Its time runs from the first write to Redis until it has
switched and exited. The script exits 1 if that rate is below half of the mesh's rate with the same Redis client.
"""
import argparse
import functools
import signal
import subprocess
import sys
import time

from cost import listens, wait_until
from large_collections import Nodes, mesh_of
from sides import VALUE_BYTES, Failed, end, run
from transactions import start_redis

BAR = 0.5
KEYS = 1_000_000


def write(port: int, keys: int) -> float:
    """Returns the writes a second."""
    options = f"-h 127.0.0.1 -p {port} -q -n {keys} -c 8 -P 32 -r 2000000000"
    began = time.monotonic()
    run(["redis-benchmark", *options.split(), "SET", "new:__rand_int__", "x" * VALUE_BYTES], 120)
    return keys / (time.monotonic() - began)


def key_count(port: int, database: int) -> int:
    return int(run(["redis-cli", "-h", "127.0.0.1", "-p", str(port), "-n", str(database), "DBSIZE"], 30))


def follow(mesh: Nodes, keys: int) -> float:
    """Returns the keys a second that reach the mesh."""
    mesh.admin("namespace", "create", "db1")
    log = mesh.folder / "import.log"
    with start_redis() as redis, log.open("w") as output:
        wait_until("Redis to listen", functools.partial(listens, redis.port))
        command = mesh.command("import", redis.url, "--follow", "--namespace", "db1", "--wait", "2m")
        process = subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True)
        try:
            wait_until("a lag of 0", lambda: "lag 0:" in log.read_text() or process.poll() is not None)
            began = time.monotonic()
            write(redis.port, keys)
            process.send_signal(signal.SIGINT)
            if process.wait(180) != 0:
                raise Failed(f"the import failed: {log.read_text()[-500:]}")
            seconds = time.monotonic() - began
        finally:
            end(process)
        written = key_count(redis.port, 0)
    mesh.wait(f"the mesh to count {written} keys", lambda: key_count(mesh.redis_ports[0], 1) == written, 10)
    return written / seconds


def measure(binary: str, keys: int) -> dict[str, float]:
    with mesh_of(binary, 3) as mesh:
        rates = {"follow": follow(mesh, keys), "Redis client": write(mesh.redis_ports[0], keys)}
        began = time.monotonic()
        load = mesh.bench("--load-only", "--keys", keys, "--value-size", VALUE_BYTES, "--in-flight", 256)
        if errors := load.report(120)["errors"]:
            raise Failed(f"{errors} writes of the Rust client failed")
        return rates | {"Rust client": keys / (time.monotonic() - began)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--keys", type=int, default=KEYS)
    options = parser.parse_args()
    rates = measure(options.binary, options.keys)
    for name, rate in rates.items():
        print(f"{name}: {rate:,.0f} writes a second; the import reaches {rates['follow'] / rate:.2f} of that")
    return int(rates["follow"] < BAR * rates["Redis client"])


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failed, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"follow.py: {error}")

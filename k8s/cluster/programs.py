"""Runs other programs."""
import pathlib
import shlex
import subprocess
from typing import Any

from api import Failure

K8S = pathlib.Path(__file__).resolve().parent.parent
# Arguments of `openssl req`.
NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")


def run_binary(*command: object, stdin: bytes = b"", **options: Any) -> bytes:
    """Returns the standard output. A failure carries the end of both outputs."""
    words = [str(word) for word in command]
    try:
        done = subprocess.run(words, input=stdin, capture_output=True, check=False, timeout=900, **options)
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from error
    if done.returncode:
        output = (done.stdout[-2000:] + done.stderr[-2000:]).decode(errors="replace")
        raise Failure(f"{shlex.join(words)}: exit {done.returncode}\n{output}")
    return done.stdout


def run(*command: object, stdin: str = "", **options: Any) -> str:
    return run_binary(*command, stdin=stdin.encode(), **options).decode()

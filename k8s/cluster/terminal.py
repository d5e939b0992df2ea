"""Types into an interactive command, as a user at a terminal does."""
import contextlib
import fcntl
import os
import select
import struct
import subprocess
import termios
import time

from api import Failure


def resize(terminal: int, rows: int, columns: int) -> None:
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))


def _read_until(terminal: int, text: str, screen: str) -> str:
    """Returns the output that follows the text."""
    end = time.monotonic() + 120
    # A terminal reports its end as an error.
    with contextlib.suppress(OSError):
        while text not in screen and select.select([terminal], [], [], max(0, end - time.monotonic()))[0]:
            screen += os.read(terminal, 4096).decode(errors="replace")
    if text not in screen:
        raise Failure(f"the terminal shows {screen!r} instead of {text!r}")
    return screen.partition(text)[2]


def converse(line: str, dialogue: list[tuple[str, str]]) -> None:
    """Runs a shell line. For each pair it waits for the first text, and types the second. The line must then end."""
    terminal, device = os.openpty()
    resize(terminal, 24, 200)
    with subprocess.Popen(["sh", "-c", f"exec {line}"], stdin=device, stdout=device, stderr=device) as process:
        os.close(device)
        try:
            screen = ""
            for text, keys in dialogue:
                screen = _read_until(terminal, text, screen)
                os.write(terminal, keys.encode())
            if process.wait(120):
                raise Failure(f"{line}: exit {process.returncode}")
        finally:
            process.kill()
            os.close(terminal)

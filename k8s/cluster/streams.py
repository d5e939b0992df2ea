"""The kubelet's port, which the API server calls for `kubectl logs`, `attach` and `exec`."""
import base64
import contextlib
import hashlib
import http.server
import itertools
import json
import pathlib
import select
import ssl
import struct
import urllib.parse
from collections.abc import Callable

from api import HOST, Failure, Object, background
from pod import Started
from runtime import STDERR, STDOUT, Output, Process

PORT = 10250
# Opcodes and the handshake's constant of RFC 6455.
BINARY, CLOSE, PING, PONG = 2, 8, 9, 10
HANDSHAKE_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
# In this protocol the first byte of a message names its channel.
PROTOCOL = "v5.channel.k8s.io"
STDIN, STATUS, RESIZE, END_OF_CHANNEL = 0, 3, 4, 255

Query = dict[str, list[str]]


class WebSocket:
    """Only one thread may use it."""

    def __init__(self, connection: ssl.SSLSocket) -> None:
        self._connection = connection
        self._fragments = b""

    def send(self, data: bytes, opcode: int = BINARY) -> None:
        """Takes less than 64 KiB."""
        length = bytes([len(data)]) if len(data) < 126 else struct.pack("!BH", 126, len(data))
        self._connection.sendall(bytes([0x80 | opcode]) + length + data)

    def receive(self, timeout: float) -> bytes:
        """Reads at most one frame. Returns the message that it completes, or no bytes."""
        if not self._connection.pending() and not select.select([self._connection], [], [], timeout)[0]:
            return b""
        first, second = self._read(2)
        is_last, opcode, length = first & 0x80, first & 0x0F, second & 0x7F
        if length >= 126:
            length = int.from_bytes(self._read(2 if length == 126 else 8), "big")
        mask = self._read(4)
        data = bytes(byte ^ key for byte, key in zip(self._read(length), itertools.cycle(mask)))
        if opcode == CLOSE:
            raise ConnectionResetError
        if opcode == PING:
            self.send(data, PONG)
        elif opcode != PONG:
            self._fragments += data
            if is_last:
                message, self._fragments = self._fragments, b""
                return message
        return b""

    def close(self) -> None:
        self.send(struct.pack("!H", 1000), CLOSE)
        # Unread input would reset the connection, and the client could lose the end of the output.
        self._connection.settimeout(30)
        while self._connection.recv(1 << 16):
            pass

    def _read(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (more := self._connection.recv(count - len(data))):
                raise ConnectionResetError
            data += more
        return data


def _exit_status(code: int) -> Object:
    if code == 0:
        return {"status": "Success"}
    cause = {"reason": "ExitCode", "message": str(code)}
    return {"status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": [cause]}}


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    error_message_format = "%(explain)s"
    error_content_type = "text/plain"
    server: "Server"

    def do_GET(self) -> None:
        self.close_connection = True
        url = urllib.parse.urlsplit(self.path)
        query = urllib.parse.parse_qs(url.query, keep_blank_values=True)
        try:
            # The client may leave at any time.
            with contextlib.suppress(ConnectionError, ssl.SSLError, TimeoutError):
                match url.path.split("/")[1:]:
                    case ["containerLogs", namespace, pod, name]:
                        self._logs(self.server.find(f"{namespace}/{pod}", name), query)
                    case ["attach" | "exec", namespace, pod, name]:
                        self._session(self.server.find(f"{namespace}/{pod}", name), query)
                    case _:
                        raise Failure("this kubelet serves only logs, attach and exec")
        except Failure as error:
            self.send_error(400, explain=str(error))

    do_POST = do_GET

    def log_message(self, format: str, *arguments: object) -> None:
        """Requests are not logged."""

    def _logs(self, started: Started, query: Query) -> None:
        self.send_response(200)
        self.send_header("Connection", "close")
        self.end_headers()
        with started.log.open("rb") as log:
            lines = log.readlines()
            wanted = int(query["tailLines"][0]) if "tailLines" in query else len(lines)
            self.wfile.write(b"".join(lines[max(0, len(lines) - wanted):]))
            follows = query.get("follow") == ["true"]
            while follows:
                follows = not started.process.ended.wait(0.5)
                self.wfile.write(log.read())

    def _session(self, started: Started, query: Query) -> None:
        if started.process.ended.is_set():
            raise Failure("the container has ended")
        if PROTOCOL not in self.headers.get("Sec-WebSocket-Protocol", ""):
            raise Failure("this kubelet needs WebSockets: use kubectl 1.30 or newer")
        output, is_exec = Output(), "command" in query
        if is_exec:
            process = started.container.start(query["command"], "tty" in query, output)
            if "input" not in query:
                process.close_input()
        else:
            process = started.process
            process.attach(output)
        owns_input = "input" in query and (is_exec or started.spec.get("stdinOnce", False))
        try:
            socket = self._upgrade()
            _relay(socket, process, output, query, owns_input)
            # Only exec reports an exit code. After an attach, kubectl reads it from the pod.
            socket.send(bytes([STATUS]) + json.dumps(_exit_status(process.code if is_exec else 0)).encode())
            socket.close()
        finally:
            if owns_input:
                process.close_input()

    def _upgrade(self) -> WebSocket:
        digest = hashlib.sha1((self.headers["Sec-WebSocket-Key"] + HANDSHAKE_GUID).encode()).digest()
        self.send_response(101)
        self.send_header("Connection", "Upgrade")
        self.send_header("Upgrade", "websocket")
        self.send_header("Sec-WebSocket-Protocol", PROTOCOL)
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(digest).decode())
        self.end_headers()
        return WebSocket(self.connection)


def _relay(socket: WebSocket, process: Process, output: Output, query: Query, owns_input: bool) -> None:
    """Copies in both directions until the process has ended."""
    wanted = {STDOUT: "output" in query, STDERR: "error" in query}
    while True:
        message = socket.receive(0.05 if output.empty() else 0)
        if message[:1] == bytes([STDIN]):
            process.write(message[1:])
        elif message[:1] == bytes([RESIZE]):
            size = json.loads(message[1:])
            process.resize(size["Height"], size["Width"])
        elif message == bytes([END_OF_CHANNEL, STDIN]) and owns_input:
            process.close_input()
        if not output.empty():
            if not (piece := output.get()):
                return
            stream, data = piece
            if wanted[stream]:
                socket.send(bytes([stream]) + data)


class Server(http.server.ThreadingHTTPServer):
    def __init__(self, find: Callable[[str, str], Started]) -> None:
        super().__init__((HOST, PORT), Handler)
        self.find = find


def serve(work: pathlib.Path, find: Callable[[str, str], Started]) -> None:
    """`find` takes NAMESPACE/POD and the name of a container."""
    server, tls = Server(find), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(work / "api.crt", work / "api.key")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    background(server.serve_forever)

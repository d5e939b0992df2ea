"""A client of the Kubernetes API, as the cluster's administrator."""
import http.client
import json
import pathlib
import ssl
import threading
import time
import traceback
from collections.abc import Callable
from typing import Any

# The address of the control plane, the kubelet and DNS. It exists only in the cluster's network namespace.
HOST = "10.200.0.1"
PORT = 6443

Object = dict[str, Any]


class Failure(Exception):
    """A command, request or check has failed."""


class ApiError(Failure):
    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


def wait_for(obstacle: Callable[[], object], seconds: float = 300) -> None:
    """Waits until `obstacle` neither fails nor returns anything. Its last answer says what was wrong."""
    end = time.monotonic() + seconds
    while True:
        try:
            found = obstacle()
        except (Failure, OSError) as error:
            found = error
        if not found:
            return
        if time.monotonic() > end:
            raise Failure(f"after {seconds} s: {found}")
        time.sleep(1)


def background(task: Callable[..., object], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=task, args=arguments, daemon=True)
    thread.start()
    return thread


class Api:
    def __init__(self, work: pathlib.Path) -> None:
        self._tls = ssl.create_default_context(cafile=work / "ca.crt")
        self._token = (work / "tokens.csv").read_text().split(",")[0]

    def open(self, method: str, path: str, body: Object | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(HOST, PORT, context=self._tls, timeout=360)
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind, "Connection": "close"}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        if response.status >= 300:
            with response:
                raise ApiError(response.status, f"{method} {path}: {response.read().decode()}")
        return response

    def call(self, method: str, path: str, body: Object | None = None) -> Object:
        with self.open(method, path, body) as response:
            return json.load(response)

    def find(self, path: str) -> Object | None:
        try:
            return self.call("GET", path)
        except ApiError as error:
            if error.status != 404:
                raise
            return None

    def watch(self, path: str, changed: Callable[[list[Object]], None]) -> None:
        """Calls `changed` with all objects of a collection, now and after each change. Never returns."""
        while True:
            try:
                listed = self.call("GET", path)
                objects = {it["metadata"]["uid"]: it for it in listed["items"]}
                changed(list(objects.values()))
                query = f"watch=1&timeoutSeconds=300&resourceVersion={listed['metadata']['resourceVersion']}"
                with self.open("GET", f"{path}?{query}") as events:
                    for event in map(json.loads, events):
                        if event["type"] == "ERROR":
                            break
                        uid = event["object"]["metadata"]["uid"]
                        objects[uid] = event["object"]
                        if event["type"] == "DELETED":
                            del objects[uid]
                        changed(list(objects.values()))
            except (Failure, OSError, http.client.HTTPException):
                traceback.print_exc()
            time.sleep(1)

"""Plays the pod network, kube-proxy and DNS, for IPv4. No route leads out of the cluster's network namespace."""
import ipaddress
import pathlib
import socket
import struct
import threading

from api import HOST, Api, Object, background
from programs import run

SERVICES = "10.201.0.0/16"
API_SERVICE = "10.201.0.1"
DOMAIN = "svc.cluster.local"


def resolver(namespace: str) -> str:
    return f"nameserver {HOST}\nsearch {namespace}.{DOMAIN} {DOMAIN} cluster.local\noptions ndots:5\n"


def create() -> None:
    """Makes the bridge. Commands outside pods resolve the names of Services too."""
    run("ip", "-batch", "-", stdin=f"""link set lo up
        link add pods address 02:00:00:00:00:01 up type bridge
        address add {HOST}/16 dev pods
        route add {SERVICES} dev pods""")
    for name, value in (("ip_forward", "1"), ("conf/all/send_redirects", "0"), ("conf/pods/send_redirects", "0")):
        pathlib.Path("/proc/sys/net/ipv4", name).write_text(value)
    target = pathlib.Path("/etc/resolv.conf").resolve()
    # With systemd the file is a link into /run, which is new and empty here.
    if target.is_relative_to("/run"):
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    pathlib.Path("/run/resolv.conf").write_text(resolver("default"))
    run("mount", "--bind", "/run/resolv.conf", target)


class PodNetwork:
    """The address and host name of one pod. No address is used twice."""

    def __init__(self, number: int, hostname: str) -> None:
        self.address = str(ipaddress.IPv4Address(HOST) + number)
        self.hostname = hostname
        self._link = f"pod{number}"
        self._files = {kind: pathlib.Path(f"/run/{self._link}.{kind}") for kind in ("net", "uts")}
        for file in self._files.values():
            file.touch()
        self.nsenter_flags = [f"--{kind}={file}" for kind, file in self._files.items()]
        run("unshare", *self.nsenter_flags, "tee", "/proc/sys/kernel/hostname", stdin=hostname[:63])
        run("nsenter", *self.nsenter_flags, "ip", "-batch", "-", stdin=f"""link set lo up
            link add eth0 up type veth peer name {self._link} netns 1
            address add {self.address}/16 dev eth0
            route add default via {HOST}""")
        run("ip", "link", "set", self._link, "master", "pods", "up")

    def remove(self) -> None:
        run("ip", "link", "delete", self._link)
        run("umount", "--lazy", *self._files.values())


class Services:
    """Follows the Services and their ready endpoints, with DNS records and address translation."""

    def __init__(self, api: Api) -> None:
        self._lock = threading.Lock()
        self._objects: dict[str, list[Object]] = {"services": [], "slices": []}
        self._records: dict[str, list[str]] = {}
        self._rules: list[str] = []
        background(api.watch, "/api/v1/services", lambda found: self._update("services", found))
        background(api.watch, "/apis/discovery.k8s.io/v1/endpointslices", lambda found: self._update("slices", found))
        background(self._serve_dns)

    def _update(self, kind: str, objects: list[Object]) -> None:
        with self._lock:
            self._objects[kind] = objects
            records: dict[str, list[str]] = {}
            rules = []
            for service in self._objects["services"]:
                name = "{name}.{namespace}.".format(**service["metadata"]) + DOMAIN
                address, ready = service["spec"].get("clusterIP", "None"), self._ready_endpoints(service["metadata"])
                records |= {f"{it['hostname']}.{name}": it["addresses"] for it in ready if "hostname" in it}
                if address == "None":
                    records[name] = [it["addresses"][0] for it in ready]
                else:
                    records[name] = [address]
                    rules += [rule for port in service["spec"]["ports"] for rule in _balance(address, port, ready)]
            self._records = records
            if rules != self._rules:
                _install(rules)
                self._rules = rules

    def _ready_endpoints(self, service: Object) -> list[Object]:
        return [
            {**endpoint, "ports": part["ports"] or []}
            for part in self._objects["slices"]
            if part["metadata"]["namespace"] == service["namespace"]
            and part["metadata"].get("labels", {}).get("kubernetes.io/service-name") == service["name"]
            for endpoint in part["endpoints"] or []
            if endpoint["conditions"].get("ready", True)
        ]

    def _serve_dns(self) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind((HOST, 53))
            while True:
                query, client = server.recvfrom(1500)
                server.sendto(self._answer(query), client)

    def _answer(self, query: bytes) -> bytes:
        """A response of RFC 1035, with A records only."""
        labels, at = [], 12
        while at < len(query) and query[at]:
            labels.append(query[at + 1:at + 1 + query[at]].decode(errors="replace").lower())
            at += 1 + query[at]
        known = self._records.get(".".join(labels), [])
        addresses = known if query[at + 1:at + 3] == b"\0\1" else []
        no_error, no_such_name, name_of_question = 0x8580, 0x8583, 0xC00C
        header = query[:2] + struct.pack("!5H", no_error if known else no_such_name, 1, len(addresses), 0, 0)
        record = struct.pack("!3HIH", name_of_question, 1, 1, 0, 4)
        return header + query[12:at + 5] + b"".join(record + socket.inet_aton(it) for it in addresses)


def _balance(address: str, port: Object, endpoints: list[Object]) -> list[str]:
    """Rules that give each endpoint an equal share of new connections."""
    targets = [f"{it['addresses'][0]}:{target['port']}" for it in endpoints for target in it["ports"]
               if target.get("name", "") == port.get("name", "")]
    match = f"ip daddr {address} {port['protocol'].lower()} dport {port['port']}"
    return [f"{match} numgen random mod {len(targets) - at} 0 dnat to {to};" for at, to in enumerate(targets)]


def _install(rules: list[str]) -> None:
    refuse = f"ip daddr {SERVICES} meta l4proto tcp reject with tcp reset;"
    run("nft", "--file", "-", stdin=f"""add table ip services
        flush table ip services
        table ip services {{
            chain balance {{ {" ".join(rules)} }}
            chain from_pods {{ type nat hook prerouting priority -100; jump balance; }}
            chain from_host {{ type nat hook output priority -100; jump balance; }}
            chain return_path {{ type nat hook postrouting priority 100; ct status dnat masquerade; }}
            chain refuse_pods {{ type filter hook forward priority 0; {refuse} }}
            chain refuse_host {{ type filter hook output priority 0; {refuse} }}
        }}
        """)

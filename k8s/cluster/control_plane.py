"""Starts the real parts: etcd, the API server, the controller manager and the scheduler."""
import json
import pathlib
import secrets
import subprocess

from api import HOST, PORT, Api, wait_for
from network import API_SERVICE, SERVICES
from programs import NEW_KEY, run


def _write_credentials(work: pathlib.Path) -> None:
    certificate = ("openssl", "req", "-x509", *NEW_KEY)
    run(*certificate, "-subj", "/CN=authority", "-keyout", "ca.key", "-out", "ca.crt",
        "-addext", "keyUsage=critical,keyCertSign", cwd=work)
    run(*certificate, "-subj", "/CN=api", "-keyout", "api.key", "-out", "api.crt", "-CA", "ca.crt", "-CAkey", "ca.key",
        "-addext", f"subjectAltName=IP:{HOST},IP:{API_SERVICE},DNS:kubernetes.default.svc",
        "-addext", "basicConstraints=critical,CA:FALSE", cwd=work)
    run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", "accounts.key", cwd=work)
    token = secrets.token_hex(16)
    (work / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    cluster = {"server": f"https://{HOST}:{PORT}", "certificate-authority": str(work / "ca.crt")}
    (work / "kubeconfig").touch(0o600)
    (work / "kubeconfig").write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
    }))


def start(work: pathlib.Path) -> Api:
    """Returns when pods can be created. The programs end with the PID namespace."""

    def daemon(program: str, *flags: str) -> None:
        with open(work / "log" / program, "wb") as log:
            subprocess.Popen([program, *flags], cwd=work, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                             start_new_session=True)

    _write_credentials(work)
    daemon("etcd", "--data-dir=/run/etcd")
    daemon(
        "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--bind-address={HOST}",
        f"--advertise-address={HOST}", f"--secure-port={PORT}", f"--service-cluster-ip-range={SERVICES}",
        "--tls-cert-file=api.crt", "--tls-private-key-file=api.key", "--token-auth-file=tokens.csv",
        "--authorization-mode=RBAC", "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key", "--service-account-issuer=https://kubernetes.default.svc",
        "--kubelet-preferred-address-types=InternalIP",
        # Our kubelet sends no heartbeats, so nothing may judge the health of machines.
        "--disable-admission-plugins=TaintNodesByCondition",
        # Passes the WebSocket of kubectl to our kubelet, which does not speak SPDY.
        "--feature-gates=TranslateStreamCloseWebsocketRequests=false",
    )
    api = Api(work)
    wait_for(lambda: api.open("GET", "/readyz").close())
    common = ("--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0")
    daemon("kube-controller-manager", *common, "--root-ca-file=ca.crt", "--flex-volume-plugin-dir=/run/flex",
           "--service-account-private-key-file=accounts.key", "--controllers=*,-node-lifecycle-controller")
    daemon("kube-scheduler", *common)
    wait_for(lambda: not api.call("GET", "/api/v1/namespaces/default/serviceaccounts/default"))
    return api

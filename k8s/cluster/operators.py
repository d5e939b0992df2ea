"""Stand-ins for cert-manager and the Prometheus operator."""
from mesh import Mesh
from programs import NEW_KEY

KINDS = {"cert-manager.io": ("Certificate", "Issuer"), "monitoring.coreos.com": ("PrometheusRule", "ServiceMonitor")}
USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


def define_kinds(mesh: Mesh) -> None:
    """The API server then stores such objects unchecked; k8s/validate checks their fields."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for group, kinds in KINDS.items():
        for kind in kinds:
            plural = f"{kind.lower()}s"
            mesh.api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
                "metadata": {"name": f"{plural}.{group}"},
                "spec": {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                         "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]},
            })
    mesh.kubectl("wait", "--for=condition=Established", "customresourcedefinitions", "--all", "--timeout=5m")


def issue_certificates(mesh: Mesh) -> str:
    """Makes the Secrets that cert-manager would make of the Certificates. Returns the authority."""
    listed = mesh.api.call("GET", f"/apis/cert-manager.io/v1/namespaces/{mesh.namespace}/certificates")
    certificates = [it["spec"] for it in listed["items"]]
    (authority,) = (it for it in certificates if it.get("isCA"))
    request = ("openssl", "req", "-x509", *NEW_KEY)
    mesh.local(*request, "-days", "3650", "-subj", f"/CN={authority['commonName']}", "-keyout", "ca.key",
               "-out", "ca.crt", "-addext", "keyUsage=critical,keyCertSign,cRLSign")
    for wanted in certificates:
        if wanted is authority:
            continue
        names = [f"URI:{uri}" for uri in wanted["uris"]] + [f"DNS:{host}" for host in wanted.get("dnsNames", [])]
        usages = [USAGES[usage] for usage in wanted["usages"] if usage in USAGES]
        mesh.local(*request, "-days", "90", "-subj", "/", "-CA", "ca.crt", "-CAkey", "ca.key",
                   "-keyout", "tls.key", "-out", "tls.crt", "-addext", f"subjectAltName=critical,{','.join(names)}",
                   "-addext", "keyUsage=critical,digitalSignature", "-addext", f"extendedKeyUsage={','.join(usages)}",
                   "-addext", "basicConstraints=critical,CA:FALSE")
        mesh.create_secret(wanted["secretName"], "ca.crt", "tls.crt", "tls.key")
    return (mesh.folder / "ca.crt").read_text()

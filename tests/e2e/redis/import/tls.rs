//! An import from a server that asks for a client certificate, or has a self-signed one.

use super::{one_node, run, value};
use crate::support::{
    mesh::{Mesh, tcp_port},
    resp::{Client, Redis},
};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

/// Writes `NAME.pem` and `NAME.key` as `openssl req -x509` does: the certificate is an authority, and names no host.
fn self_signed(mesh: &Mesh, name: &str) {
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    std::fs::write(mesh.home().join(format!("{name}.pem")), params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(mesh.home().join(format!("{name}.key")), key.serialize_pem()).unwrap();
}

#[test]
fn a_client_certificate_is_presented_and_a_self_signed_server_can_be_trusted() {
    let mesh = one_node();
    ["server", "other"].into_iter().for_each(|name| self_signed(&mesh, name));
    let files = &mesh.client;
    let [ca, cert, key] = [&files.ca, &files.cert, &files.key].map(|path| path.to_str().unwrap());
    for version in ["TLSv1.3", "TLSv1.2"] {
        let port = tcp_port().to_string();
        let own = ["--tls-port", &port, "--tls-cert-file", "server.pem", "--tls-key-file", "server.key"];
        let settings = [&own[..], &["--tls-ca-cert-file", ca, "--tls-protocols", version]].concat();
        let Some(server) = Redis::start("import", mesh.home(), &settings) else { return };
        run(&mut Client::connect(server.port), &[&format!("SET k {version}")]);
        let url = format!("valkeys://127.0.0.1:{port}");
        let import = |flags: &[&str]| mesh.cli(&[&["import", &url], flags].concat());
        let with_certificate =
            |flags: &[&str]| import(&[&["--source-cert", cert, "--source-key", key], flags].concat());

        with_certificate(&["--cacert", "other.pem"]).ended(4).says(&["--cacert", "self-signed"]);
        import(&["--cacert", "server.pem"]).ended(4).says(&["asks for a client certificate", "--source-cert"]);
        import(&["--cacert", "server.pem", "--source-cert", "other.pem", "--source-key", "other.key"])
            .ended(4)
            .says(&["tls-ca-cert-file"]);
        import(&["--insecure", "--source-cert", cert, "--source-key", "other.key"]).ended(2).says(&["is not the key"]);
        mesh.cli(&["import", &url.replace("valkeys", "redis")]).ended(1).says(&["rediss://"]);

        with_certificate(&["--cacert", "server.pem"]).done();
        assert_eq!(value(&mesh, "k"), version);
        with_certificate(&["--insecure"]).done().says(&["not verified"]);
        mesh.cli(&["import", &format!("{url}?ssl_ca_certs=server.pem&ssl_certfile={cert}&ssl_keyfile={key}")]).done();
    }
}

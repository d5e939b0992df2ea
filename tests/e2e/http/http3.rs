//! The HTTP API over HTTP/3: the same routes and rights as over HTTPS, which announces it.
//!
//! Built with the feature `http3` alone.

use crate::support::{
    command::alone,
    http as https,
    mesh::{CertFiles, Mesh, Plan},
    raw,
    wait::run,
};
use bytes::Buf;
use h3_quinn::quinn::{self, crypto::rustls::QuicClientConfig};
use serde_json::Value;
use std::{future::poll_fn, net::SocketAddr, sync::Arc};

/// Status and body of an answer over HTTP/3.
fn ask(
    address: SocketAddr,
    method: &str,
    path: &str,
    token: Option<&str>,
    cert_files: Option<&CertFiles>,
) -> (u16, String) {
    run("an answer over HTTP/3", async {
        let mut tls = raw::tls(cert_files);
        tls.alpn_protocols = vec![b"h3".to_vec()];
        let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).expect("TLS 1.3")));
        let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().expect("an address")).expect("a free port");
        let connection =
            endpoint.connect_with(config, address, "localhost").expect("an address").await.expect("a node");
        let (mut driver, mut requests) = h3::client::new(h3_quinn::Connection::new(connection)).await.expect("HTTP/3");
        let asking = async move {
            let mut request = http::Request::builder().method(method).uri(format!("https://mesh.example{path}"));
            if let Some(token) = token {
                request = request.header("authorization", format!("Bearer {token}"));
            }
            let mut stream = requests.send_request(request.body(()).expect("a request")).await.expect("a stream");
            if method == "PUT" {
                stream.send_data("Ada".into()).await.expect("it is read");
            }
            stream.finish().await.expect("it is read");
            let status = stream.recv_response().await.expect("an answer").status().as_u16();
            let mut body = Vec::new();
            while let Some(mut part) = stream.recv_data().await.expect("a whole answer") {
                let length = part.remaining();
                body.extend_from_slice(&part.copy_to_bytes(length));
            }
            (status, String::from_utf8(body).expect("a text"))
        };
        tokio::select! {
            answer = asking => answer,
            ended = poll_fn(|context| driver.poll_close(context)) => panic!("the connection ended: {ended}"),
        }
    })
}

#[test]
fn http3_answers_as_https_does() {
    let mut mesh = Mesh::planned(Plan { nodes: 1, ..Plan::default() });
    let made = alone(mesh.home(), &["token", "create", "ada", "--rights", "data", "-o", "json"]).done().json();
    let text = |field: &str| made[field].as_str().expect("a text").to_owned();
    let (tokens, token) = (mesh.home().join("tokens"), text("token"));
    std::fs::write(&tokens, text("line")).unwrap();
    let mut serve = mesh.serve(0);
    serve.arg("--set").arg(format!("http.tokens={}", tokens.display()));
    mesh.launch_as(0, serve);
    mesh.settle();
    let at = mesh.nodes[0].http;

    assert_eq!(ask(at, "GET", "/readyz", None, None).0, 200, "probes need nothing");
    let (status, refused) = ask(at, "GET", "/v1/check", None, None);
    assert!(status == 403 && refused.contains("meshwork token create"), "{status}: {refused}");
    assert_eq!(ask(at, "GET", "/v1/check", Some("meshwork_00"), None).0, 401);
    let (status, check) = ask(at, "GET", "/v1/check", Some(&token), None);
    let check: Value = serde_json::from_str(&check).unwrap_or_else(|error| panic!("{status}: {error}: {check}"));
    assert!(status == 200 && check["findings"].is_array(), "{status}: {check}");
    assert_eq!(ask(at, "GET", "/v1/check", None, Some(&mesh.admin)).0, 200, "a certificate does as well");

    let key = "/v1/ns/default/keys/42";
    assert_eq!(ask(at, "PUT", key, Some(&token), None).0, 200);
    assert_eq!(ask(at, "GET", key, Some(&token), None), (200, "Ada".to_owned()));

    let head = https::head_https(at, "/readyz").unwrap().to_ascii_lowercase();
    assert!(head.contains(&format!("alt-svc: h3=\":{}\"", at.port())), "{head}");

    assert_eq!(ask(at, "GET", key, None, Some(&mesh.client)).0, 200);
    mesh.admin(&["cert", "revoke", "pki/client.pem"]).done();
    let (status, refused) = ask(at, "GET", key, None, Some(&mesh.client));
    assert!(status == 401 && refused.contains("revoked"), "{status}: {refused}");
}

//! The `data_dir` of each released version opens, with the features that it had off.
//!
//! Each archive of `tests/data` has the folder `data`, as a single node of that version has left it, and in `pki` the
//! certificates of its mesh. No feature is on in those of 0.1.0 and 0.1.4. The keys serve these tests alone.

use crate::support::{
    command::{alone, finish},
    mesh::{tcp_port, udp_block},
    process::{Process, binary, clean},
    resp::Client,
    wait::{LIMIT, wait_for},
};
use std::path::Path;

/// Starts a node on the data of `version`, and compares the replies of its Redis port.
fn assert_opens(version: &str, settings: &[&str], replies: &[(impl AsRef<str>, impl AsRef<str>)]) {
    let home = tempfile::tempdir().expect("a temporary directory");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../tests/data/{version}.tar.gz"));
    let mut unpack = clean("tar".as_ref(), home.path());
    unpack.arg("-xzf").arg(archive);
    finish(unpack, LIMIT).done();
    if home.path().join("pki/ca.key").exists() {
        alone(home.path(), &["cert", "node", "*", "--dir", "pki"]).done();
    }
    let (address, port) = (format!("127.0.0.1:{}", udp_block(2)), tcp_port());
    let common = format!(
        "cluster.bootstrap_expect=1 node.name=mesh-0 node.shards=2 node.data_dir=data memory.limit=128MiB \
         tls.ca=pki/ca.pem tls.cert=pki/node.pem tls.key=pki/node.key http.listen=off transport.listen={address} \
         resp.listen=127.0.0.1:{port}"
    );
    let mut command = binary(home.path());
    command.arg("serve").args(common.split(' ').chain(settings.iter().copied()).flat_map(|set| ["--set", set]));
    let _node = Process::start("mesh-0", command, home.path().join("log"));
    let mut client = wait_for(LIMIT, "the node to serve", || {
        let mut client = Client::try_connect(port).map_err(|error| error.to_string())?;
        let reply = client.ask("EXISTS absent");
        if reply == ":0" { Ok(client) } else { Err(reply) }
    });
    for (line, reply) in replies {
        assert_eq!(client.ask(line.as_ref()), reply.as_ref(), "{}", line.as_ref());
    }
    assert_eq!(client.ask("EVAL `return redis.call('RPUSH', KEYS[1], 'a')` 1 in-a-transaction"), ":1");

    let status =
        format!("upgrade status -o json --seeds {address} --ca pki/ca.pem --cert pki/node.pem --key pki/node.key");
    let status = alone(home.path(), &Vec::from_iter(status.split(' '))).done().json();
    let off = Vec::from_iter(status["off"].as_array().expect("a list").iter().map(|it| it["name"].as_str()));
    assert_eq!(
        off,
        [Some("commit"), Some("revocations"), Some("volatile-links")],
        "only those after 0.1.4 wait for `finalize`"
    );
}

#[test]
fn the_data_of_0_1_0_opens() {
    let mut replies = Vec::new();
    for (database, namespace) in [(1, "fsync"), (0, "log")] {
        replies.push((format!("SELECT {database}"), "+OK".to_owned()));
        let value = |number: u32| {
            if number.is_multiple_of(10) { "nil".into() } else { format!("value {number} of {namespace}") }
        };
        replies.extend((0..30).map(|number| (format!("GET key-{number}"), value(number))));
    }
    let large = "x".repeat(100_000);
    let others = [
        ("GET `ключ 鍵`", r"Z\xc3\xbcrich"),
        ("GET large", &large),
        ("SELECT 2", "+OK"),
        ("MGET gone kept", "[nil after]"),
    ];
    replies.extend(others.map(|(line, reply)| (line.to_owned(), reply.to_owned())));
    assert_opens("0.1.0", &["cluster.name=format-1", r#"resp.databases=["log","fsync","flushed"]"#], &replies);
}

#[test]
fn the_typed_values_of_0_1_1_open() {
    let replies = [
        ("SELECT 1", "+OK"),
        ("MGET plain decimal deleted", "[hello 1.5 nil]"),
        ("INCR counter", ":42"),
        ("HLEN hash", ":1999"),
        ("HGET hash field:777", "value:777"),
        ("SCARD set", ":499"),
        ("ZREVRANGE board 0 0 WITHSCORES", "[player:999 1498.5]"),
        ("RPUSH jobs last", ":300"),
        ("XREADGROUP GROUP workers w2 COUNT 1 STREAMS events >", "[[events [[4-1 [item 4]]]]]"),
        ("PFCOUNT visitors", ":100"),
    ];
    assert_opens("0.1.1", &["cluster.name=compat"], &replies);
}

#[test]
fn a_linked_namespace_of_0_1_2_opens() {
    let replies = [
        ("SELECT 1", "+OK"),
        ("MGET only-eu deleted-in-eu", "[eu nil]"),
        ("PEXPIRETIME only-eu", ":13569465600000"),
        ("SISMEMBER set from-eu", ":1"),
        ("SISMEMBER set member:10", ":1"),
    ];
    assert_opens("0.1.2", &["cluster.name=compat"], &replies);
}

#[test]
fn the_functions_and_scripts_of_0_1_3_open() {
    let replies = [
        ("FCALL replaced 0", "new"),
        ("FUNCTION LIST LIBRARYNAME deleted", "[]"),
        ("EVALSHA dac27443ce9630330038c9cef6028e16904c037f 0 text", "loaded text"),
    ];
    assert_opens("0.1.3", &["cluster.name=compat"], &replies);
}

#[test]
fn a_mesh_of_0_1_4_that_was_never_finalized_opens() {
    let replies = [("GET text", "one"), ("INCR count", ":6")];
    assert_opens("0.1.4", &["cluster.name=young", r#"resp.databases=["kept"]"#], &replies);
}

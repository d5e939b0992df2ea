//! Redis commands that affect other clients: a data token acts on its own connections, and turns no event off.

use super::guarded::Guarded;
use crate::support::mesh::Plan;
use crate::support::resp::{is_late, words_of};
use crate::support::wait::wait_until;

#[test]
fn only_an_operator_acts_on_other_users() {
    let guarded = Guarded::start(Plan { nodes: 1, ..Plan::default() });
    let [mut shop, mut twin, mut other, mut ada] = ["shop", "shop", "other", "ada"].map(|it| guarded.redis(0, it, 0));
    let [twin_id, other_id] = [&mut twin, &mut other].map(|client| client.ask("CLIENT ID")[1..].to_owned());
    let listed = shop.ask("CLIENT LIST");
    assert_eq!((listed.matches("user=").count(), listed.matches("user=shop ").count()), (2, 2), "{listed}");
    assert_eq!(ada.ask("CLIENT LIST").matches("user=").count(), 4);
    for line in ["KILL ID", "UNBLOCK", "TRACKING ON REDIRECT"] {
        assert!(shop.ask(&format!("CLIENT {line} {other_id}")).starts_with("-NOPERM"), "{line}");
    }
    for line in ["CLIENT KILL USER other", "CONFIG RESETSTAT"] {
        assert!(shop.ask(line).starts_with("-NOPERM"), "{line}");
    }
    assert_eq!(shop.ask("CLIENT KILL TYPE normal"), ":1");
    assert!(twin.is_closed() && !ada.ask("CLIENT LIST").contains(&twin_id));
    assert_eq!(ada.ask("CLIENT KILL USER other"), ":1");
    assert!(other.is_closed());
}

#[test]
fn a_data_token_adds_classes_of_events_and_only_an_operator_removes_them() {
    let guarded = Guarded::start(Plan { nodes: 2, ..Plan::default() });
    let mut observer = guarded.redis(1, "viewer", 0);
    for (name, given, shown) in
        [("shop", "Ex", "xE"), ("other", "Kg", "gxKE"), ("shop", "``", "gxKE"), ("ada", "Kl", "lK")]
    {
        assert_eq!(guarded.redis(0, name, 0).ask(&format!("CONFIG SET notify-keyspace-events {given}")), "+OK");
        observer.ask_until("CONFIG GET notify-keyspace-events", &format!("[notify-keyspace-events {shown}]"));
    }
}

#[test]
fn a_job_keeps_its_rights_at_another_node() {
    let guarded = Guarded::start(Plan { nodes: 2, ..Plan::default() });
    guarded.limit("db1", "other", "other");
    let script = "EVAL `redis.call('INCR', KEYS[1]) redis.call('SELECT', 1) return redis.pcall('GET', 'secret')` 1 hot";
    let mut clients = [0, 1].map(|node| guarded.redis(node, "shop", 0));
    clients.iter_mut().for_each(|client| drop(client.ask_until(script, "-NOPERM")));
    wait_until("a job to be forwarded", || {
        clients.iter_mut().for_each(|client| client.send(&words_of(script)));
        let replies = clients.each_mut().map(|client| client.read());
        assert!(replies.iter().all(|reply| reply.starts_with("-NOPERM") || is_late(reply)), "{replies:?}");
        clients.iter_mut().any(|client| !client.ask("INFO stats").contains("forwarded_transactions:0"))
    });
}

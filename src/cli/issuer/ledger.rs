//! The issuer's record of join tokens and admitted nodes, and its rules for joins and renewals.
//!
//! The record is the file `ledger.json` in `issuer.dir`. It has only the hashes of tokens. The node and
//! `meshwork token join` both change it, under a lock on the directory. An admission is on disk before its reply
//! leaves, so a restart never gives a token more uses.

use super::hosts::{self, ManagedHosts};
use super::protocol::{IssuerError, JoiningNode};
use crate::atomic_file;
use meshwork_client::MemberStatus;
use meshwork_transport::{NAME_BYTES_MAX, Role, SignedCertificate, issuer::fingerprint, rfc3339};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::File,
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// An expired token is kept this long, so that its refusal can name the reason.
const EXPIRED_KEPT: Duration = Duration::from_secs(30 * 86_400);
const NEW_TOKEN: &str = "run `meshwork token join` on the first machine, and use the line that it prints";

/// The locked record. Changes last only after `store`.
pub(crate) struct Ledger {
    path: PathBuf,
    record: Record,
    _lock: File,
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    /// By the hash of the secret.
    tokens: BTreeMap<String, Token>,
    /// The latest admission of each name.
    nodes: BTreeMap<String, Admission>,
    /// By the name of the node.
    #[serde(default)]
    hosts: BTreeMap<String, ManagedHosts>,
}

#[derive(Serialize, Deserialize)]
struct Token {
    expires: SystemTime,
    uses_left: u16,
}

#[derive(Serialize, Deserialize)]
struct Admission {
    at: SystemTime,
    address: String,
    /// The hash of its public key.
    key: String,
    /// The hash of the request, until the node appears in the mesh. It reserves the name, and identifies a retry.
    pending_request: Option<String>,
}

impl Ledger {
    /// Waits for the lock, and reads the record. A missing file is an empty record.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join("ledger.json");
        let open = || {
            let lock = File::open(directory)?;
            lock.lock()?;
            let record = match std::fs::read(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Record::default(),
                bytes => serde_json::from_slice(&bytes?).map_err(|error| {
                    io::Error::other(format!("it is damaged ({error}); delete it, which revokes all join tokens"))
                })?,
            };
            Ok(Self { path: path.clone(), record, _lock: lock })
        };
        open().map_err(|error| with_path(&path, &error))
    }

    /// Writes the record of a new mesh.
    pub(crate) fn create(directory: &Path) -> io::Result<()> {
        Self::open(directory)?.store()
    }

    pub(crate) fn store(&self) -> io::Result<()> {
        let text = serde_json::to_string_pretty(&self.record)?;
        atomic_file::replace(&self.path, &text).map_err(|error| with_path(&self.path, &error))
    }

    pub(crate) fn add_token(&mut self, secret: &str, uses: u16, expires: SystemTime) {
        self.record.tokens.retain(|_, token| token.expires + EXPIRED_KEPT > expires);
        self.record.tokens.insert(fingerprint(secret.as_bytes()), Token { expires, uses_left: uses });
    }

    /// Deletes all tokens, and returns how many were valid.
    pub(crate) fn revoke_tokens(&mut self, now: SystemTime) -> usize {
        let tokens = std::mem::take(&mut self.record.tokens);
        tokens.values().filter(|token| token.expires > now && token.uses_left > 0).count()
    }

    /// Checks that the token can admit another node.
    pub(super) fn check_token(&mut self, secret: &str, now: SystemTime) -> Result<(), IssuerError> {
        match self.unexpired_token(secret, now)?.uses_left {
            0 => Err(IssuerError::refused("the token is used up: it has admitted all its nodes", NEW_TOKEN)),
            _ => Ok(()),
        }
    }

    fn unexpired_token(&mut self, secret: &str, now: SystemTime) -> Result<&mut Token, IssuerError> {
        match self.record.tokens.get_mut(&fingerprint(secret.as_bytes())) {
            None => Err(IssuerError::refused("the token is wrong, or was revoked", NEW_TOKEN)),
            Some(token) if token.expires <= now => {
                Err(IssuerError::refused(format!("the token expired at {}", rfc3339(token.expires)), NEW_TOKEN))
            }
            Some(token) => Ok(token),
        }
    }

    /// Uses the token for `node`, and returns the node's name.
    pub(super) fn admit(
        &mut self,
        secret: &str,
        node: &JoiningNode,
        members: &[MemberStatus],
        now: SystemTime,
    ) -> Result<String, IssuerError> {
        self.unexpired_token(secret, now)?;
        let request = Some(fingerprint(&serde_json::to_vec(&(secret, node)).map_err(IssuerError::unavailable)?));
        if let Some((name, _)) = self.record.nodes.iter().find(|(_, known)| known.pending_request == request) {
            return Ok(name.clone());
        }
        self.check_token(secret, now)?;
        let name = self.free_name(node, members)?;
        self.unexpired_token(secret, now)?.uses_left -= 1;
        let admission = Admission {
            at: now,
            address: node.address.clone(),
            key: fingerprint(&node.public_key),
            pending_request: request,
        };
        self.record.nodes.insert(name.clone(), admission);
        self.record.hosts.remove(&name);
        Ok(name)
    }

    fn free_name(&self, node: &JoiningNode, members: &[MemberStatus]) -> Result<String, IssuerError> {
        // A machine that starts over gets the name of its abandoned attempt.
        let is_reserved = |known: &Admission| known.pending_request.is_some() && known.address != node.address;
        let is_free = |name: &String| {
            named(members, name).next().is_none() && !self.record.nodes.get(name).is_some_and(is_reserved)
        };
        // A certificate for `*` would be valid for every node.
        if node.name == "*" {
            return Err(IssuerError::refused("\"*\" is not a valid name", "give another --name"));
        }
        let stem: String = node.name.chars().take(NAME_BYTES_MAX - "-65535".len()).collect();
        let numbered = (2..=u16::MAX).take_while(|_| node.may_rename).map(|number| format!("{stem}-{number}"));
        std::iter::once(node.name.clone()).chain(numbered).find(is_free).ok_or_else(|| {
            let next = "give another --name; `meshwork node remove` frees the name of a lost member";
            IssuerError::refused(format!("the name {:?} is taken", node.name), next)
        })
    }

    /// The addresses at which nodes have joined.
    pub(crate) fn admitted_addresses(&self) -> Vec<String> {
        self.record.nodes.values().map(|node| node.address.clone()).collect()
    }

    /// The addresses of the admitted nodes that have not appeared yet.
    pub(super) fn pending_addresses(&self) -> impl Iterator<Item = &String> {
        self.record.nodes.values().filter(|node| node.pending_request.is_some()).map(|node| &node.address)
    }

    /// Ends the reservations of the nodes that have appeared. Returns whether there were any.
    pub(super) fn note_members(&mut self, members: &[MemberStatus]) -> bool {
        let appeared = self.record.nodes.iter_mut().filter(|(name, _)| named(members, name).next().is_some());
        appeared.filter_map(|(_, node)| node.pending_request.take()).count() > 0
    }

    /// Records the addresses of new members, so that a renewal can drop them. Returns whether there were any.
    pub(super) fn note_hosts(&mut self, members: &[MemberStatus], client_hosts: &[String]) -> bool {
        let known = self.record.hosts.len();
        for member in members.iter().filter(|member| member.role != "removed") {
            self.record.hosts.entry(member.name.clone()).or_insert_with(|| {
                let admitted = self.record.nodes.get(&member.name).and_then(|node| hosts::host_of(&node.address));
                let mut managed = ManagedHosts::default();
                managed.note(&hosts::with(vec![member.address.ip().to_string()], admitted.as_slice()), client_hosts);
                managed
            });
        }
        self.record.hosts.len() > known
    }

    pub(super) fn hosts_of(&mut self, name: &str) -> &mut ManagedHosts {
        self.record.hosts.entry(name.to_owned()).or_default()
    }

    /// Checks that `certificate` belongs to a current member.
    pub(super) fn check_renewal(
        &self,
        certificate: &SignedCertificate,
        members: &[MemberStatus],
    ) -> Result<(), IssuerError> {
        let (name, role) = (&certificate.identity.name, certificate.identity.role);
        let refused = |why: String| Err(IssuerError::refused(why, "issue a certificate with `meshwork cert`"));
        // A node that has left keeps the role `leaving` until it is removed.
        let current = || named(members, name).filter(|member| member.role != "leaving" || member.partitions > 0);
        if role != Role::Node || current().next().is_none() {
            return refused(format!("the {role} {name:?} is not a member of the mesh"));
        }
        // A later certificate for another key is one that the operator has issued.
        let is_later = |node: &Admission| {
            node.key != fingerprint(&certificate.public_key) && node.at >= certificate.issued + Duration::from_secs(1)
        };
        if self.record.nodes.get(name).is_some_and(is_later) {
            return refused(format!("another node has joined as {name:?} since this certificate was issued"));
        }
        // An issuer that is cut off from the mesh may have missed a removal.
        if current().all(|member| member.health == "down") {
            return Err(IssuerError::unavailable(format_args!("the issuer sees {name:?} as down")));
        }
        Ok(())
    }
}

/// The nodes of this name that were not removed.
fn named<'a>(members: &'a [MemberStatus], name: &'a str) -> impl Iterator<Item = &'a MemberStatus> {
    members.iter().filter(move |member| member.name == name && member.role != "removed")
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_transport::Authority;

    const HOUR: Duration = Duration::from_secs(3600);

    fn node(name: &str, may_rename: bool, key: u8) -> JoiningNode {
        JoiningNode { name: name.into(), may_rename, address: format!("a:{key}"), hosts: vec![], public_key: vec![key] }
    }

    fn member(name: &str, role: &str, health: &str, partitions: u32) -> [MemberStatus; 1] {
        let fields = serde_json::json!([{
            "node": meshwork_client::NodeId(1), "name": name, "zone": "z", "weight": 100, "address": "127.0.0.1:1",
            "shards": 1, "role": role, "health": health, "replica": "", "partitions": partitions,
            "incarnation": meshwork_core::value::Hlc::default(), "drained": false, "version": "",
        }]);
        serde_json::from_value(fields).unwrap()
    }

    #[track_caller]
    fn fails<T: std::fmt::Debug>(result: Result<T, IssuerError>, words: &str) {
        let error = format!("{:?}", result.unwrap_err());
        assert!(error.contains(words), "{error}");
    }

    #[test]
    fn a_token_admits_its_number_of_nodes_through_retries_refusals_and_a_restart() {
        let (directory, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        let mut ledger = Ledger::open(directory.path()).unwrap();
        ledger.add_token("secret", 2, now + HOUR);
        let first = member("a", "member", "down", 8);
        fails(ledger.admit("other", &node("b", false, 1), &first, now), "wrong");
        fails(ledger.admit("secret", &node("b", false, 1), &first, now + HOUR), "expired");
        fails(ledger.admit("secret", &node("a", false, 1), &first, now), "taken");
        fails(ledger.admit("secret", &node("*", true, 1), &first, now), "not a valid name");
        assert_eq!(ledger.admit("secret", &node("a", true, 1), &first, now).unwrap(), "a-2");
        assert_eq!(ledger.admit("secret", &node("a", true, 2), &first, now).unwrap(), "a-3");
        ledger.store().unwrap();
        drop(ledger);

        let mut ledger = Ledger::open(directory.path()).unwrap();
        assert_eq!(ledger.admit("secret", &node("a", true, 2), &first, now).unwrap(), "a-3");
        fails(ledger.admit("secret", &node("a", true, 3), &first, now), "used up");
        assert!(ledger.note_members(&member("a-3", "joining", "alive", 0)));
        fails(ledger.admit("secret", &node("a", true, 2), &first, now), "used up");

        ledger.add_token("next", 1, now + HOUR);
        fails(ledger.admit("next", &node("a-2", false, 3), &first, now), "taken");
        let restarted = JoiningNode { public_key: vec![9], ..node("a-2", false, 1) };
        assert_eq!(ledger.admit("next", &restarted, &first, now).unwrap(), "a-2");
    }

    #[test]
    fn only_the_certificate_of_a_current_member_is_renewed() {
        let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::new("prod").unwrap());
        let issue = |role, name| SignedCertificate::from_pem(&authority.issue(role, name, 1).unwrap().cert).unwrap();
        let mut ledger = Ledger::open(directory.path()).unwrap();
        let now = SystemTime::now();
        ledger.add_token("secret", 2, now + 2 * HOUR);
        ledger.admit("secret", &node("a", false, 1), &[], now).unwrap();
        let (own, alive) = (issue(Role::Node, "a"), member("a", "member", "alive", 8));
        ledger.note_members(&alive);
        assert_eq!(ledger.check_renewal(&own, &alive), Ok(()));
        assert_eq!(ledger.check_renewal(&own, &member("a", "leaving", "alive", 8)), Ok(()));
        for (role, name) in [(Role::Client, "a"), (Role::Admin, "a"), (Role::Node, "b"), (Role::Node, "*")] {
            fails(ledger.check_renewal(&issue(role, name), &alive), "not a member");
        }
        fails(ledger.check_renewal(&own, &member("a", "removed", "alive", 8)), "not a member");
        fails(ledger.check_renewal(&own, &member("a", "leaving", "alive", 0)), "not a member");
        fails(ledger.check_renewal(&own, &member("a", "member", "down", 8)), "Unavailable");

        ledger.admit("secret", &node("a", false, 2), &member("a", "removed", "down", 0), now + HOUR).unwrap();
        fails(ledger.check_renewal(&own, &alive), "another node has joined");
    }
}

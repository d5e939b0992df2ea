//! Explains why a region cannot be reached, and what to do. The text becomes `RegionStatus::link_error`.

use meshwork_core::{features::BASELINE_STEP, region::Region};
use meshwork_transport::{LinkError, RefusalReason, region::is_own_mesh};
use std::{fmt::Display, net::SocketAddr};

/// The kinds of failure. If the attempts of one dial fail in different ways, the later kind is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum FailureKind {
    Unreachable,
    Unresolved,
    NotServing,
    Handshake,
    OlderVersion,
    NotAdded,
    Settings,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Failure {
    pub(super) kind: FailureKind,
    pub(super) text: String,
}

impl Failure {
    /// The failure of an attempt to reach `region` at `address`.
    pub(super) fn of(error: &LinkError, address: SocketAddr, region: &Region, own_cluster: &str) -> Self {
        use FailureKind::{Handshake, NotAdded, NotServing, Settings, Unreachable};
        let again = format!("run `meshwork region add {}` again", region.name);
        let (kind, text) = match error {
            _ if is_own_mesh(error) => {
                (Settings, format!("{address} is a node of this mesh: {again}, with seeds of the other mesh"))
            }
            LinkError::Refused(refusal) => match refusal.reason {
                RefusalReason::UnknownAuthority => (
                    Settings,
                    format!(
                        "wrong authority: it has not signed the certificate of {address}; {again}, with the ca.pem of that mesh"
                    ),
                ),
                RefusalReason::WrongCluster => {
                    (Settings, format!("wrong cluster name at {address}: {refusal}; {again}, with the right --cluster"))
                }
                _ => (Handshake, format!("this node refuses {address}: {refusal}; check the certificate of that node")),
            },
            LinkError::RefusedByPeer(refusal) => match refusal.reason {
                RefusalReason::NoProtocol => return Self::older_version(),
                RefusalReason::WrongCluster => (
                    NotAdded,
                    format!(
                        "the region has not added this mesh: run `meshwork region add` there, with --cluster {own_cluster}"
                    ),
                ),
                RefusalReason::UnknownAuthority => (
                    NotAdded,
                    format!(
                        "the region knows the cluster {own_cluster} only with another authority: run `meshwork region add` there, \
                         with the ca.pem of this mesh"
                    ),
                ),
                _ => (Handshake, format!("{address} refuses this node: {refusal}; check the certificate of this node")),
            },
            LinkError::TimedOut(_) => (
                Unreachable,
                format!("no answer from {address}: check that the region runs, and that firewalls let UDP through"),
            ),
            LinkError::Dial { .. } => {
                (Unreachable, format!("{error}; give seeds in the address family of transport.listen"))
            }
            LinkError::ClosedByPeer { reason, .. } if !reason.is_empty() => {
                (NotServing, format!("{address} takes no imports ({reason}): run `meshwork check` in that region"))
            }
            _ => {
                (NotServing, format!("the link to {address} has failed ({error}): run `meshwork check` in that region"))
            }
        };
        Self { kind, text }
    }

    pub(super) fn older_version() -> Self {
        let text = format!("the region lacks the features of 0.1.4: {BASELINE_STEP} there");
        Self { kind: FailureKind::OlderVersion, text }
    }

    pub(super) fn unresolved(seed: &str, error: &dyn Display) -> Self {
        let text = format!("the seed {seed} does not resolve ({error}): check the name, and the DNS of this node");
        Self { kind: FailureKind::Unresolved, text }
    }

    /// The settings of the region cannot be used.
    pub(super) fn settings(reason: &str) -> Self {
        Self { kind: FailureKind::Settings, text: format!("{reason}; run `meshwork region add` again") }
    }
}

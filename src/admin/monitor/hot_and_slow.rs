//! Collects the hot keys and the slow requests of all live nodes.

use crate::{Error, rpc};
use meshwork_client::{ClientControl, ControlReply, Mesh};
use meshwork_core::wire::traffic::{HotKey, SlowCall, Traffic};
use schemars::JsonSchema;
use serde::Serialize;
use std::{cmp::Reverse, collections::BTreeMap};

/// A key that is read often.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Hot {
    /// Its namespace; empty if the node has too many namespaces to track each.
    pub namespace: String,
    /// The key, with replacement characters for bytes that are not UTF-8.
    pub key: String,
    /// Estimated reads per second, over all nodes.
    pub reads: u64,
}

/// A slow request.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Slow {
    /// When it was answered, seconds since 1970.
    pub at: f64,
    /// The node that coordinated it.
    pub node: String,
    /// `get`, `put`, `delete` or `touch`.
    pub op: String,
    /// Its namespace; empty if it is unknown, or if the node has too many to track each.
    pub namespace: String,
    /// A prefix of its key.
    pub key: String,
    /// Its latency on the node, microseconds.
    pub took_us: u64,
    /// The reason why it was slow.
    pub why: String,
}

/// The hot keys and slow requests that the nodes reported.
#[derive(Clone, Debug, Default)]
pub struct TrafficReport {
    by_node: Vec<(String, Traffic)>,
    /// Nodes that did not answer.
    pub silent: Vec<String>,
}

/// Asks all nodes that are up.
///
/// # Errors
/// No node answered.
pub async fn ask_all(mesh: &Mesh) -> Result<TrafficReport, Error> {
    let mut report = TrafficReport::default();
    for member in rpc::status(mesh).await?.members.into_iter().filter(|member| member.health != "down") {
        match mesh.control_at(member.address, ClientControl::Traffic).await {
            Ok(ControlReply::Traffic(traffic)) => report.by_node.push((member.name, *traffic)),
            _ => report.silent.push(member.name),
        }
    }
    Ok(report)
}

fn text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

impl TrafficReport {
    /// Keys by their reads, the most frequent first.
    #[must_use]
    pub fn hot(&self) -> Vec<Hot> {
        let mut sums: BTreeMap<(&str, &[u8]), u64> = BTreeMap::new();
        for HotKey { namespace, key, reads } in self.by_node.iter().flat_map(|(_, traffic)| &traffic.hot) {
            *sums.entry((namespace, key)).or_default() += reads;
        }
        let hot = |((namespace, key), reads): ((&str, &[u8]), u64)| Hot {
            namespace: namespace.to_owned(),
            key: text(key),
            reads,
        };
        let mut all: Vec<Hot> = sums.into_iter().map(hot).collect();
        all.sort_by_key(|hot| Reverse(hot.reads));
        all
    }

    /// Requests, the newest first.
    #[must_use]
    pub fn slow(&self) -> Vec<Slow> {
        let slow = |(node, call): (&String, &SlowCall)| Slow {
            #[expect(clippy::cast_precision_loss, reason = "a time for people")]
            at: call.at.0 as f64 / 1000.0,
            node: node.clone(),
            op: call.op.clone(),
            namespace: call.namespace.clone(),
            key: text(&call.key),
            took_us: call.took_us,
            why: call.why.clone(),
        };
        let calls = self.by_node.iter().flat_map(|(node, traffic)| traffic.slow.iter().map(move |call| (node, call)));
        let mut all: Vec<Slow> = calls.map(slow).collect();
        all.sort_by(|a, b| b.at.total_cmp(&a.at));
        all
    }
}

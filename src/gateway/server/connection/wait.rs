//! `WAIT` and `WAITAOF`. A write is acknowledged only after its quorum, so both answer at once.

use super::Connection;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::Ack;
use std::sync::atomic::Ordering;

impl Connection {
    /// The copies that acknowledged the last write, as Redis counts them: the primary, and its replicas.
    async fn acknowledged(&self) -> [i64; 2] {
        let mut acks = i64::from(self.acks.load(Ordering::Relaxed));
        // Cluster clients ask all masters and take the minimum. Without a write, Redis counts all connected replicas.
        if acks == 0 && self.shared.cluster.is_some() {
            let copies = self.shared.settings(self.namespace.name()).await.map_or(0, |settings| settings.n);
            let status = self.shared.mesh.local_node().and_then(|node| node.status());
            let members = status.iter().flat_map(|status| &status.members);
            acks = members.filter(|it| it.partitions > 0 && it.health != "down").take(copies.into()).map(|_| 1).sum();
        }
        [acks.min(1), (acks - 1).max(0)]
    }

    /// `WAIT replicas timeout`
    pub(super) async fn wait(&self, arguments: &[Bytes]) -> Reply {
        if arguments.iter().any(|argument| number(argument).is_none()) {
            return errors::not_an_integer();
        }
        Reply::Integer(self.acknowledged().await[1])
    }

    /// `WAITAOF local replicas timeout`
    pub(super) async fn wait_aof(&self, arguments: &[Bytes]) -> Reply {
        let Some(numbers) = arguments.iter().map(|argument| number(argument)).collect::<Option<Vec<i64>>>() else {
            return errors::not_an_integer();
        };
        let settings = self.shared.settings(self.namespace.name()).await;
        match settings.map(|settings| settings.ack) {
            None => errors::loading(),
            Some(Ack::Fsync) => Reply::Array(self.acknowledged().await.map(Reply::Integer).into()),
            Some(_) if numbers[0] > 0 => Reply::err(
                "WAITAOF cannot be used when numlocal is set but writes are not synced: use a namespace with --ack fsync",
            ),
            Some(_) => Reply::Array(vec![Reply::Integer(0); 2]),
        }
    }
}

//! Finds the keys that write commands create, for the keyspace event `new`.
//!
//! Replies do not tell whether a key existed, so its keys are read before and after a command. That costs two reads for
//! a new key, and happens only while the class `n` is on. Two clients that create a key at once may both report it.

use crate::commands::row::Command;
use crate::exec::context::Context;
use bytes::Bytes;
use std::collections::BTreeSet;

/// The keys of some write commands that had no value before them.
#[derive(Default)]
pub(crate) struct NewKeys(Vec<Bytes>);

impl NewKeys {
    /// Call it before the commands run. A key that cannot be read gets no event.
    pub(crate) async fn before<'a>(ctx: &Context<'_>, requests: Vec<(&Command, &'a [Bytes])>) -> Self {
        let writes = requests.into_iter().filter(|(command, _)| command.writes);
        let keys: BTreeSet<&'a Bytes> = writes.flat_map(|(command, arguments)| command.keys_of(arguments)).collect();
        let mut missing = Vec::new();
        for key in keys {
            if matches!(ctx.metadata(key).await, Ok(None)) {
                missing.push(key.clone());
            }
        }
        Self(missing)
    }

    /// Call it after the commands have run. Returns the keys that have a value now.
    pub(crate) async fn after(self, ctx: &Context<'_>) -> Vec<Bytes> {
        let mut created = Vec::new();
        for key in self.0 {
            if matches!(Box::pin(ctx.metadata(&key)).await, Ok(Some(_))) {
                created.push(key);
            }
        }
        created
    }
}

//! Applies a long delta in parts, to a snapshot of its collection. The result is that of the whole delta.

use super::edit::edits_of;
use super::{Large, Setting};
use crate::time::Wall;
use crate::value::mutation::{Base, Mutation, MutationOp};
use crate::version::Version;

/// A collection with the first parts of one mutation.
#[derive(Debug)]
pub(crate) struct Staged {
    large: Large,
    at: Version,
    run: Version,
}

impl Staged {
    /// The collection with the head that the delta `mutation` gives it, and none of its changes. The arguments are as
    /// for `Setting::run`.
    pub(crate) fn begin(
        setting: &Setting<'_>,
        held: Option<&Large>,
        mutation: &Mutation<'_>,
        base: &Base<'_>,
        at: Version,
    ) -> Option<Self> {
        let MutationOp::Delta(delta) = &mutation.change else { return None };
        let mut large = setting.begin(held, mutation, base, at).ok()?;
        let (head, run) = large.next_head(Some(delta), base.continued_run(), at);
        large.head = head;
        Some(Self { large, at, run })
    }

    /// Applies a part; `None` if it is no delta for this kind.
    pub(crate) fn add(&mut self, part: &Mutation<'_>) -> Option<()> {
        let MutationOp::Delta(delta) = &part.change else { return None };
        let head = Some(self.large.head.clone()).filter(|head| head.kind == part.kind)?;
        self.large.apply(&self.large.update_in_run(head, Some(delta), (&edits_of(delta), None), self.run, self.at));
        Some(())
    }

    /// See `Header::weight`.
    pub(crate) fn weight(&self) -> u64 {
        self.large.header().weight()
    }

    /// The value of the entry, which is a header or flat, and its expiry. `None`: it has more runs than fit.
    pub(crate) fn value(&self, setting: &Setting<'_>) -> Option<(Vec<u8>, Option<Wall>)> {
        setting.value_of(&self.large)
    }

    pub(crate) fn into_large(self) -> Large {
        self.large
    }
}

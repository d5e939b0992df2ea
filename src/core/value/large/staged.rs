//! Applies a long delta in chunks, to a snapshot of its collection. The result is that of the whole delta.

use super::edit::edits_of;
use super::{Header, Large, Setting};
use crate::time::Wall;
use crate::value::crdt::{Head, Reader};
use crate::value::delta::Start;
use crate::value::mutation::{Base, Mutation, MutationOp};
use crate::value::register::Entry;
use crate::version::Version;

/// A collection with the first chunks of one mutation.
#[derive(Debug)]
pub(crate) struct Staged {
    large: Large,
    at: Version,
    run: Version,
}

impl Staged {
    /// The run and the header with which the delta `mutation` begins, for `new`. The arguments are as for
    /// `Setting::run`.
    pub(crate) fn first_header(
        setting: &Setting<'_>,
        held: Option<&Large>,
        mutation: &Mutation<'_>,
        base: &Base<'_>,
        at: Version,
    ) -> Option<Vec<u8>> {
        let MutationOp::Delta(delta) = &mutation.change else { return None };
        let large = setting.begin(held, mutation, base, at).ok()?;
        let (head, run) = large.next_head(Some(delta), base.continued_run(), at);
        let base = large.header();
        let header = Header { head: Head { elements: base.head.elements, ..head }, ..base }.encode()?;
        Some([&run.hlc.0.to_be_bytes(), &run.actor.0.to_be_bytes(), &header[..]].concat())
    }

    /// The collection before the first chunk. `entry` and `held` are the base, if the delta continues one.
    pub(crate) fn new(
        setting: &Setting<'_>,
        (entry, held): (Option<Entry<'_>>, Option<&Large>),
        mutation: &Mutation<'_>,
        first_header: &[u8],
        at: Version,
    ) -> Option<Self> {
        let MutationOp::Delta(delta) = &mutation.change else { return None };
        let (mut rest, base) = (Reader(first_header), entry.filter(|_| delta.start == Start::Continue));
        let (run, Header { head, .. }) = (rest.version()?, Header::decode(rest.0)?);
        let mut large = setting.begin(held, mutation, &Base::new(base, Wall(0)), at).ok()?;
        (large.header().head.elements == head.elements && head.kind == mutation.kind).then_some(())?;
        large.head = head;
        Some(Self { large, at, run })
    }

    /// The version of its mutation.
    pub(crate) fn at(&self) -> Version {
        self.at
    }

    /// Applies a chunk; `None` if it is no delta for this kind.
    pub(crate) fn add(&mut self, chunk: &Mutation<'_>) -> Option<()> {
        let MutationOp::Delta(delta) = &chunk.change else { return None };
        let head = Some(self.large.head.clone()).filter(|head| head.kind == chunk.kind)?;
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

//! Writes a collection that exceeds `value_max`, in many small mutations.
//!
//! A marker key exists from before the first mutation until after the last one. So a run that keeps existing keys still
//! replaces the incomplete collection of an interrupted run.

use crate::bulk_write::{Expiry, Outcome, Target};
use meshwork_admin::backup::incomplete_marker;
use meshwork_client::{Error, ErrorKind};
use meshwork_core::time::Wall;
use meshwork_core::value::{
    End, Field, FieldChange, Kind, ListChange, Mutation, MutationOp, MutationResult, PutCondition, Query, StreamChange,
};
use meshwork_core::wire::client::Ttl;

/// The limits of one mutation, so that it does not block a shard.
const PART_ELEMENTS: usize = 1_000;
const PART_BYTES: usize = 256 << 10;
/// The overhead of an element in a mutation.
const ELEMENT_BYTES: usize = 16;

/// A collection that is being written. It must end with `finish`.
pub(crate) struct Filling<'t> {
    target: &'t Target,
    key: Vec<u8>,
    expires: Expiry,
    /// The size of the longest element that is known, written or not.
    longest: usize,
    /// Whether the marker was set.
    is_marked: bool,
    /// Whether the key may have elements of this run, or of an interrupted one.
    is_ours: bool,
    /// The number of elements written; for a list, its length after the last push.
    length: u64,
    /// Whether all written fields expire, so that the key may expire between two parts.
    all_expire: bool,
    /// Whether the mesh evicted the key between two parts, or a client deleted it.
    has_vanished: bool,
    /// Whether a push was retried, and so may be applied twice.
    is_uncertain: bool,
    /// The result of a write that ended before the last part.
    end: Option<Result<Outcome, Error>>,
}

/// Splits elements into the parts of one mutation each.
pub(crate) fn parts<'a, 'f>(
    target: &Target,
    mut rest: &'a [Field<'f>],
) -> impl Iterator<Item = &'a [Field<'f>]> + use<'a, 'f> {
    let most = PART_BYTES.min(target.value_max / 2);
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = rest.iter().take(PART_ELEMENTS).take_while(|it| {
            bytes += it.name.len() + it.value.len() + ELEMENT_BYTES;
            bytes <= most
        });
        rest.split_off(..fitting.count().max(1))
    })
}

/// The mutation that adds a part.
pub(crate) fn mutation<'a>(kind: Kind, part: &[Field<'a>]) -> Mutation<'a> {
    let pairs = || part.iter().map(|it| (it.name, it.value)).collect();
    let change = match kind {
        Kind::List => {
            let values = part.iter().map(|it| it.value).collect();
            MutationOp::List(ListChange::Push { end: End::Last, present: false, values })
        }
        Kind::Stream => MutationOp::Stream(StreamChange::Fill(pairs())),
        _ if part.iter().any(|it| it.expires_at.is_some()) => MutationOp::Fields(FieldChange::fill(part.to_vec())),
        _ => MutationOp::Put { pairs: pairs().into(), only: PutCondition::default() },
    };
    Mutation { kind, change }
}

/// The length of a collection, from the result of a push or a count.
pub(crate) fn length_of(result: &MutationResult) -> u64 {
    match result {
        MutationResult::Number(length) => length.cast_unsigned(),
        MutationResult::Count(length) => length.unwrap_or_default(),
        _ => 0,
    }
}

impl<'t> Filling<'t> {
    pub(crate) fn new(target: &'t Target, key: &[u8], expires: impl Into<Expiry>) -> Self {
        Self {
            target,
            key: key.to_vec(),
            expires: expires.into(),
            longest: 0,
            is_marked: false,
            is_ours: false,
            length: 0,
            all_expire: true,
            has_vanished: false,
            is_uncertain: false,
            end: None,
        }
    }

    /// Announces an element of this size. If it is too long, the write fails before it deletes the old collection.
    pub(crate) fn announce(&mut self, element_bytes: usize) {
        self.longest = self.longest.max(element_bytes);
    }

    /// Whether further elements would be ignored.
    pub(crate) fn is_over(&self) -> bool {
        self.end.is_some()
    }

    /// Whether the key was evicted or deleted before its last part. `finish` then returns `Outcome::Gone`.
    pub(crate) fn has_vanished(&self) -> bool {
        self.has_vanished
    }

    /// Makes `finish` delete the written elements. Call it if the source cannot deliver the rest.
    pub(crate) fn abandon(&mut self) {
        self.end.get_or_insert(Ok(Outcome::Gone));
    }

    /// Writes the next elements. List elements have no name. `finish` returns any error.
    pub(crate) async fn add(&mut self, kind: Kind, mut elements: Vec<Field<'_>>) {
        let now = Wall(0) + self.target.namespace.now();
        elements.retain(|it| it.expires_at.is_none_or(|at| at > now));
        elements.iter().for_each(|it| self.announce(it.name.len() + it.value.len()));
        for part in parts(self.target, &elements) {
            if self.end.is_some() {
                return;
            }
            let target = self.target;
            self.end = target.retried(async |is_repeated| self.write(kind, part, is_repeated).await).await.transpose();
        }
    }

    /// Deletes the collection if it is incomplete, and then the marker.
    pub(crate) async fn finish(self) -> Result<Outcome, Error> {
        let end = self.end.unwrap_or(Ok(if self.length > 0 { Outcome::Copied } else { Outcome::Gone }));
        // After a failure of the mesh the marker stays, and the next run replaces the collection.
        if !self.is_marked || end.as_ref().is_err_and(Error::is_retryable) {
            return end;
        }
        // A client has replaced the key with another type, so the key must stay.
        let is_replaced = end.as_ref().is_err_and(|error| *error.kind() == ErrorKind::WrongKind);
        let is_incomplete = self.is_ours && !is_replaced && !matches!(end, Ok(Outcome::Copied));
        let cleaned = self.target.retried(async |_| {
            if is_incomplete {
                self.target.delete(&self.key).await?;
            }
            self.target.delete(incomplete_marker(&self.key).as_bytes()).await
        });
        let cleaned = cleaned.await;
        end.and_then(|outcome| cleaned.map(|()| outcome))
    }

    /// One attempt to write a part. Returns the outcome if no further part is needed.
    async fn write(&mut self, kind: Kind, part: &[Field<'_>], is_repeated: bool) -> Result<Option<Outcome>, Error> {
        let target = self.target;
        let Some(ttl) = target.wire_ttl(self.expires) else { return Ok(Some(Outcome::Gone)) };
        if self.length == 0 && !self.is_ours && self.is_kept().await? {
            return Ok(Some(Outcome::Kept));
        }
        let most = target.value_max;
        if self.longest > most {
            let text = format!("an element is longer than the {most} bytes that its namespace allows (value_max)");
            return Err(Error::new(ErrorKind::TooLarge, text).with_hint("raise it with `meshwork namespace set`"));
        }
        let (edit, mut length) = (mutation(kind, part), self.length + part.len() as u64);
        if target.dry_run {
            // A dry run ends after the checks above.
        } else if self.length == 0 {
            if !self.create(edit, ttl).await? {
                return Ok(Some(Outcome::Kept));
            }
        } else if !self.all_expire && self.count(kind).await? == 0 {
            // The key was deleted or evicted. The remaining parts would create an incomplete collection.
            self.is_ours = false;
            self.has_vanished = target.wire_ttl(self.expires).is_some();
            return Ok(Some(Outcome::Gone));
        } else if kind == Kind::List {
            self.is_uncertain |= is_repeated;
            length = self.push(&edit, ttl, length, is_repeated).await?;
        } else {
            target.edit_until(&self.key, &edit, ttl).await?;
        }
        self.length = length;
        self.all_expire &= part.iter().all(|it| it.expires_at.is_some());
        Ok(None)
    }

    /// The number of elements in the mesh, with the metadata of a stream. A read of the value would make the node
    /// encode the whole collection for each part.
    async fn count(&self, kind: Kind) -> Result<u64, Error> {
        let count = Mutation { kind, change: MutationOp::Query(Query::Count) };
        Ok(length_of(&self.target.namespace.edit(&self.key, &count).await?.0))
    }

    /// Whether the key has a value that must stay.
    async fn is_kept(&mut self) -> Result<bool, Error> {
        let namespace = &self.target.namespace;
        if !self.target.keep || namespace.get_entry(&self.key).await?.is_none() {
            return Ok(false);
        }
        self.is_ours = !self.is_marked && namespace.get_entry(incomplete_marker(&self.key)).await?.is_some();
        Ok(!self.is_ours)
    }

    /// Writes the marker and the first part. Returns `false` if a client has created the key, and it must stay.
    async fn create(&mut self, mut edit: Mutation<'_>, ttl: Ttl) -> Result<bool, Error> {
        let (target @ Target { namespace, keep, .. }, name) = (self.target, incomplete_marker(&self.key));
        let marker = namespace.set(&name, "").with_ttl(ttl);
        self.is_marked = true;
        target.send(name.as_bytes(), marker, |_| true).await?;
        if self.is_ours || !keep {
            target.delete(&self.key).await?;
        }
        edit.change = MutationOp::IfVersion { version: None, change: Box::new(edit.change) };
        let created = target.edit_until(&self.key, &edit, ttl).await;
        let is_taken = matches!(created, Ok(MutationResult::OtherVersion));
        if is_taken && (self.is_ours || !keep) {
            return Err(Error::new(ErrorKind::Conflict, "another client changed the key at the same time"));
        }
        self.is_ours |= created.as_ref().map_or_else(Error::maybe_applied, |_| !is_taken);
        created.map(|_| !is_taken)
    }

    /// Appends to a list, and returns its length. A push is not idempotent, so a retry checks the length first.
    async fn push(&self, edit: &Mutation<'_>, ttl: Ttl, expected: u64, is_repeated: bool) -> Result<u64, Error> {
        let mut length = self.length;
        if is_repeated {
            length = self.count(Kind::List).await?;
        }
        if length == self.length {
            length = length_of(&self.target.edit_until(&self.key, edit, ttl).await?);
        }
        if self.is_uncertain && length != expected {
            let text = "a list has an unexpected length after a retried write";
            return Err(Error::new(ErrorKind::Invalid, text).with_hint("stop the clients that change the list"));
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_client::{Mesh, NamespaceSettings};
    use meshwork_core::value::stream::{Parts, Summary};

    const KEY: &str = "jobs";

    async fn push(filling: &mut Filling<'_>, value: &str) {
        filling.add(Kind::List, vec![Field { name: b"", value: value.as_bytes(), expires_at: None }]).await;
    }

    #[tokio::test]
    async fn a_collection_that_vanishes_between_two_parts_is_not_continued() {
        let summary = Parts::new(Summary::default()).0;
        let (name, value) = &summary[0];
        for kind in [Kind::Hash, Kind::List, Kind::Stream] {
            let mesh = Mesh::fake();
            let target = Target::new(&mesh, &NamespaceSettings::new("copy"), false, false);
            let mut filling = Filling::new(&target, KEY.as_bytes(), None);
            let part = || vec![Field { name, value, expires_at: None }];
            for _ in 0..2 {
                filling.add(kind, part()).await;
                assert!(!filling.is_over(), "{kind:?}");
            }
            target.namespace.delete(KEY).await.unwrap();
            filling.add(kind, part()).await;
            assert!(filling.has_vanished(), "{kind:?}");
            assert_eq!(filling.finish().await.unwrap(), Outcome::Gone);
            assert!(target.namespace.get_entry(KEY).await.unwrap().is_none(), "{kind:?}");
        }
    }

    #[tokio::test]
    async fn an_interrupted_collection_is_replaced_and_a_complete_one_is_kept() {
        let mesh = Mesh::fake();
        let target = Target::new(&mesh, &NamespaceSettings::new("copy"), true, false);
        push(&mut Filling::new(&target, KEY.as_bytes(), None), "a").await;
        for outcome in [Outcome::Copied, Outcome::Kept] {
            let mut filling = Filling::new(&target, KEY.as_bytes(), None);
            push(&mut filling, "a").await;
            if outcome == Outcome::Copied {
                mesh.faults().lose_next_reply();
            }
            push(&mut filling, "b").await;
            assert_eq!(filling.finish().await.unwrap(), outcome);
            assert_eq!(mesh.lists("copy").range(KEY, 0, -1).await.unwrap(), ["a", "b"]);
        }
    }
}

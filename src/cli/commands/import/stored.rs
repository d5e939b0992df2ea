//! Reads all elements of one key from the mesh, whatever its type and size.

use crate::bulk_write::Target;
use meshwork_admin::backup::format::Content;
use meshwork_admin::value_json::large_kind;
use meshwork_client::{Consistency, Entry, Error, ErrorKind, Namespace, Quorum};
use meshwork_core::time::Wall;
use meshwork_core::value::field_expiry::{expiring_fields, fields_of, hides_expiries};
use meshwork_core::value::stream::page_from;
use meshwork_core::value::{Field, Kind, Mutation, MutationOp, Query, Stream, StreamId, Typed};

/// Takes the elements of a key. The default stands for a missing key.
pub(super) trait Elements: Default {
    fn of_key(expires: Option<Wall>) -> Self;

    /// `kind` is `None` for a string, which is one element. The others are as in `Content::Named`.
    fn add(&mut self, kind: Option<Kind>, element: Field<'_>);
}

/// An element that owns its bytes.
pub(super) struct Element {
    pub(super) name: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) expires_at: Option<Wall>,
}

/// A whole value. A missing key has no elements.
#[derive(Default)]
pub(super) struct Stored {
    pub(super) kind: Option<Kind>,
    pub(super) expires: Option<Wall>,
    pub(super) elements: Vec<Element>,
}

impl Elements for Stored {
    fn of_key(expires: Option<Wall>) -> Self {
        Self { expires, ..Self::default() }
    }

    fn add(&mut self, kind: Option<Kind>, Field { name, value, expires_at }: Field<'_>) {
        let name = if kind == Some(Kind::List) { Vec::new() } else { name.to_vec() };
        self.kind = kind;
        self.elements.push(Element { name, value: value.to_vec(), expires_at });
    }
}

/// Reads a key, and retries.
pub(super) async fn read<T: Elements>(target: &Target, key: &[u8]) -> Result<T, Error> {
    let attempt = async |_| match read_once(target, key).await {
        Err(error) if *error.kind() == ErrorKind::WrongKind => {
            Err(Error::new(ErrorKind::Conflict, "another client changed the key at the same time"))
        }
        read => read,
    };
    target.retried(attempt).await
}

fn add_pair(all: &mut impl Elements, kind: Kind, name: &[u8], value: &[u8]) {
    all.add(Some(kind), Field { name, value, expires_at: None });
}

/// One attempt to read a key, without the pages of a large collection.
pub(super) async fn get_entry(target: &Target, key: &[u8]) -> Result<Option<Entry>, Error> {
    let entry = target.namespace.get_entry(key).await?;
    if entry.is_some() || !target.finds_single_copies {
        return Ok(entry);
    }
    match target.namespace.get_entry(key).consistency(Consistency { read: Quorum::All, ..Consistency::default() }).await
    {
        // An owner is down, so the first miss stands.
        Err(error) if matches!(error.kind(), ErrorKind::Unavailable { .. }) => Ok(None),
        read => read,
    }
}

async fn read_once<T: Elements>(target: &Target, key: &[u8]) -> Result<T, Error> {
    let (namespace, Some(entry)) = (&target.namespace, get_entry(target, key).await?) else { return Ok(T::default()) };
    let mut all = T::of_key(entry.expires_at);
    if let Some(kind) = large_kind(&entry.value) {
        Box::pin(add_snapshot(&mut all, namespace, key, kind)).await?;
    } else if hides_expiries(&entry.value) {
        let query = Mutation { kind: Kind::Hash, change: MutationOp::Query(Query::Fields) };
        let result = namespace.edit(key, &query).await?.0;
        fields_of(&result).into_iter().flatten().for_each(|field| all.add(Some(Kind::Hash), field));
    } else {
        match Content::of(&entry.value) {
            Content::String(text) => all.add(None, Field { name: b"", value: &text, expires_at: None }),
            Content::Named(kind, pairs) => pairs.iter().for_each(|(name, value)| add_pair(&mut all, kind, name, value)),
            Content::Fields(_) | Content::Deleted => unreachable!("only the pages of a backup have these"),
        }
    }
    Ok(all)
}

/// Adds all pages of a large collection.
async fn add_snapshot(all: &mut impl Elements, namespace: &Namespace, key: &[u8], kind: Kind) -> Result<(), Error> {
    let malformed = || Error::new(ErrorKind::Unsupported, "a page of a collection is malformed");
    let (mut snapshot, mut from) = (namespace.snapshot(key, kind).await?, Some(Vec::new()));
    let cursors = if kind == Kind::Stream { Some(snapshot.page(&page_from(StreamId::MAX)).await?) } else { None };
    let cursors = cursors.as_ref().map(|page| Typed::decode(&page.value).ok_or_else(malformed)).transpose()?;
    while let Some(start) = from {
        let page = snapshot.page(&start).await?;
        let typed = Typed::decode(&page.value).ok_or_else(malformed)?;
        if let Some((stream, cursors)) = Stream::new(&typed).zip(cursors.as_ref().and_then(Stream::new)) {
            stream.page_parts(cursors).iter().for_each(|(name, value)| add_pair(all, kind, name, value));
        } else if let Some(fields) = expiring_fields(&typed) {
            fields.into_iter().for_each(|field| all.add(Some(kind), field));
        } else {
            typed.iter().for_each(|(name, value)| add_pair(all, kind, name, value));
        }
        from = Some(page.next).filter(|next| !next.is_empty());
    }
    snapshot.close().await;
    Ok(())
}

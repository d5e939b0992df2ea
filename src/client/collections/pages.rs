//! Scans of sets, maps and sorted sets, which read a collection of any size in bounded memory.

use crate::collections::mutation::{collection, page};
use crate::{Bytes, EditCall, Error, Maps, Namespace, Sets, SortedSets, ToKey};
use meshwork_core::value::large::PartQuery;
use meshwork_core::value::mutation::score;
use meshwork_core::value::{Kind, MutationResult, Query, Typed};

/// The most elements that one call of `scan` asks for.
const SCAN_COUNT: u32 = 500;

/// Some elements of a collection, in no meaningful order.
///
/// A scan begins with the cursor 0. It returns each element that exists during the whole scan at least once, whichever
/// nodes answer.
///
/// ```
/// use meshwork_client::{Error, Mesh};
///
/// async fn notify_all(mesh: &Mesh, user: u64) -> Result<(), Error> {
///     let mut cursor = Some(0);
///     while let Some(from) = cursor {
///         let page = mesh.sets("followers").scan(user, from).await?;
///         page.items.iter().for_each(|follower| println!("{follower:?}"));
///         cursor = page.next;
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct CollectionPage<T> {
    /// The elements. A page before the last one may have none.
    pub items: Vec<T>,
    /// The cursor of the next page; `None` after the last one.
    pub next: Option<u64>,
}

fn read<T>(answer: MutationResult, kind: Kind, item: fn(Bytes, &[u8]) -> T) -> Result<CollectionPage<T>, Error> {
    let page = page(answer)?;
    let value = Bytes::from(page.value);
    let elements = collection(Some(&value), kind)?;
    let items = elements.iter().flat_map(Typed::iter).map(|(name, held)| item(value.slice_ref(name), held));
    Ok(CollectionPage { items: items.collect(), next: page.next.try_into().ok().map(u64::from_be_bytes) })
}

fn scan<K: ToKey<F>, F, T>(
    namespace: &Namespace,
    key: K,
    (kind, cursor): (Kind, u64),
    read: fn(MutationResult) -> Result<T, Error>,
) -> EditCall<'static, T> {
    namespace.query(key, kind, Query::Part(PartQuery::Page { from: &cursor.to_be_bytes(), most: SCAN_COUNT }), read)
}

impl Sets {
    /// The members from a cursor on. See [`CollectionPage`].
    pub fn scan<K: ToKey<F>, F>(&self, key: K, cursor: u64) -> EditCall<'static, CollectionPage<Bytes>> {
        scan(self.namespace(), key, (Kind::Set, cursor), |answer| read(answer, Kind::Set, |member, _| member))
    }
}

impl Maps {
    /// The fields with their values from a cursor on. See [`CollectionPage`].
    pub fn scan<K: ToKey<F>, F>(&self, key: K, cursor: u64) -> EditCall<'static, CollectionPage<(Bytes, Bytes)>> {
        scan(self.namespace(), key, (Kind::Hash, cursor), |answer| {
            read(answer, Kind::Hash, |field, value| (field, Bytes::copy_from_slice(value)))
        })
    }
}

impl SortedSets {
    /// The members with their scores from a cursor on. See [`CollectionPage`].
    pub fn scan<K: ToKey<F>, F>(&self, key: K, cursor: u64) -> EditCall<'static, CollectionPage<(Bytes, f64)>> {
        scan(self.namespace(), key, (Kind::SortedSet, cursor), |answer| {
            read(answer, Kind::SortedSet, |member, value| (member, score(value)))
        })
    }
}

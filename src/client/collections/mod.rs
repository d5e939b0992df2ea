//! Counters and collections: values that many writers may change at once. This file has counters, sets and maps.
//!
//! `lists`, `sorted_sets`, `streams` and `siblings` have the other types, and `mutation` sends the calls of all of
//! them. `snapshot` reads one state of a large collection.
//!
//! One node at a time applies the changes of a key, so concurrent writers lose nothing and get exact counts. During a
//! network partition each side continues, and the sides merge afterwards. An add wins over a concurrent remove. A
//! collection may fill most of a shard's memory, and each element must fit the namespace's largest value.

pub(crate) mod lists;
pub(crate) mod mutation;
pub(crate) mod pages;
#[cfg(feature = "crdts")]
pub(crate) mod replica;
pub(crate) mod siblings;
pub(crate) mod snapshot;
pub(crate) mod sorted_sets;
pub(crate) mod streams;

use crate::collections::mutation::{added, collection, is_new, length, number, removed, value};
use crate::{Bytes, EditCall, Error, ErrorKind, Mesh, Namespace, ToKey};
use meshwork_core::value::{Kind, MutationOp, Pairs, PutCondition, Query};
use std::collections::{BTreeMap, BTreeSet};

/// Counters of one namespace, by key. `namespace().get(key)` reads one as text.
///
/// ```
/// use meshwork_client::{Error, Mesh};
/// use std::time::Duration;
///
/// /// Whether a client may send another request in this minute.
/// async fn allows(mesh: &Mesh, client: &str, minute: u64) -> Result<bool, Error> {
///     let requests = mesh.counters("rates");
///     let count = requests.add((client, minute), 1).ttl_if_new(Duration::from_secs(60)).await?;
///     Ok(count <= 100)
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Counters(Namespace);

/// Sets of one namespace, by key.
///
/// ```
/// use meshwork_client::{Error, Mesh};
///
/// async fn follow(mesh: &Mesh, user: u64, follower: &str) -> Result<u64, Error> {
///     let followers = mesh.sets("followers");
///     followers.add(user, [follower]).await?;
///     followers.len(user).await
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Sets(Namespace);

/// Maps of one namespace, by key: fields with values.
///
/// ```
/// use meshwork_client::{Bytes, Error, Mesh};
///
/// async fn move_to(mesh: &Mesh, user: u64, city: &str) -> Result<Option<Bytes>, Error> {
///     let profiles = mesh.maps("profiles");
///     profiles.set(user, "city", city).await?; // other fields stay as they are
///     profiles.get(user, "name").await
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Maps(Namespace);

impl Mesh {
    /// The counters of a namespace.
    pub fn counters(&self, namespace: &str) -> Counters {
        Counters(self.namespace(namespace))
    }

    /// The sets of a namespace.
    pub fn sets(&self, namespace: &str) -> Sets {
        Sets(self.namespace(namespace))
    }

    /// The maps of a namespace.
    pub fn maps(&self, namespace: &str) -> Maps {
        Maps(self.namespace(namespace))
    }
}

/// Defines the methods that the handles of all types share.
macro_rules! any_value {
    ($name:ident) => {
        impl $name {
            /// The namespace, for the calls that work on any value.
            pub fn namespace(&self) -> &$crate::Namespace {
                &self.0
            }

            /// Sets the value's TTL. Returns `false` if the key has no value.
            pub fn expire<K: $crate::ToKey<F>, F>(
                &self,
                key: K,
                after: std::time::Duration,
            ) -> $crate::TypedCall<'static, bool> {
                self.0.typed::<$crate::Raw>().touch(key, after)
            }

            /// The remaining TTL, or `None` if the value never expires or is missing. This reads the whole value.
            pub fn ttl_left<K: $crate::ToKey<F>, F>(
                &self,
                key: K,
            ) -> $crate::TypedCall<'static, Option<std::time::Duration>, Option<$crate::Entry>> {
                self.0.typed::<$crate::Raw>().ttl_left(key)
            }

            /// Deletes the value. A missing value is no error.
            pub fn delete<K: $crate::ToKey<F>, F>(&self, key: K) -> $crate::TypedCall<'static, $crate::DeleteOutcome> {
                self.0.typed::<$crate::Raw>().delete(key)
            }
        }
    };
}
pub(crate) use any_value;

any_value!(Counters);
any_value!(Sets);
any_value!(Maps);

impl Counters {
    /// Adds to a counter, and returns the sum; a new counter begins at 0. While there is no fault each caller gets its
    /// own sum.
    ///
    /// It fails if the sum would not fit 64 bits, or the key holds no number.
    pub fn add<K: ToKey<F>, F>(&self, key: K, amount: i64) -> EditCall<'static, i64> {
        self.0.change(key, Kind::Counter, MutationOp::Add(amount), number)
    }

    /// The sum; 0 if there is no counter.
    pub fn get<K: ToKey<F>, F>(&self, key: K) -> EditCall<'static, i64> {
        self.0.whole(key, |text| {
            let Some(text) = text else { return Ok(0) };
            let number = std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
            number.ok_or_else(|| {
                Error::new(ErrorKind::WrongKind, "the value is no number")
                    .with_hint("use another key, or delete this one")
            })
        })
    }
}

/// Borrows names for a mutation.
fn slices<N: AsRef<[u8]>>(names: &[N]) -> Vec<&[u8]> {
    names.iter().map(AsRef::as_ref).collect()
}

impl Sets {
    /// Adds members, and returns how many are new. It is safe to repeat.
    pub fn add<K: ToKey<F>, F, M: AsRef<[u8]>>(
        &self,
        key: K,
        members: impl IntoIterator<Item = M>,
    ) -> EditCall<'static, u64> {
        let members: Vec<M> = members.into_iter().collect();
        let pairs = slices(&members).into_iter().map(|member| (member, &[][..])).collect();
        self.0.change(key, Kind::Set, MutationOp::Put { pairs, only: PutCondition::default() }, added)
    }

    /// Removes members, and returns how many existed. It is safe to repeat.
    pub fn remove<K: ToKey<F>, F, M: AsRef<[u8]>>(
        &self,
        key: K,
        members: impl IntoIterator<Item = M>,
    ) -> EditCall<'static, u64> {
        let members: Vec<M> = members.into_iter().collect();
        self.0.change(key, Kind::Set, MutationOp::Remove(slices(&members)), removed)
    }

    /// All members. [`scan`](Self::scan) reads a large set in bounded memory.
    pub fn members<K: ToKey<F>, F>(&self, key: K) -> EditCall<'static, BTreeSet<Bytes>> {
        self.0.whole(key, |value| {
            let set = collection(value.as_ref(), Kind::Set)?;
            Ok(set.iter().flat_map(|set| set.iter()).map(|(member, _)| Bytes::copy_from_slice(member)).collect())
        })
    }

    /// Whether this is a member.
    pub fn contains<K: ToKey<F>, F>(&self, key: K, member: impl AsRef<[u8]>) -> EditCall<'static, bool> {
        let query = Query::Values(vec![member.as_ref()]);
        self.0.query(key, Kind::Set, query, |answer| value(answer).map(|value| value.is_some()))
    }

    /// How many members there are.
    pub fn len<K: ToKey<F>, F>(&self, key: K) -> EditCall<'static, u64> {
        self.0.query(key, Kind::Set, Query::Count, length)
    }
}

impl Maps {
    /// Sets a field, and returns whether it is new. It is safe to repeat.
    pub fn set<K: ToKey<F>, F>(
        &self,
        key: K,
        field: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> EditCall<'static, bool> {
        let change =
            MutationOp::Put { pairs: Pairs::one(field.as_ref(), value.as_ref()), only: PutCondition::default() };
        self.0.change(key, Kind::Hash, change, is_new)
    }

    /// Sets several fields at once, and returns how many are new. It is safe to repeat.
    pub fn set_many<K: ToKey<F>, F, N: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: K,
        fields: impl IntoIterator<Item = (N, V)>,
    ) -> EditCall<'static, u64> {
        let fields: Vec<(N, V)> = fields.into_iter().collect();
        let pairs = fields.iter().map(|(name, value)| (name.as_ref(), value.as_ref())).collect();
        self.0.change(key, Kind::Hash, MutationOp::Put { pairs, only: PutCondition::default() }, added)
    }

    /// Adds to the whole number in a field, and returns the sum; a new field begins at 0. After a network partition one
    /// side's value stays.
    ///
    /// It fails if the field holds no number.
    pub fn add<K: ToKey<F>, F>(&self, key: K, field: impl AsRef<[u8]>, amount: i64) -> EditCall<'static, i64> {
        self.0.change(key, Kind::Hash, MutationOp::AddTo { name: field.as_ref(), amount }, number)
    }

    /// Removes fields, and returns how many existed. It is safe to repeat.
    pub fn remove<K: ToKey<F>, F, N: AsRef<[u8]>>(
        &self,
        key: K,
        fields: impl IntoIterator<Item = N>,
    ) -> EditCall<'static, u64> {
        let fields: Vec<N> = fields.into_iter().collect();
        self.0.change(key, Kind::Hash, MutationOp::Remove(slices(&fields)), removed)
    }

    /// The value of a field, or `None` if it is missing.
    pub fn get<K: ToKey<F>, F>(&self, key: K, field: impl AsRef<[u8]>) -> EditCall<'static, Option<Bytes>> {
        self.0.query(key, Kind::Hash, Query::Values(vec![field.as_ref()]), value)
    }

    /// All fields with their values. [`scan`](Self::scan) reads a large map in bounded memory.
    pub fn all<K: ToKey<F>, F>(&self, key: K) -> EditCall<'static, BTreeMap<Bytes, Bytes>> {
        self.0.whole(key, |value| {
            let map = collection(value.as_ref(), Kind::Hash)?;
            let fields = map.iter().flat_map(|map| map.iter());
            Ok(fields.map(|(name, value)| (Bytes::copy_from_slice(name), Bytes::copy_from_slice(value))).collect())
        })
    }

    /// How many fields there are.
    pub fn len<K: ToKey<F>, F>(&self, key: K) -> EditCall<'static, u64> {
        self.0.query(key, Kind::Hash, Query::Count, length)
    }
}

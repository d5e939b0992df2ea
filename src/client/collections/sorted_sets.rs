//! Sorted sets: members with scores, for leaderboards and priorities.
//!
//! One node at a time applies the changes of a sorted set. After a network partition it has the members of both sides,
//! and the newer score of a member wins.

use crate::collections::any_value;
use crate::collections::mutation::{count, is_new, length, removed, unexpected_reply, value};
use crate::{Bytes, EditCall, Error, ErrorKind, Mesh, Namespace, ToKey};
use meshwork_core::value::mutation::{score, score_bytes};
use meshwork_core::value::query::By;
use meshwork_core::value::{Kind, MutationOp, MutationResult, Pairs, PutCondition, Query};

/// Sorted sets of one namespace, by key. The highest score comes first; equal scores are in the reverse order of their
/// names.
///
/// ```
/// use meshwork_client::{Bytes, Error, Mesh};
///
/// /// Counts a win, and returns the ten best players.
/// async fn wins(mesh: &Mesh, game: &str, player: &str) -> Result<Vec<(Bytes, f64)>, Error> {
///     let boards = mesh.sorted_sets("boards");
///     boards.increment(game, player, 1.0).await?;
///     boards.top(game, 10).await
/// }
/// ```
#[derive(Clone, Debug)]
pub struct SortedSets(Namespace);

impl Mesh {
    /// The sorted sets of a namespace.
    pub fn sorted_sets(&self, namespace: &str) -> SortedSets {
        SortedSets(self.namespace(namespace))
    }
}

any_value!(SortedSets);

fn no_number() -> Error {
    Error::new(ErrorKind::Invalid, "the score is not a number").with_hint("give a number, or an infinity")
}

/// The score that a mutation returned.
fn raised(answer: MutationResult) -> Result<f64, Error> {
    match answer {
        MutationResult::Score(Some(score)) => Ok(score),
        MutationResult::NoNumber => Err(no_number()),
        other => Err(unexpected_reply(&other)),
    }
}

/// Decodes alternating members and scores.
fn members(answer: MutationResult) -> Result<Vec<(Bytes, f64)>, Error> {
    let MutationResult::Taken(found) = answer else { return Err(unexpected_reply(&answer)) };
    let mut found = found.into_iter();
    Ok(std::iter::from_fn(|| Some((found.next()?.into(), score(&found.next()?)))).collect())
}

impl SortedSets {
    /// Sets a member's score, and returns whether the member is new. It is safe to repeat.
    pub fn add<K: ToKey<F>, F>(&self, key: K, member: impl AsRef<[u8]>, score: f64) -> EditCall<'static, bool> {
        let bytes = score_bytes(score);
        let change = MutationOp::Put { pairs: Pairs::one(member.as_ref(), &bytes), only: PutCondition::default() };
        let call = self.0.change(key, Kind::SortedSet, change, is_new);
        if score.is_nan() { call.refused(no_number()) } else { call }
    }

    /// Adds to the score of a member, and returns the sum; a new member begins at 0.
    pub fn increment<K: ToKey<F>, F>(&self, key: K, member: impl AsRef<[u8]>, by: f64) -> EditCall<'static, f64> {
        let change = MutationOp::Raise { name: member.as_ref(), amount: by, only: PutCondition::default() };
        self.0.change(key, Kind::SortedSet, change, raised)
    }

    /// Removes members, and returns how many existed. It is safe to repeat.
    pub fn remove<K: ToKey<F>, F, M: AsRef<[u8]>>(
        &self,
        key: K,
        members: impl IntoIterator<Item = M>,
    ) -> EditCall<'static, u64> {
        let members: Vec<M> = members.into_iter().collect();
        let change = MutationOp::Remove(members.iter().map(AsRef::as_ref).collect());
        self.0.change(key, Kind::SortedSet, change, removed)
    }

    /// The members with the highest scores, at most `most`.
    pub fn top<K: ToKey<F>, F>(&self, key: K, most: u64) -> EditCall<'static, Vec<(Bytes, f64)>> {
        let query = Query::Range { by: By::Ranks(0, -1), down: true, skip: 0, most };
        self.0.query(key, Kind::SortedSet, query, members)
    }

    /// The rank of a member, where the highest score has rank 0. `None` if the member is missing.
    pub fn rank<K: ToKey<F>, F>(&self, key: K, member: impl AsRef<[u8]>) -> EditCall<'static, Option<u64>> {
        self.0.query(key, Kind::SortedSet, Query::Rank { name: member.as_ref(), down: true }, count)
    }

    /// The score of a member, or `None` if it is missing.
    pub fn score<K: ToKey<F>, F>(&self, key: K, member: impl AsRef<[u8]>) -> EditCall<'static, Option<f64>> {
        let query = Query::Values(vec![member.as_ref()]);
        self.0.query(key, Kind::SortedSet, query, |answer| Ok(value(answer)?.map(|bytes| score(&bytes))))
    }

    /// How many members there are.
    pub fn len<K: ToKey<F>, F>(&self, key: K) -> EditCall<'static, u64> {
        self.0.query(key, Kind::SortedSet, Query::Count, length)
    }
}

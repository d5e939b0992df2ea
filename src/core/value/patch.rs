//! Patches: a coordinator replicates a mutation instead of its result, to replicas that hold the previous value.
//!
//! A replica with exactly the base version applies the mutation, and verifies the result by a checksum. Any other
//! replica asks for the whole value. So a change to one field of a large hash sends only that field. A patch is never
//! stored.
//!
//! The checksum covers only the header, the written elements and the total length. That is enough because a version
//! identifies its content, and it avoids hashing every byte.
//!
//! An *empty* patch has no mutation: it gives the held value a new version and expiry.
//!
//! A mutation of a stream records the time, so its patch carries the coordinator's.

use super::crdt::{Reader, Typed};
use super::merge_rules::MergeTime;
use super::mutation::{Base, Mutation, run};
use super::register::{Body, Entry};
use crate::time::Wall;
use crate::version::Version;

/// A flag that nodes of 0.1.4 need. Without it they take the checksum for that of the whole value.
const SHORT_SUM: u8 = 2;
/// Smaller values are sent whole, because a possible extra round trip costs more than their bytes.
pub(crate) const FROM_BYTES: usize = 512;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patch<'a> {
    /// The version that the mutation was applied to.
    base: Version,
    /// Whether the mutation continued the coordinator's run.
    ours: bool,
    /// The checksum of the resulting value.
    sum: u64,
    /// The coordinator's time; zero unless the mutation reads it.
    wall: Wall,
    /// Whether the merge rules apply.
    has_merge_rules: bool,
    /// See `MergeTime`.
    is_session: bool,
    mutation: &'a [u8],
}

impl<'a> Patch<'a> {
    /// Encodes the patch from the version `base` to `value`, the encoding of `typed`. `None`: a patch would not save
    /// enough bytes. `at` is the mutation's version.
    pub fn encode(
        base: Version,
        ours: bool,
        mutation: &[u8],
        typed: &Typed<'_>,
        value: &[u8],
        at: Version,
        wall: Option<Wall>,
    ) -> Option<Vec<u8>> {
        if value.len() < FROM_BYTES || mutation.len() > value.len() / 2 {
            return None;
        }
        let mut out = vec![u8::from(ours) | SHORT_SUM | u8::from(wall.is_some()) << 2];
        for number in [base.hlc.0, base.actor.0, typed.sum_of(at)] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        out.extend(wall.into_iter().flat_map(|wall| wall.0.to_be_bytes()));
        out.extend_from_slice(mutation);
        Some(out)
    }

    /// Encodes the empty patch for `value`, which has the version `base`. Its checksum is the value's length.
    pub(crate) fn empty(base: Version, value: &[u8]) -> Vec<u8> {
        let numbers = [base.hlc.0, base.actor.0, value.len() as u64];
        [0].into_iter().chain(numbers.into_iter().flat_map(u64::to_be_bytes)).collect()
    }

    /// Makes an encoded patch follow the merge rules. It must have the coordinator's time.
    pub(crate) fn set_merge_rules(patch: &mut [u8], is_session: bool) {
        patch[0] |= 8 | u8::from(is_session) << 4;
    }

    /// Decodes a patch; `None` if it is truncated.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        let flags = rest.u8()?;
        Some(Self {
            ours: flags & 1 == 1,
            has_merge_rules: flags & 8 == 8,
            is_session: flags & 16 == 16,
            base: rest.version()?,
            sum: rest.u64()?,
            wall: Wall(if flags & 4 == 4 { rest.u64()? } else { 0 }),
            mutation: rest.0,
        })
    }

    /// Applies the patch with the version `at`. `None`: `held` has another version, or the checksum differs.
    pub fn apply(&self, held: &Entry<'_>, at: Version) -> Option<Vec<u8>> {
        if held.version != self.base {
            return None;
        }
        if let (Body::Value(value), []) = (held.body, self.mutation) {
            return (value.len() as u64 == self.sum).then(|| value.to_vec());
        }
        let mutation = Mutation::decode(self.mutation)?;
        // The coordinator found the value live at its time, so it does not expire here.
        let base = Base {
            ours: self.ours,
            merge_time: self.has_merge_rules.then_some(MergeTime { wall: self.wall, is_session: self.is_session }),
            ..Base::new(Some(*held), self.wall)
        };
        let typed = run(&mutation, &base, at).ok()?.1?;
        if typed.sum_of(at) == self.sum { typed.encode() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::ActorId,
        value::{Body, Hlc, Kind, MutationOp, PutCondition},
    };

    /// A hash of 100 fields, and the same hash with one more at 20.
    #[test]
    fn a_patch_makes_the_same_bytes_of_the_same_version_and_nothing_of_another() {
        let stamp = |at| Version { hlc: Hlc(at), actor: ActorId(1) };
        let entry = |version, value| Entry { version, expires_at: None, hold_until: None, body: Body::Value(value) };
        let fields: Vec<[u8; 1]> = (0..100).map(|field| [field]).collect();
        let put = |names: &[[u8; 1]]| {
            let pairs = names.iter().map(|name| (&name[..], &b"value"[..])).collect();
            Mutation { kind: Kind::Hash, change: MutationOp::Put { pairs, only: PutCondition::default() } }.encode()
        };
        let run_on = |held: Option<Entry<'_>>, mutation: &[u8], at| {
            let base = Base { ours: true, ..Base::new(held, Wall(0)) };
            run(&Mutation::decode(mutation).unwrap(), &base, at).unwrap().1.unwrap().encode().unwrap()
        };
        let before = run_on(None, &put(&fields), stamp(10));
        let (held, mutation) = (entry(stamp(10), &before), put(&[[200]]));
        let after = run_on(Some(held), &mutation, stamp(20));
        let other = run_on(None, &put(&fields[1..]), stamp(10));
        let typed = Typed::decode(&after).unwrap();
        let encode = |mutation: &[u8]| Patch::encode(held.version, true, mutation, &typed, &after, stamp(20), None);
        let bytes = encode(&mutation).expect("one field of a hundred is worth it");
        assert!(bytes.len() < 60, "{}", bytes.len());
        let patch = Patch::decode(&bytes).unwrap();
        assert_eq!(patch.apply(&held, stamp(20)).as_deref(), Some(&after[..]));
        assert_eq!(patch.apply(&entry(stamp(11), &before), stamp(20)), None);
        assert_eq!(patch.apply(&entry(stamp(10), &other), stamp(20)), None, "the sum does not fit");
        assert_eq!(encode(&put(&fields)), None, "as long as the value");
    }
}

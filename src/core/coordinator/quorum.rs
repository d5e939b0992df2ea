//! The target members of a request and their responses, for both reads and writes (coordinator/README.md, "Votes").
//!
//! Invariants:
//! - Each member has one vote, even if its response arrives twice.
//! - Owners come first, and a fallback is never an owner. A fallback covers exactly one owner. A write has a slot for
//!   one fallback per owner.
//! - Owners of the layout that is read come before owners of the other active layout. An owner may count for both.
//! - Members are indexes into the view, and are remapped when the view changes. A node that is no longer a member
//!   counts as lost.

use crate::limits::COPIES_MAX;

/// Extra fallbacks that a request may ask to replace failed ones, beyond one per owner.
const SPARE_MAX: usize = COPIES_MAX / 2;
/// The maximum number of targets of a read: the owners of one layout, and fallbacks that may hold hints. With more than
/// six owners, some get no fallback. Each slot takes 24 bytes in every request in flight, and one response may be
/// enough.
pub(crate) const READ_TARGETS_MAX: usize = COPIES_MAX + SPARE_MAX;
/// The maximum number of targets of a write: the owners of two layouts, and a fallback for each. With fewer slots, a
/// write with W = N could fail although enough nodes are up.
pub(crate) const WRITE_TARGETS_MAX: usize = 4 * COPIES_MAX + SPARE_MAX;

/// The members of a request, owners first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Targets<A, const MOST: usize> {
    members: [u16; MOST],
    answers: [A; MOST],
    /// The owner that each fallback covers. Owners cover none.
    covers: [u16; MOST],
    /// The number of owners in the layout that is read.
    readers: u8,
    /// The number of owners in either layout.
    owners: u8,
    len: u8,
    /// Bit mask of the positions that are owners in the other active layout.
    other_layout: u32,
}

const _: () = assert!(2 * COPIES_MAX <= 32, "a bit for each owner");

impl<A: Copy, const MOST: usize> Targets<A, MOST> {
    /// Starts with the owners of both active layouts, each with the response `unasked`.
    pub(crate) fn new(owners: &[u16], other_layout: &[u16], unasked: A) -> Self {
        assert!(
            owners.len().max(other_layout.len()) <= COPIES_MAX && owners.len() + other_layout.len() <= MOST - SPARE_MAX,
            "namespaces are checked to have at most COPIES_MAX copies"
        );
        let mut members = [u16::MAX; MOST];
        members[..owners.len()].copy_from_slice(owners);
        let (readers, mut len, mut mask) = (owners.len(), owners.len(), 0);
        for member in other_layout {
            let at = members[..len].iter().position(|known| known == member).unwrap_or(len);
            members[at] = *member;
            len = len.max(at + 1);
            mask |= 1 << at;
        }
        let small = |count: usize| u8::try_from(count).expect("at most WRITE_TARGETS_MAX");
        let (readers, len) = (small(readers), small(len));
        let covers = [u16::MAX; MOST];
        Self { members, answers: [unasked; MOST], covers, readers, owners: len, len, other_layout: mask }
    }

    /// Whether the member at `position` owns the key in the layout that is read.
    pub(crate) fn is_reader(&self, position: usize) -> bool {
        position < usize::from(self.readers)
    }

    /// Whether the member at `position` owns the key in the other active layout.
    pub(crate) fn is_in_other(&self, position: usize) -> bool {
        self.is_owner(position) && self.other_layout & (1 << position) != 0
    }

    /// Adds a fallback for the owner `covers`, or with `None` for any owner that it holds hints for. Returns its
    /// position; `None` if it is a target already, or the limit of fallbacks is reached.
    pub(crate) fn add_fallback(&mut self, member: u16, covers: Option<u16>, answer: A) -> Option<usize> {
        let at = usize::from(self.len);
        if at == MOST.min(2 * self.owners() + SPARE_MAX) || self.position(member).is_some() {
            return None;
        }
        self.covers[at] = covers.unwrap_or(u16::MAX);
        self.members[at] = member;
        self.answers[at] = answer;
        self.len += 1;
        Some(at)
    }

    /// The number of targets.
    pub(crate) fn len(&self) -> usize {
        usize::from(self.len)
    }

    /// The number of targets that are owners in either active layout.
    pub(crate) fn owners(&self) -> usize {
        usize::from(self.owners)
    }

    /// Whether the member at `position` owns the key.
    pub(crate) fn is_owner(&self, position: usize) -> bool {
        position < self.owners()
    }

    /// The member at `position`.
    pub(crate) fn member(&self, position: usize) -> u16 {
        self.members[position]
    }

    /// The members at the positions of owners.
    pub(crate) fn owning_members(&self) -> &[u16] {
        &self.members[..self.owners()]
    }

    /// The position of `member`.
    #[inline]
    pub(crate) fn position(&self, member: u16) -> Option<usize> {
        self.members[..self.len()].iter().position(|known| *known == member)
    }

    /// The owner that the fallback at `position` covers.
    pub(crate) fn covers(&self, position: usize) -> Option<u16> {
        Some(self.covers[position]).filter(|owner| *owner != u16::MAX)
    }

    /// The answer at `position`.
    pub(crate) fn answer(&self, position: usize) -> A {
        self.answers[position]
    }

    /// Records the response of the member at `position`.
    pub(crate) fn set(&mut self, position: usize, answer: A) {
        assert!(position < self.len(), "only who was asked answers");
        self.answers[position] = answer;
    }

    /// The answers of owners and fallbacks, in order.
    pub(crate) fn answers(&self) -> &[A] {
        &self.answers[..self.len()]
    }

    /// Maps every member to its index in a new ring. Members that left get the response `lost`.
    pub(crate) fn remap(&mut self, new_index: impl Fn(u16) -> Option<u16>, lost: A) {
        for position in 0..self.len() {
            match new_index(self.members[position]) {
                Some(index) => self.members[position] = index,
                None => {
                    self.members[position] = u16::MAX;
                    self.answers[position] = lost;
                }
            }
        }
        for owner in self.covers.iter_mut().filter(|owner| **owner != u16::MAX) {
            *owner = new_index(*owner).unwrap_or(u16::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fallback_is_never_an_owner_and_never_asked_twice() {
        let mut targets = Targets::<char, READ_TARGETS_MAX>::new(&[4, 7, 9], &[], 'u');
        assert_eq!(targets.add_fallback(7, None, 'p'), None);
        assert_eq!(targets.add_fallback(2, Some(9), 'p'), Some(3));
        assert_eq!(targets.add_fallback(2, None, 'p'), None);
        assert!(!targets.is_owner(3) && targets.is_owner(2));
        assert_eq!((targets.covers(3), targets.covers(2)), (Some(9), None));
    }

    #[test]
    fn there_is_room_for_a_fallback_for_each_owner_of_two_layouts_and_a_few_more() {
        let owners: Vec<u16> = (0..).take(2 * COPIES_MAX).collect();
        let (readers, other_layout) = owners.split_at(COPIES_MAX);
        let mut targets = Targets::<char, WRITE_TARGETS_MAX>::new(readers, other_layout, 'u');
        let mut asked = 100..;
        for owner in &owners {
            assert!(targets.add_fallback(asked.next().expect("endless"), Some(*owner), 'p').is_some());
        }
        assert!((0..targets.len()).all(|at| targets.is_in_other(at) == (COPIES_MAX..2 * COPIES_MAX).contains(&at)));
        let more = asked.take_while(|member| targets.add_fallback(*member, None, 'p').is_some());
        assert_eq!(more.count(), SPARE_MAX);
    }

    #[test]
    fn an_owner_in_both_layouts_is_asked_once_and_counts_for_both() {
        let targets = Targets::<char, WRITE_TARGETS_MAX>::new(&[4, 7, 9], &[9, 5, 7], 'u');
        let facts = |at| (targets.member(at), targets.is_reader(at), targets.is_in_other(at), targets.is_owner(at));
        assert_eq!([0, 1, 2].map(facts), [(4, true, false, true), (7, true, true, true), (9, true, true, true)]);
        assert_eq!((facts(3), targets.len()), ((5, false, true, true), 4));
    }

    #[test]
    fn members_follow_a_new_ring_and_who_left_is_lost() {
        let mut targets = Targets::<char, READ_TARGETS_MAX>::new(&[0, 1, 2], &[], 'p');
        targets.remap(|old| (old != 1).then_some(old + 10), 'l');
        assert_eq!(targets.answers(), ['p', 'l', 'p']);
        assert_eq!((targets.position(12), targets.position(1)), (Some(2), None));
    }
}

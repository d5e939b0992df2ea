//! Random edits of strings and of all typed values, and the content that a client can see of a value.
//!
//! Names and values come from small sets, so that edits often meet, and values often become empty.

use crate::rng::Rng;
use crate::transaction::{Access, Draft, DraftError};
use crate::value::crdt::counted;
use crate::value::mutation::Draw;
use crate::value::stream::{GroupChange, NewId, Trim};
use crate::value::{
    End, Kind, ListChange, Mutation, MutationOp, Pairs, PutCondition, Query, Registers, Stream, StreamChange, StreamId,
    Typed,
};
use crate::wire::Ttl;
use bytes::Bytes;

pub(super) const KINDS: [Kind; 7] =
    [Kind::Counter, Kind::Set, Kind::Hash, Kind::SortedSet, Kind::List, Kind::HyperLogLog, Kind::Stream];
const NAMES: [&[u8]; 3] = [b"a", b"b", b"c"];
/// The long value makes a collection large enough for a patch.
const VALUES: [&[u8]; 4] = [b"1", b"-7", b"text", &[b'x'; 300]];
const SCORES: [&[u8]; 3] = [&1f64.to_be_bytes(), &2.5f64.to_be_bytes(), &(-3f64).to_be_bytes()];
const TTLS: [Ttl; 4] = [Ttl::Default, Ttl::Never, Ttl::Millis(900), Ttl::Millis(60_000)];

#[derive(Clone, Debug)]
pub(super) enum Edit {
    Put(&'static [u8], Ttl),
    Delete(Access),
    Touch(Ttl),
    Mutate(Mutation<'static>, Ttl),
}

pub(super) fn pick<T: Copy>(rng: &mut Rng, among: &[T]) -> T {
    among[usize::try_from(rng.below(among.len() as u64)).unwrap()]
}

impl Edit {
    /// One to six edits, most of them for a value of this kind.
    pub(super) fn several(rng: &mut Rng, kind: Kind) -> Vec<Self> {
        (0..=rng.below(6)).map(|_| Self::random(rng, kind)).collect()
    }

    fn random(rng: &mut Rng, kind: Kind) -> Self {
        let ttl = pick(rng, &TTLS);
        let kind = match rng.below(24) {
            0 => return Self::Put(pick(rng, &VALUES), pick(rng, &[ttl, Ttl::Keep])),
            1 | 2 => return Self::Delete(pick(rng, &[Access::Read, Access::Overwrite])),
            3 | 4 => return Self::Touch(ttl),
            5 => pick(rng, &KINDS),
            _ => kind,
        };
        Self::Mutate(Mutation { kind, change: operation(rng, kind) }, ttl)
    }

    pub(super) fn access(&self) -> Access {
        match self {
            Self::Put(_, ttl) if *ttl != Ttl::Keep => Access::Overwrite,
            Self::Delete(access) => *access,
            Self::Put(..) | Self::Touch(_) | Self::Mutate(..) => Access::Read,
        }
    }

    /// Runs the edit, and returns its result as text.
    pub(super) fn run(&self, draft: &mut Draft) -> String {
        let result = match self {
            Self::Put(value, ttl) => draft.put(Bytes::from_static(value), *ttl).map(|()| "Ok".into()),
            Self::Delete(_) => {
                draft.delete();
                Ok("Ok".into())
            }
            Self::Touch(ttl) => draft.touch(*ttl).map(|is_there| if is_there { "Ok" } else { "NotFound" }.into()),
            Self::Mutate(mutation, ttl) => draft.mutate(mutation, *ttl).map(|result| format!("{result:?}")),
        };
        result.unwrap_or_else(|error: DraftError| format!("{error:?}"))
    }
}

fn operation(rng: &mut Rng, kind: Kind) -> MutationOp<'static> {
    let (name, value) = (pick(rng, &NAMES), pick(rng, &VALUES));
    let only = PutCondition { absent: rng.below(6) == 0, ..PutCondition::default() };
    match (kind, rng.below(8)) {
        (Kind::Counter | Kind::String, _) => MutationOp::Add(pick(rng, &[1, 5, -2, 0, i64::MAX, i64::MIN])),
        (Kind::HyperLogLog, _) => {
            let mut registers = Registers::default();
            registers.add(pick(rng, &[0, 9, 500]), pick(rng, &[1, 2, 3]));
            MutationOp::Count(registers)
        }
        (Kind::Stream, _) => MutationOp::Stream(stream_change(rng)),
        (_, 0) => MutationOp::Query(Query::Count),
        (Kind::List, _) => MutationOp::List(list_change(rng)),
        (_, 1) => MutationOp::Remove(vec![name]),
        (_, 2) => MutationOp::Remove(NAMES.into()),
        (Kind::Set, _) => MutationOp::Put { pairs: Pairs::one(name, b""), only },
        (Kind::Hash, 3) => MutationOp::AddTo { name, amount: 2 },
        (Kind::Hash, 4) => MutationOp::Swap { name, before: Some(b"1"), after: value },
        (Kind::Hash, _) => {
            MutationOp::Put { pairs: Pairs::from(vec![(name, value), (pick(rng, &NAMES), value)]), only }
        }
        (Kind::SortedSet, 3) => MutationOp::Raise { name, amount: 0.5, only },
        (Kind::SortedSet, 4) => MutationOp::Take { count: 1, draw: pick(rng, &[Draw::Lowest, Draw::Highest]) },
        (Kind::SortedSet, _) => MutationOp::Put { pairs: Pairs::one(name, pick(rng, &SCORES)), only },
    }
}

fn list_change(rng: &mut Rng) -> ListChange<'static> {
    let (end, value) = (pick(rng, &[End::First, End::Last]), pick(rng, &VALUES));
    match rng.below(12) {
        0 | 1 => ListChange::Pop { end, count: pick(rng, &[1, 2, 9]) },
        2 => ListChange::Turn { from: end, to: pick(rng, &[End::First, End::Last]) },
        3 => ListChange::Set { index: pick(rng, &[0, 1, -1]), value },
        4 => ListChange::Remove { count: pick(rng, &[0, 1, -1]), value },
        5 => ListChange::Keep { first: 1, last: -1 },
        6 | 7 => ListChange::Insert { after: end == End::Last, pivot: pick(rng, &VALUES), value },
        _ => ListChange::Push { end, present: rng.below(6) == 0, values: vec![value, pick(rng, &NAMES)] },
    }
}

/// The ids do not depend on the time, because an owner and a draft read it from different clocks.
fn stream_change(rng: &mut Rng) -> StreamChange<'static> {
    let (id, consumer) = (StreamId { ms: 5, seq: rng.below(4) }, pick(rng, &NAMES));
    let after = pick(rng, &[None, Some(StreamId::ZERO)]);
    let change = match rng.below(16) {
        0 => return StreamChange::Trim(Trim::Length(1)),
        1 => return StreamChange::Delete(vec![id]),
        2..=4 => GroupChange::Create { after, make: true },
        5 => GroupChange::Set(after),
        6 => GroupChange::Confirm(vec![id]),
        7 => GroupChange::Again { consumer, after: StreamId::ZERO, most: 9 },
        8..=10 => GroupChange::Give { consumer, most: pick(rng, &[1, 9]), confirmed: rng.below(4) == 0 },
        _ => {
            let fields = vec![consumer, pick(rng, &VALUES)];
            return StreamChange::Add { id: NewId::In(5), present: false, trim: None, fields };
        }
    };
    StreamChange::Group(b"group", change)
}

/// The content of a value, without versions, runs and the names of list elements.
pub(super) fn visible(value: &[u8]) -> String {
    let text = |bytes: &[u8]| bytes[..bytes.len().min(32)].escape_ascii().to_string();
    if let Some(number) = counted(value) {
        return number.to_string();
    }
    let Some(typed) = Typed::decode(value) else { return text(value) };
    let Some(stream) = Stream::new(&typed) else {
        let name_of = |name| if typed.kind() == Kind::List { String::new() } else { text(name) };
        let elements: Vec<_> = typed.iter().map(|(name, value)| (name_of(name), text(value))).collect();
        return format!("{:?} {elements:?}", typed.kind());
    };
    let entries: Vec<_> = stream.entries(StreamId::ZERO, StreamId::MAX).map(|(id, entry)| (id, text(entry))).collect();
    let group = stream.group(b"group").map(|group| {
        let waiting: Vec<_> = group.waiting().map(|(id, _)| id).collect();
        let pending: Vec<_> = group.given().map(|(id, entry)| (id, entry.consumer, entry.times)).collect();
        let consumers: Vec<_> = group.consumers().map(|(name, _)| name).collect();
        (group.last(), waiting, pending, consumers)
    });
    format!("{:?} {entries:?} {group:?}", stream.summary())
}

//! The checkers of transactions accept a serial round, and reject each kind of anomaly.

use super::known_faults::Circumstances;
use super::*;
use crate::time::MS;

const A: usize = 0;
const B: usize = 1;

fn ids(ids: &[OperationId]) -> Seen {
    Seen::Ids(ids.to_vec(), Version::ZERO)
}

/// An acknowledged operation between two moments, in milliseconds.
fn done(class: Class, [began, ended]: [Time; 2], reads: &[(usize, Seen)], writes: &[(usize, Change)]) -> Operation {
    let (reads, writes) = (reads.to_vec(), writes.to_vec());
    Operation { ended: ended * MS, outcome: Outcome::Done, reads, writes, ..Operation::new(class, began * MS) }
}

/// The invariant that a round on two keys breaks. `last` are their final values.
fn broken(kind: KeyKind, has_faults: bool, operations: &[Operation], last: [Seen; 2]) -> Option<Invariant> {
    round(kind, has_faults, operations, last).judge().map(|(invariant, _)| invariant)
}

fn round(kind: KeyKind, has_faults: bool, operations: &[Operation], last: [Seen; 2]) -> Round {
    let key =
        |name: &str| KeyRules { name: name.into(), kind, is_kept: true, is_isolated: true, quorums_overlap: true };
    let finals = (0..).zip(last).map(|read| done(Class::FinalRead, [900, 901], &[read], &[]));
    let operations = operations.iter().cloned().chain(finals).collect();
    Round { keys: vec![key("a"), key("b")], operations, has_faults, is_upgrading: false }
}

fn add_to_both() -> Operation {
    done(Class::Transaction, [0, 10], &[], &[(A, Change::Add), (B, Change::Add)])
}

#[test]
fn write_skew_is_not_serializable() {
    let first = done(Class::Transaction, [0, 10], &[(A, ids(&[]))], &[(B, Change::Add)]);
    let second = |seen| done(Class::Transaction, [0, 10], &[(B, ids(seen))], &[(A, Change::Add)]);
    let judge = |seen| broken(KeyKind::Set, false, &[first.clone(), second(seen)], [ids(&[1]), ids(&[0])]);
    assert_eq!((judge(&[0]), judge(&[])), (None, Some(Invariant::S28)));
}

#[test]
fn a_register_must_not_show_an_overwritten_value() {
    let write = |at| done(Class::Transaction, [at, at + 1], &[], &[(A, Change::Overwrite), (B, Change::Overwrite)]);
    let judge = |last| broken(KeyKind::Register, true, &[write(0), write(5)], [ids(&[1]), ids(&[last])]);
    assert_eq!((judge(1), judge(0)), (None, Some(Invariant::S28)));
}

#[test]
fn an_element_is_popped_once_and_stays_away() {
    let pop = || done(Class::Transaction, [20, 30], &[], &[(A, Change::Pop(0))]);
    let judge = |operations: &[Operation], left| broken(KeyKind::Queue, false, operations, [ids(left), ids(&[0])]);
    assert_eq!(judge(&[add_to_both(), pop()], &[]), None);
    assert_eq!(judge(&[add_to_both(), pop()], &[0]), Some(Invariant::S29));
    assert_eq!(judge(&[add_to_both(), pop(), pop()], &[]), Some(Invariant::S28));
}

#[test]
fn an_unknown_outcome_has_all_effects_or_none_and_a_refusal_none() {
    let judge =
        |outcome, a, b| broken(KeyKind::List, true, &[Operation { outcome, ..add_to_both() }], [ids(a), ids(b)]);
    let unknown = || Outcome::Unknown(String::new());
    assert_eq!((judge(unknown(), &[], &[]), judge(unknown(), &[0], &[0])), (None, None));
    for (a, b) in [(&[0][..], &[][..]), (&[], &[0]), (&[0], &[0, 0])] {
        assert_eq!(judge(unknown(), a, b), Some(Invariant::S29));
    }
    assert_eq!(judge(Outcome::Refused(String::new()), &[0], &[0]), Some(Invariant::S29));
}

#[test]
fn a_transfer_counts_once_and_an_audit_sees_both_sides() {
    let amounts = [(A, Change::Amount(-TRANSFER_UNIT)), (B, Change::Amount(TRANSFER_UNIT))];
    let balances = |a, b| [Seen::Balance(a * TRANSFER_UNIT), Seen::Balance(b * TRANSFER_UNIT)];
    let judge = |[a, b]: [Seen; 2], last| {
        let audit = done(Class::Transaction, [0, 10], &[(A, a), (B, b)], &[]);
        broken(KeyKind::Account, false, &[done(Class::Transaction, [0, 10], &[], &amounts), audit], last)
    };
    assert_eq!(judge(balances(0, 0), balances(-1, 1)), None);
    assert_eq!(judge(balances(-1, 0), balances(-1, 1)), Some(Invariant::S28));
    assert_eq!(judge(balances(0, 0), balances(-1, 2)), Some(Invariant::S29));
}

#[test]
fn a_plain_reader_sees_half_only_after_a_fault() {
    let judge = |has_faults, ended| {
        let first = done(Class::PlainRead, [1, 2], &[(A, ids(&[0]))], &[]);
        let second = done(Class::PlainRead, [3, ended], &[(B, ids(&[]))], &[]);
        broken(KeyKind::Set, has_faults, &[add_to_both(), first, second], [ids(&[0]), ids(&[0])])
    };
    assert_eq!([judge(false, 4), judge(false, 50), judge(true, 4)], [Some(Invariant::S30), Some(Invariant::S30), None]);
}

#[test]
fn only_a_fault_excuses_a_failure() {
    let failed = [Operation { outcome: Outcome::Refused("timeout".into()), ..add_to_both() }];
    let judge = |has_faults| broken(KeyKind::Set, has_faults, &failed, [ids(&[]), ids(&[])]);
    assert_eq!((judge(false), judge(true)), (Some(Invariant::L9), None));
}

#[test]
fn a_final_read_is_repeated_only_for_a_key_whose_copies_differed_after_a_fault() {
    let round = round(KeyKind::Set, true, &[add_to_both()], [ids(&[]), ids(&[0])]);
    let with = |diverged, key| Circumstances { faults: vec![(key, 5 * MS, 50 * MS)], diverged }.judge(&round).ok();
    assert_eq!(with(vec![A], A), Some(true));
    assert_eq!([with(vec![], A), with(vec![B], B), with(vec![A], B)], [None, None, None]);
}

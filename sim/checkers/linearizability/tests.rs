//! Small histories that must pass, and ones that differ from them in one reply and must fail by name.

use super::{Anomaly::*, *};

/// Parses operations such as `0-9 GET k => a | 2-5 DEL k => ?`. The outcome `?` is unknown, and `!` is a refusal.
/// Times are in tenths of a second.
fn history(text: &str) -> Vec<Operation> {
    let operation = |line: &str| {
        let (times, rest) = line.split_once(' ').unwrap();
        let ((begun, ended), (request, replies)) = (times.split_once('-').unwrap(), rest.split_once(" => ").unwrap());
        let outcome = match replies {
            "?" => Outcome::Unknown(String::new()),
            "!" => Outcome::Refused(String::new()),
            _ => Outcome::Replies(replies.split(", ").map(str::to_owned).collect()),
        };
        let [begun, ended] = [begun, ended].map(|time| (time.parse::<f64>().unwrap() * 1e5) as u64);
        Operation { node: 0, begun, ended, request: request.parse().unwrap(), outcome }
    };
    text.split(" | ").map(operation).collect()
}

/// With each of `right` in place of its `$`, the history passes. With `wrong` it has exactly these anomalies.
#[track_caller]
fn check(text: &str, right: &[&str], wrong: &str, anomalies: &[Anomaly]) {
    let found = |reply| judge(&history(&text.replace('$', reply))).iter().map(|it| it.invariant).collect::<Vec<_>>();
    for reply in right {
        assert_eq!(found(reply), [], "with {reply}");
    }
    assert_eq!(found(wrong), anomalies.iter().copied().map(Invariant::S43).collect::<Vec<_>>(), "with {wrong}");
}

#[test]
fn a_read_returns_the_last_acknowledged_write() {
    let two_writes = "0-1 SET k a => +OK | 2-3 SET k b => +OK";
    check(&format!("{two_writes} | 4-5 GET k => $ | 8-9 GET k => b"), &["b"], "a", &[StaleRead]);
    check(&format!("{two_writes} | 8-9 GET k => $"), &["b"], "a", &[WrongFinalValue]);
    check("0-3 SET k a => +OK | 1-2 SET k b => +OK | 8-9 GET k => $", &["a", "b"], "nil", &[WrongFinalValue]);
}

#[test]
fn a_read_may_miss_a_shown_set_only_until_it_is_acknowledged() {
    check("0-5 SET k a => +OK | 1-2 GET k => a | $ GET k => nil | 8-9 GET k => a", &["3-4"], "6-7", &[StaleRead]);
    check("0-1 SET k a => ? | 2-3 GET k => a | 4-5 GET k => $", &["a", "nil"], "b", &[WrongFinalValue]);
}

#[test]
fn a_set_in_progress_does_not_undo_a_later_write() {
    let shown = "0-20 SET k a => +OK | 1-2 GET k => a";
    check(&format!("{shown} | 3-4 SET k b => +OK | 5-6 GET k => $"), &["b"], "a", &[StaleRead]);
    check(&format!("{shown} | 3-4 SET k b => +OK | 5-6 GET k => $"), &["b"], "nil", &[StaleRead]);
    check(&format!("{shown} | 3-4 GETSET k b => a | 5-6 GET k => $"), &["b"], "nil", &[StaleRead]);
}

#[test]
fn a_shown_set_may_win_over_a_write_that_follows_within_the_skew_of_clocks() {
    check("0-9 SET k a => +OK | 1-2 GET k => a | $-4 SET k b => +OK | 10-11 GET k => a", &["2.1"], "2.2", &[StaleRead]);
    check(
        "0-$ SET k a => +OK | 1-2 GET k => a | 2.1-4 SET k b => +OK | 10-11 GET k => a",
        &["3"],
        "2",
        &[WrongFinalValue],
    );
}

#[test]
fn only_plain_reads_may_miss_only_plain_sets() {
    check("0-9 INCRBY k 1 => :1 | 1-2 GET k => 1 | 3-4 GET k => $", &["1"], "nil", &[StaleRead]);
    check("0-9 SET k a NX => +OK | 1-2 GET k => a | 3-4 GET k => $", &["a"], "nil", &[StaleRead]);
    check("0-9 SET k a => +OK | 1-2 GET k => a | 3-4 SET k b NX => $", &["nil"], "+OK", &[StaleRead]);
    check("0-9 SET k a => +OK | 1-2 GET k => a | 3-4 MULTI; GET k; EXEC => $", &["a"], "nil", &[StaleRead]);
}

#[test]
fn an_unknown_request_takes_effect_at_most_once_and_a_refused_one_never() {
    check("0-1 INCRBY k 1 => ? | 2-3 GET k => nil | 4-5 GET k => $", &["nil", "1"], "2", &[WrongFinalValue]);
    check("0-1 INCRBY k 1 => ! | 4-5 GET k => $", &["nil"], "1", &[WrongFinalValue]);
    check("2-3 GET k => $ | 4-5 SET k a => ? | 6-7 GET k => a", &["nil"], "a", &[StaleRead]);
    let pushes = "0-1 RPUSH k a => :1 | 2-3 RPUSH k b => :2";
    check(&format!("{pushes} | 4-5 LPOP k => ? | 6-7 LRANGE k 0 -1 => $"), &["[a b]", "[b]"], "[]", &[WrongFinalValue]);
}

#[test]
fn a_condition_has_one_winner() {
    check("0-2 SET k a NX => +OK | 1-3 SET k b NX => $", &["nil"], "+OK", &[TwoWinners]);
    check("0-2 SADD k m => :1 | 1-3 SADD k m => $", &[":0"], ":1", &[TwoWinners]);
    check("0-1 SADD k m => :1 | 2-4 SREM k m => :1 | 3-5 SREM k m => $", &[":0"], ":1", &[TwoWinners]);
    for (command, won, lost) in [("GETDEL k", "a", "nil"), ("DELIFEQ k a", ":1", ":0"), ("SET k b IFEQ a", OK, NIL)] {
        let race = |first| format!("0-1 SET k a => +OK | 2-4 {command} => {first} | 3-5 {command} => $");
        check(&race(won), &[lost], won, &[TwoWinners]);
        check(&race(lost), &[won], lost, &[WrongReply]);
    }
}

#[test]
fn one_del_counts_a_value() {
    check("0-1 SET k a => +OK | 2-4 DEL k => :1 | 3-5 DEL k => $", &[":0"], ":1", &[TwoDelWinners]);
    check("0-1 SET k a => +OK | 2-4 DEL k => $", &[":1"], ":0", &[WrongDelCount]);
    check("0-3 SET k a => +OK | 1-4 DEL k => :0 | 5-6 GET k => $", &["a"], "nil", &[WrongDelCount]);
}

#[test]
fn increments_get_distinct_numbers_and_all_count() {
    let increments = "0-2 INCRBY k 1 => :1 | 1-3 INCRBY k 1 => $";
    check(&format!("{increments} | 4-5 GET k => 2"), &[":2"], ":1", &[RepeatedNumber]);
    check(&format!("{increments} | 4-5 GET k => 1"), &["!"], ":1", &[RepeatedNumber, WrongFinalValue]);
    check("$ INCRBY k 1 => :2 | 2-3 INCRBY k 1 => :1", &["0-2"], "0-1", &[WrongReply]);
}

#[test]
fn each_element_is_popped_once_and_in_order() {
    let pushes = "0-1 RPUSH k a => :1 | 2-3 RPUSH k b => :2";
    check(&format!("{pushes} | 4-6 LPOP k => a | 5-7 LPOP k => $"), &["b"], "a", &[DoublePop]);
    check(&format!("{pushes} | 4-5 LPOP k => $"), &["a"], "b", &[WrongReply]);
    check(&format!("{pushes} | 4-5 LPOP k => $"), &["a"], "nil", &[WrongReply]);
    check(&format!("{pushes} | 4-5 LPOP k => a | 6-7 LRANGE k 0 -1 => $"), &["[b]"], "[a b]", &[WrongFinalValue]);
}

#[test]
fn a_deleted_value_does_not_return_with_a_write_that_derives_from_it() {
    let deleted = "0-1 SET k old => +OK | 2-3 DEL k => :1";
    check(&format!("{deleted} | 4-5 APPEND k x => :1 | 6-7 GET k => $"), &["x"], "oldx", &[WrongFinalValue]);
    check(&format!("{deleted} | 4-5 PEXPIRE k 86400000 => $"), &[":0"], ":1", &[WrongReply]);
}

#[test]
fn an_mset_is_atomic() {
    check("0-3 MSET a 1 b 1 => +OK, +OK | 1-2 MGET a b => $", &["1, 1", "nil, nil"], "1, nil", &[TornMset]);
    let race = "0-2 MSET a 1 b 1 => +OK, +OK | 1-3 MSET a 2 b 2 => +OK, +OK | 4-5 MGET a b => $";
    check(race, &["1, 1", "2, 2"], "1, 2", &[TornMset]);
    check("0-1 MSET a 1 b 1 => ! | 4-5 MGET a b => $", &["nil, nil"], "nil, 1", &[TornMset]);
    check("0-1 MSET a 1 b 1 => ? | 4-5 MGET a b => $", &["1, 1", "nil, nil"], "nil, 1", &[TornMset]);
}

#[test]
fn transactions_are_strictly_serializable() {
    let transfer = "0-5 MULTI; INCRBY a -1; INCRBY b 1; EXEC => :-1, :1";
    check(&format!("{transfer} | 1-2 MGET a b => $"), &["-1, 1", "nil, nil"], "-1, nil", &[TornTransaction]);
    check(&format!("{transfer} | 1-2 GET a => -1 | 3-4 GET b => $"), &["1"], "nil", &[TornTransaction]);
    check(&format!("{transfer} | 1-2 MULTI; GET a; GET b; EXEC => $"), &["-1, 1"], "nil, 1", &[NotSerializable]);
    check(&format!("{transfer} | $ MULTI; GET a; EXEC => nil"), &["4-7"], "6-7", &[WrongReply, WrongFinalValue]);
    let skew = "0-2 MULTI; GET a; SET b 1; EXEC => nil, +OK | 1-3 MULTI; GET b; SET a 2; EXEC => $, +OK";
    check(skew, &["1"], "nil", &[NotSerializable]);
}

#[test]
fn a_search_that_gives_up_does_not_pass() {
    let good = history("0-1 SET k a => +OK | 2-3 GET k => a");
    assert_eq!((model::search(&good, 2), model::search(&good, 1)), (Ok(true), Err(model::GaveUp)));
}

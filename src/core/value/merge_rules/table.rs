//! The classes of writing commands, and the result of each pair of classes. `tests` checks the join against this table,
//! and `docs/reference/merge-rules.md` is rendered from it.

use std::fmt::Write;
use std::path::Path;

/// The class of a write, in the order of the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Overwrite,
    Delete,
    Removal,
    Conditional,
    Greater,
    Less,
    Start,
    Addition,
    Expiry,
}

/// The result of two concurrent writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The write of this class stays, and the other one is dropped.
    Wins(Class),
    Later,
    Max,
    Min,
    /// Both take effect.
    Both,
    /// The two never meet, because they need different states or targets.
    Never,
}

use Class::{Addition, Conditional, Delete, Expiry, Greater, Less, Overwrite, Removal, Start};
use Outcome::{Both, Later, Max, Min, Never, Wins};

/// Each class with its name, its commands for a key, and those for an element.
pub(super) const CLASSES: [(Class, &str, &str, &str); 9] = [
    (
        Overwrite,
        "overwrite",
        "SET, SETEX, PSETEX, MSET, BITOP; the target of COPY, RENAME, RENAMENX, SORT, SDIFFSTORE, SINTERSTORE, SUNIONSTORE, \
         ZDIFFSTORE, ZINTERSTORE, ZUNIONSTORE, ZRANGESTORE, GEOSEARCHSTORE, GEORADIUS, GEORADIUSBYMEMBER",
        "HSET, HMSET, HSETEX, SADD, ZADD, GEOADD, LSET; the target of SMOVE",
    ),
    (Delete, "delete", "DEL, UNLINK, FLUSHDB, FLUSHALL", ""),
    (
        Removal,
        "removal",
        "GETDEL, DELIFEQ; an expiry in the past; the source of RENAME",
        "HDEL, HGETDEL, SREM, SPOP, ZREM, ZREMRANGEBYLEX, ZREMRANGEBYRANK, ZREMRANGEBYSCORE, ZPOPMIN, ZPOPMAX, ZMPOP, \
         BZPOPMIN, BZPOPMAX, BZMPOP, LPOP, RPOP, LMPOP, BLPOP, BRPOP, BLMPOP, LREM, LTRIM, XDEL, XTRIM; the source of \
         SMOVE, LMOVE, BLMOVE, RPOPLPUSH, BRPOPLPUSH",
    ),
    (
        Conditional,
        "conditional write",
        "SET XX, SET IFEQ, SET GET, SET KEEPTTL, GETSET, APPEND, SETRANGE, SETBIT, BITFIELD",
        "ZADD XX, GEOADD XX, HSETEX FXX",
    ),
    (Greater, "greater", "", "ZADD GT"),
    (Less, "less", "", "ZADD LT"),
    (Start, "start value", "SET NX, SETNX, MSETNX", "HSETNX, HSETEX FNX, ZADD NX, GEOADD NX"),
    (Addition, "addition", "INCR, INCRBY, INCRBYFLOAT, DECR, DECRBY", "HINCRBY, HINCRBYFLOAT, ZINCRBY, ZADD INCR"),
    (
        Expiry,
        "expiry",
        "EXPIRE, EXPIREAT, PEXPIRE, PEXPIREAT, PERSIST, GETEX",
        "HEXPIRE, HEXPIREAT, HPEXPIRE, HPEXPIREAT, HPERSIST, HGETEX",
    ),
];

/// For each class, its results with itself and with the classes after it.
#[rustfmt::skip]
const PAIRS: [&[Outcome]; 9] = {
    const O: Outcome = Wins(Overwrite);
    const D: Outcome = Wins(Delete);
    const R: Outcome = Wins(Removal);
    const C: Outcome = Wins(Conditional);
    const G: Outcome = Wins(Greater);
    const L: Outcome = Wins(Less);
    [
        &[Later, Later, O,    O,     O,   O,   O,     O,    O],
        &[       Both,  Both, D,     D,   D,   Later, D,    D],
        &[              Both, R,     R,   R,   Never, R,    R],
        &[                    Later, C,   C,   Never, C,    Both],
        &[                           Max, G,   G,     G,    Both],
        &[                                Min, L,     L,    Both],
        &[                                     Later, Both, Never],
        &[                                            Both, Both],
        &[                                                  Later],
    ]
};

pub(super) fn outcome(one: Class, other: Class) -> Outcome {
    let (first, second) = ((one as usize).min(other as usize), (one as usize).max(other as usize));
    PAIRS[first][second - first]
}

/// Puts the commands of a list into backticks.
fn quoted(commands: &str) -> String {
    let quote = |part: &str| match part.find(|letter: char| letter.is_ascii_uppercase()) {
        Some(at) => format!("{}`{}`", &part[..at], part[at..].replace(", ", "`, `")),
        None => part.to_owned(),
    };
    commands.split("; ").map(quote).collect::<Vec<_>>().join("; ")
}

fn render() -> Result<String, std::fmt::Error> {
    let mut text = "\n| class | commands for a key | commands for an element |\n|---|---|---|\n".to_owned();
    for (_, name, of_key, of_element) in CLASSES {
        writeln!(text, "| {name} | {} | {} |", quoted(of_key), quoted(of_element))?;
    }
    text.push_str("\nEach cell names the write that stays. An empty cell is a pair that cannot occur.\n\n");
    writeln!(text, "| | {} |\n|---{}|", CLASSES.map(|row| row.1).join(" | "), "|---".repeat(CLASSES.len()))?;
    for (class, name, ..) in CLASSES {
        let cell = |(other, ..): (Class, _, _, _)| match outcome(class, other) {
            Wins(winner) => CLASSES[winner as usize].1,
            Later => "the later",
            Max => "the higher score",
            Min => "the lower score",
            Both => "both",
            Never => "",
        };
        writeln!(text, "| **{name}** | {} |", CLASSES.map(cell).join(" | "))?;
    }
    Ok(text + "\n")
}

#[test]
fn the_reference_is_current() {
    const BEGIN: &str = "<!-- Generated from src/core/value/merge_rules/table.rs. -->\n";
    const END: &str = "<!-- End of the generated part. -->";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/merge-rules.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, after) = (page.split_once(BEGIN).unwrap().0, page.split_once(END).unwrap().1);
    let rendered = [before, BEGIN, &render().unwrap(), END, after].concat();
    if std::env::var_os("MESHWORK_UPDATE_DOCS").is_some_and(|value| value == "1") {
        return std::fs::write(&path, rendered).unwrap();
    }
    assert!(
        page == rendered,
        "merge-rules.md is out of date: run `MESHWORK_UPDATE_DOCS=1 cargo test --workspace reference`"
    );
}

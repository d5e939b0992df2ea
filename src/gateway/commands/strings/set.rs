//! `SET` with its options. The handler and each rule of the command's row read them through one parser.

use super::{found, ok_or_nil};
use crate::commands::events::TtlChange;
use crate::commands::expire::TimeUnit;
use crate::exec::context::{Change, Context, Expiry};
use crate::exec::read_batches::Footprint;
use crate::exec::simple::Simple;
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::Entry;
use meshwork_core::transaction::Access;
use meshwork_core::wire::Ttl;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetCondition<'a> {
    Always,
    Absent,
    Present,
    Equal(&'a [u8]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetExpiry<'a> {
    Default,
    Keep,
    /// The time is not parsed yet, because a syntax error takes precedence over an invalid time.
    Time(TimeUnit, &'a [u8]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SetOptions<'a> {
    condition: SetCondition<'a>,
    expiry: SetExpiry<'a>,
    /// The option `GET`.
    returns_old: bool,
}

impl<'a> SetOptions<'a> {
    const NONE: Self = Self { condition: SetCondition::Always, expiry: SetExpiry::Default, returns_old: false };

    /// Reads the options after the key and the value; `None` for a syntax error.
    #[inline]
    fn of(arguments: &'a [Bytes]) -> Option<Self> {
        if arguments.len() == 2 { Some(Self::NONE) } else { Self::parse(&arguments[2..]) }
    }

    fn parse(words: &'a [Bytes]) -> Option<Self> {
        let (mut options, mut words) = (Self::NONE, words.iter());
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let takes_condition = options.condition == SetCondition::Always;
            let takes_expiry = options.expiry == SetExpiry::Default;
            match TimeUnit::of_option(word) {
                Some(unit) if takes_expiry => options.expiry = SetExpiry::Time(unit, words.next()?),
                _ if takes_condition && is("NX") => options.condition = SetCondition::Absent,
                _ if takes_condition && is("XX") => options.condition = SetCondition::Present,
                _ if takes_condition && is("IFEQ") => options.condition = SetCondition::Equal(words.next()?),
                _ if takes_expiry && is("KEEPTTL") => options.expiry = SetExpiry::Keep,
                _ if is("GET") => options.returns_old = true,
                _ => return None,
            }
        }
        Some(options)
    }

    #[inline]
    fn reads_old(self) -> bool {
        self.condition != SetCondition::Always || self.returns_old
    }
}

/// Whether the result depends on the old value, through a condition or `GET`.
#[inline]
pub(in crate::commands) fn is_conditional(arguments: &[Bytes]) -> bool {
    SetOptions::of(arguments).is_some_and(SetOptions::reads_old)
}

pub(super) fn footprint(arguments: &[Bytes]) -> Option<Footprint> {
    is_conditional(arguments).then_some(Footprint::Value)
}

pub(super) fn key_use(arguments: &[Bytes]) -> Access {
    let reads = SetOptions::of(arguments).is_some_and(|it| it.reads_old() || it.expiry == SetExpiry::Keep);
    if reads { Access::Read } else { Access::Overwrite }
}

pub(super) fn ttl_change(arguments: &[Bytes]) -> TtlChange {
    match SetOptions::of(arguments).map(|options| options.expiry) {
        Some(SetExpiry::Time(unit, time)) => unit.ttl_change(time),
        Some(SetExpiry::Keep) => TtlChange::Keep,
        Some(SetExpiry::Default) | None => TtlChange::Clear,
    }
}

/// The simple command for a `SET` that does not need the old value.
#[inline]
pub(super) fn simple(arguments: &[Bytes]) -> Option<Simple<'_>> {
    let (value, options) = (&arguments[1], SetOptions::of(arguments).filter(|options| !options.returns_old)?);
    let ttl = match options.expiry {
        SetExpiry::Default => Ttl::Default,
        SetExpiry::Keep => Ttl::Keep,
        SetExpiry::Time(unit, time) => unit.future_ttl(time)?,
    };
    match options.condition {
        SetCondition::Always => Some(Simple::Put { value, ttl }),
        SetCondition::Absent if ttl != Ttl::Keep => Some(Simple::PutIfAbsent { value, ttl, reply: ok_or_nil }),
        SetCondition::Absent | SetCondition::Present | SetCondition::Equal(_) => None,
    }
}

/// `SET key value [NX | XX | IFEQ value] [GET] [EX seconds | PX … | EXAT … | PXAT … | KEEPTTL]`
pub(crate) async fn set(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, value) = (&arguments[0], &arguments[1]);
    let SetOptions { condition, expiry, returns_old } = SetOptions::of(arguments).ok_or_else(errors::syntax)?;
    let expiry = match expiry {
        SetExpiry::Default => Expiry::Default,
        SetExpiry::Keep => Expiry::Keep,
        SetExpiry::Time(unit, time) => unit.expiry(time, "set")?,
    };
    if condition == SetCondition::Always && !returns_old {
        return ctx.write(key, value, expiry).await.map(|()| Reply::OK);
    }
    if condition == SetCondition::Absent && !returns_old {
        return ctx.write_if_absent(key, value, expiry, ok_or_nil).await;
    }
    let decide = |entry: Option<&Entry>| {
        let is_met = match condition {
            SetCondition::Always => true,
            SetCondition::Absent => entry.is_none(),
            SetCondition::Present => entry.is_some(),
            SetCondition::Equal(wanted) => entry.is_some_and(|entry| entry.value == wanted),
        };
        let answer = if returns_old { found(entry)? } else { ok_or_nil(is_met) };
        Ok((if is_met { Change::Write(value.clone(), expiry) } else { Change::Nothing }, answer))
    };
    ctx.read_modify_write(key, decide).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &'static str) -> Vec<Bytes> {
        line.split(' ').map(Bytes::from).collect()
    }

    #[test]
    fn a_value_with_the_name_of_an_option_is_only_a_value() {
        assert!(matches!(ttl_change(&words("key KEEPTTL")), TtlChange::Clear));
        assert!(matches!(ttl_change(&words("key v IFEQ KEEPTTL")), TtlChange::Clear));
        assert!(matches!(ttl_change(&words("key v IFEQ EX KEEPTTL")), TtlChange::Keep));
        assert!(matches!(ttl_change(&words("key v IFEQ PX EX 5")), TtlChange::Set(ttl) if ttl.as_secs() == 5));
        assert!(!is_conditional(&words("NX GET")));
    }

    #[test]
    fn only_a_set_that_ignores_the_old_entry_overwrites() {
        for line in ["key v", "key v ex 5"] {
            assert_eq!(key_use(&words(line)), Access::Overwrite, "{line}");
        }
        for line in ["key v KEEPTTL", "key v NX GET", "key v XX KEEPTTL", "key v IFEQ old"] {
            assert_eq!(key_use(&words(line)), Access::Read, "{line}");
        }
    }
}

//! `EXPIRE`, `TTL`, `PERSIST` and their variants, and the parsing of expiry arguments for all commands.

use crate::commands::events::{EventClass, EventOn, TtlChange};
use crate::commands::row::{Command, FIRST_KEY, WriteOrder, handler};
use crate::exec::COMMAND_TIMEOUT;
use crate::exec::context::{Context, Expiry};
use crate::exec::simple::Simple;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::Entry;
use meshwork_core::limits::EXPIRES_MS_MAX;
use meshwork_core::time::Wall;
use meshwork_core::value::field_expiry::ExpireCondition;
use meshwork_core::wire::Ttl;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// `LT` ignores a TTL that ends less than this much earlier.
const SHORTER_BY_MIN: Duration = Duration::from_millis(200);

pub(super) const COMMANDS: &[Command] = &[
    Command::write("EXPIRE", -3, FIRST_KEY, handler!(expire), "Set the expiry in seconds")
        .uses_metadata()
        .order(WriteOrder::OptionsAt(3))
        .event(EventClass::Generic, "expire", EventOn::NonZero)
        .ttl(|arguments| TimeUnit::Seconds.ttl_change(&arguments[1]))
        .simple_if(|arguments| touch(TimeUnit::Seconds, arguments)),
    Command::write("EXPIREAT", -3, FIRST_KEY, handler!(expireat), "Set the expiry as seconds since 1970")
        .uses_metadata()
        .order(WriteOrder::OptionsAt(3))
        .event(EventClass::Generic, "expire", EventOn::NonZero)
        .ttl(|arguments| TimeUnit::SecondsAt.ttl_change(&arguments[1]))
        .simple_if(|arguments| touch(TimeUnit::SecondsAt, arguments)),
    Command::read("EXPIRETIME", 2, FIRST_KEY, handler!(expiretime), "Return the expiry as seconds since 1970")
        .uses_metadata(),
    Command::write("PERSIST", 2, FIRST_KEY, handler!(persist), "Remove the expiry").uses_metadata().event(
        EventClass::Generic,
        "persist",
        EventOn::NonZero,
    ),
    Command::write("PEXPIRE", -3, FIRST_KEY, handler!(pexpire), "Set the expiry in milliseconds")
        .uses_metadata()
        .order(WriteOrder::OptionsAt(3))
        .event(EventClass::Generic, "expire", EventOn::NonZero)
        .ttl(|arguments| TimeUnit::Millis.ttl_change(&arguments[1]))
        .simple_if(|arguments| touch(TimeUnit::Millis, arguments)),
    Command::write("PEXPIREAT", -3, FIRST_KEY, handler!(pexpireat), "Set the expiry as milliseconds since 1970")
        .uses_metadata()
        .order(WriteOrder::OptionsAt(3))
        .event(EventClass::Generic, "expire", EventOn::NonZero)
        .ttl(|arguments| TimeUnit::MillisAt.ttl_change(&arguments[1]))
        .simple_if(|arguments| touch(TimeUnit::MillisAt, arguments)),
    Command::read("PEXPIRETIME", 2, FIRST_KEY, handler!(pexpiretime), "Return the expiry as milliseconds since 1970")
        .uses_metadata(),
    Command::read("PTTL", 2, FIRST_KEY, handler!(pttl), "Return the time to live in milliseconds").uses_metadata(),
    Command::read("TTL", 2, FIRST_KEY, handler!(ttl), "Return the time to live in seconds").uses_metadata(),
];

/// The margin below the latest possible expiry, because the clocks of the nodes may differ.
const DAY_MS: u64 = 86_400_000;

/// The unit of an expiry argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeUnit {
    /// Seconds from now.
    Seconds,
    /// Milliseconds from now.
    Millis,
    /// Seconds since 1970.
    SecondsAt,
    /// Milliseconds since 1970.
    MillisAt,
}

impl TimeUnit {
    /// The unit of an option like `EX`.
    pub(crate) fn of_option(option: &[u8]) -> Option<Self> {
        let units = [("EX", Self::Seconds), ("PX", Self::Millis), ("EXAT", Self::SecondsAt), ("PXAT", Self::MillisAt)];
        units.into_iter().find(|(name, _)| option.eq_ignore_ascii_case(name.as_bytes())).map(|(_, unit)| unit)
    }

    /// The expiry that `text` names, capped at the latest one that the mesh can store.
    fn parse(self, text: &[u8], command: &str) -> Result<Expiry, Reply> {
        let count = number(text).ok_or_else(errors::not_an_integer)?;
        let millis = match self {
            Self::Seconds | Self::SecondsAt => count.checked_mul(1000),
            Self::Millis | Self::MillisAt => Some(count),
        };
        let (now, is_relative) = (now(), matches!(self, Self::Seconds | Self::Millis));
        // Redis adds the current time, and rejects a sum that overflows.
        let at = millis.and_then(|millis| millis.checked_add(if is_relative { now } else { 0 }));
        let at = at.ok_or_else(|| errors::expire_time(command))?;
        let capped = at.unsigned_abs().min(EXPIRES_MS_MAX - DAY_MS);
        Ok(match is_relative {
            _ if at <= now => Expiry::Past,
            true => Expiry::After(Duration::from_millis(capped - now.unsigned_abs())),
            false => Expiry::At(Wall(capped)),
        })
    }

    /// Parses the expiry option of a write. Zero and negative values are errors there.
    pub(crate) fn expiry(self, text: &[u8], command: &str) -> Result<Expiry, Reply> {
        let count = number(text).ok_or_else(errors::not_an_integer)?;
        if count <= 0 {
            return Err(errors::expire_time(command));
        }
        self.parse(text, command)
    }

    /// The TTL that `text` names, if it is valid and cannot pass before a retry parses it again.
    pub(crate) fn future_ttl(self, text: &[u8]) -> Option<Ttl> {
        match self.parse(text, "").ok()? {
            Expiry::Past => None,
            Expiry::At(at) if at <= Wall(now().unsigned_abs()) + COMMAND_TIMEOUT => None,
            expiry => Some(expiry.ttl()),
        }
    }

    /// Parses the expiry of a hash field into a time on the mesh's clock, which shows `now`.
    pub(super) fn time(self, text: &[u8], now: Duration, command: &str) -> Result<Wall, Reply> {
        let count = number(text).ok_or_else(errors::not_an_integer)?;
        let (scale, from) = match self {
            Self::Seconds => (1000, now.as_millis()),
            Self::Millis => (1, now.as_millis()),
            Self::SecondsAt => (1000, 0),
            Self::MillisAt => (1, 0),
        };
        let at = u128::try_from(count).ok().and_then(|count| i64::try_from(count * scale + from).ok());
        let at = at.ok_or_else(|| errors::expire_time(command))?.unsigned_abs();
        // The owner's clock may lag behind `now`, and a TTL of 0 must delete there too.
        Ok(Wall(if count == 0 { 0 } else { at.min(EXPIRES_MS_MAX) }))
    }

    /// Whether an expiry that a command has accepted lies in the past.
    pub(super) fn has_passed(self, text: &[u8]) -> bool {
        self.parse(text, "") == Ok(Expiry::Past)
    }

    /// The TTL that a successful command has set with this argument.
    pub(super) fn ttl_change(self, text: &[u8]) -> TtlChange {
        match self.expiry(text, "") {
            Ok(Expiry::After(ttl)) => TtlChange::Set(ttl),
            Ok(Expiry::At(at)) => TtlChange::Set(Duration::from_millis(at.0.saturating_sub(now().unsigned_abs()))),
            Ok(_) | Err(_) => TtlChange::Clear,
        }
    }
}

/// Milliseconds since 1970.
fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Parses the options `NX`, `XX`, `GT` and `LT` of `EXPIRE`, `HEXPIRE` and their variants.
pub(super) fn condition_of(options: &[Bytes]) -> Result<ExpireCondition, Reply> {
    let mut only = ExpireCondition::default();
    for option in options {
        match option.to_ascii_uppercase().as_slice() {
            b"NX" => only.without_expiry = true,
            b"XX" => only.with_expiry = true,
            b"GT" => only.later = true,
            b"LT" => only.earlier = true,
            _ => return Err(Reply::err(format_args!("Unsupported option {}", String::from_utf8_lossy(option)))),
        }
    }
    if only.without_expiry && (only.with_expiry || only.later || only.earlier) {
        return Err(Reply::err("NX and XX, GT or LT options at the same time are not compatible"));
    }
    if only.later && only.earlier {
        return Err(Reply::err("GT and LT options at the same time are not compatible"));
    }
    Ok(only)
}

/// `EXPIRE key seconds [NX | XX | GT | LT]`
async fn expire(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    set_expiry(ctx, "expire", TimeUnit::Seconds, arguments).await
}

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
async fn pexpire(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    set_expiry(ctx, "pexpire", TimeUnit::Millis, arguments).await
}

/// `EXPIREAT key unix-seconds [NX | XX | GT | LT]`
async fn expireat(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    set_expiry(ctx, "expireat", TimeUnit::SecondsAt, arguments).await
}

/// `PEXPIREAT key unix-milliseconds [NX | XX | GT | LT]`
async fn pexpireat(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    set_expiry(ctx, "pexpireat", TimeUnit::MillisAt, arguments).await
}

/// One of these commands without a condition, as a simple command.
fn touch(unit: TimeUnit, arguments: &[Bytes]) -> Option<Simple<'static>> {
    let [_, time] = arguments else { return None };
    unit.future_ttl(time).map(Simple::Touch)
}

async fn set_expiry(ctx: &Context<'_>, name: &str, unit: TimeUnit, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let only = condition_of(&arguments[2..])?;
    let expiry = unit.parse(&arguments[1], name)?;
    if only == ExpireCondition::default() && expiry != Expiry::Past {
        let found = ctx.touch(&arguments[0], expiry).await?;
        ctx.record(&arguments[0], found);
        return Ok(Reply::Integer(i64::from(found)));
    }
    let allows = |entry: &Entry| {
        let at = match expiry {
            Expiry::At(at) => at,
            // The owner's clock may be ahead. Without the margin, `LT` would take the same TTL for a shorter one.
            Expiry::After(ttl) if only.earlier && ctx.drafts.is_none() => Wall(0) + ctx.now() + ttl + SHORTER_BY_MIN,
            Expiry::After(ttl) => Wall(0) + ctx.now() + ttl,
            Expiry::Past | Expiry::Default | Expiry::Never | Expiry::Keep => Wall(0),
        };
        only.allows(entry.expires_at, at)
    };
    ctx.touch_if(&arguments[0], expiry, allows).await
}

/// `PERSIST key`
async fn persist(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    ctx.touch_if(&arguments[0], Expiry::Never, |entry| entry.expires_at.is_some()).await
}

/// `TTL key`
async fn ttl(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    get_expiry(ctx, TimeUnit::Seconds, &arguments[0]).await
}

/// `PTTL key`
async fn pttl(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    get_expiry(ctx, TimeUnit::Millis, &arguments[0]).await
}

/// `EXPIRETIME key`
async fn expiretime(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    get_expiry(ctx, TimeUnit::SecondsAt, &arguments[0]).await
}

/// `PEXPIRETIME key`
async fn pexpiretime(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    get_expiry(ctx, TimeUnit::MillisAt, &arguments[0]).await
}

/// Replies -2 if the key does not exist, and -1 if it has no expiry.
async fn get_expiry(ctx: &Context<'_>, unit: TimeUnit, key: &Bytes) -> Result<Reply, Reply> {
    let entry = ctx.metadata(key).await?;
    let Some(entry) = entry else { return Ok(Reply::Integer(-2)) };
    let (Some(left), Some(at)) = (ctx.ttl_left(key, &entry), entry.expires_at) else { return Ok(Reply::Integer(-1)) };
    let left = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
    let answer = match unit {
        TimeUnit::Millis => left,
        TimeUnit::Seconds => left.saturating_add(500) / 1000,
        TimeUnit::MillisAt => at.0,
        TimeUnit::SecondsAt => at.0.saturating_add(500) / 1000,
    };
    Ok(Reply::Integer(i64::try_from(answer).unwrap_or(i64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_is_a_ttl_or_a_point_in_time() {
        assert_eq!(TimeUnit::Seconds.expiry(b"2", "SET"), Ok(Expiry::After(Duration::from_secs(2))));
        assert_eq!(TimeUnit::Millis.expiry(b"2", "SET"), Ok(Expiry::After(Duration::from_millis(2))));
        assert_eq!(TimeUnit::SecondsAt.expiry(b"1", "SET"), Ok(Expiry::Past));
        let at = now() + 60_000;
        assert_eq!(
            TimeUnit::MillisAt.expiry(at.to_string().as_bytes(), "SET"),
            Ok(Expiry::At(Wall(at.unsigned_abs())))
        );
    }

    /// Redis takes any time, and a node refuses one from 2500 on.
    #[test]
    fn a_time_in_the_year_3000_becomes_one_in_2499() {
        let year_2499 = 16_693_689_600_000..16_725_225_600_000;
        let Ok(Expiry::At(Wall(at))) = TimeUnit::SecondsAt.expiry(b"32503680000", "SET") else { panic!("no time") };
        assert!(year_2499.contains(&at), "{at}");
        let Ok(Expiry::After(ttl)) = TimeUnit::Seconds.expiry(b"32503680000", "SET") else { panic!("no TTL") };
        assert!(year_2499.contains(&(Wall(now().unsigned_abs()) + ttl).0), "{ttl:?}");
    }

    #[test]
    fn times_that_make_no_sense_are_refused_in_the_words_that_clients_know() {
        let invalid = Err(Reply::err("invalid expire time in 'set' command"));
        assert_eq!(TimeUnit::Seconds.expiry(b"0", "SET"), invalid);
        assert_eq!(TimeUnit::Millis.expiry(b"-5", "SET"), invalid);
        assert_eq!(TimeUnit::Seconds.expiry(b"9223372036854775807", "SET"), invalid);
        assert_eq!(TimeUnit::Millis.expiry(b"9223372036854775807", "SET"), invalid);
        assert_eq!(TimeUnit::Seconds.expiry(b"soon", "SET"), Err(errors::not_an_integer()));
    }
}

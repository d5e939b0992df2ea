//! Error replies. They use the text of Redis where it has one, and a meshwork error code otherwise.
//!
//! Clients match on the first word of an error, and on some phrases ("unknown command", "wrong number of arguments").
//! These must never change.

use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::{Error, ErrorKind};

/// The most bytes of a command name, and of its arguments, that an error quotes.
const QUOTED_BYTES_MAX: usize = 128;

/// An argument or a stored value is not an integer.
pub(crate) fn not_an_integer() -> Reply {
    Reply::err("value is not an integer or out of range")
}

/// The command is for another kind of value than the key holds.
pub(crate) fn wrong_type() -> Reply {
    Reply::Error("WRONGTYPE Operation against a key holding the wrong kind of value".to_owned())
}

/// Messages and subscriptions have reached their memory limit.
pub(crate) fn subscriptions_full() -> Reply {
    let words = "OOM messages and subscriptions take the memory that they may: unsubscribe, or raise memory.limit";
    Reply::Error(words.to_owned())
}

/// The options contradict each other, or are not known.
pub(crate) fn syntax() -> Reply {
    Reply::err("syntax error")
}

/// A command got too few arguments, or too many.
pub(crate) fn arity(name: &str) -> Reply {
    Reply::err(format_args!("wrong number of arguments for '{}' command", name.to_lowercase()))
}

/// No script has this SHA1.
pub(crate) fn no_script() -> Reply {
    Reply::Error("NOSCRIPT No matching script. Please use EVAL.".to_owned())
}

/// An expiry is zero, negative or too large.
pub(crate) fn expire_time(name: &str) -> Reply {
    Reply::err(format_args!("invalid expire time in '{}' command", name.to_lowercase()))
}

/// The user does not exist, or the password is wrong.
pub(crate) fn wrong_password() -> Reply {
    Reply::Error("WRONGPASS invalid username-password pair or user is disabled.".to_owned())
}

/// An argument was skipped, because it is longer than any namespace allows.
pub(crate) fn long_argument(most: usize) -> Reply {
    Reply::Error(format!("TOOLARGE an argument has more than {} MiB: spread the value over several keys", most >> 20))
}

/// A command needs more than `most` bytes for its reply and its intermediate results.
pub(crate) fn reply_too_large(most: usize) -> Reply {
    Reply::Error(format!("TOOLARGE the reply needs more than {} MiB of memory: ask for less at a time", most >> 20))
}

/// A known subcommand has too few or too many arguments.
pub(crate) fn subcommand_arity(of: &str, name: &[u8]) -> Reply {
    arity(&format!("{of}|{}", String::from_utf8_lossy(name)))
}

/// A subcommand that is not known.
pub(crate) fn subcommand(of: &str, name: &[u8]) -> Reply {
    Reply::err(format_args!("unknown subcommand '{}'. Try {of} HELP.", quoted(name)))
}

/// An unknown or unsupported command, with an optional hint.
pub(crate) fn unknown(arguments: &[Bytes], reason: Option<&str>) -> Reply {
    let name = arguments.first().map_or_else(String::new, |name| quoted(name));
    let mut with = String::new();
    for argument in arguments.iter().skip(1) {
        if with.len() >= QUOTED_BYTES_MAX {
            break;
        }
        with.push_str(&format!("'{}' ", quoted(&argument[..argument.len().min(QUOTED_BYTES_MAX - with.len())])));
    }
    let why = reason.map_or_else(String::new, |reason| format!("(meshwork: {reason})"));
    Reply::err(format_args!("unknown command '{name}', with args beginning with: {with}{why}"))
}

/// The start of a client's text, for an error.
pub(crate) fn quoted(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)]).replace(['\r', '\n'], " ")
}

/// The reply for an error of the client library.
pub(crate) fn from_mesh(error: &Error) -> Reply {
    let (message, hint) = (error.message(), error.hint());
    if error.maybe_applied() {
        return Reply::Error(format!("UNKNOWN the write may have been applied: {message}; {hint}"));
    }
    let words = match error.kind() {
        ErrorKind::Timeout => format!("TIMEOUT nothing was written: {message}; {hint}"),
        ErrorKind::Overloaded => match error.retry_after() {
            Some(after) => format!("OVERLOADED retry after {} ms: {message}", after.as_millis()),
            None => format!("OVERLOADED {message}; {hint}"),
        },
        ErrorKind::Unavailable { need, have } if *need > 0 => {
            format!("UNAVAILABLE need {need} replicas, have {have}: {message}; {hint}")
        }
        ErrorKind::Unavailable { .. } | ErrorKind::Connect | ErrorKind::ClockSkew => {
            format!("UNAVAILABLE {message}; {hint}")
        }
        ErrorKind::OutOfMemory => format!("OOM {message}; {hint}"),
        ErrorKind::TooLarge => format!("TOOLARGE {message}; {hint}"),
        ErrorKind::Denied => format!("NOPERM {message}; {hint}"),
        ErrorKind::NoSuchNamespace => {
            "ERR this database has no namespace: run `meshwork namespace create db1` for database 1, db2 for 2, and so on"
                .to_owned()
        }
        ErrorKind::WrongKind => return wrong_type(),
        _ => format!("ERR {message}; {hint}"),
    };
    Reply::Error(words)
}

/// The node has no layout yet. Clients retry this code, and health checks fail on it.
pub(crate) fn loading() -> Reply {
    Reply::Error("LOADING this node has no layout yet: `meshwork status` says what it waits for".to_owned())
}

/// The answer to `PING` that makes health checks fail.
pub(crate) fn cut_off() -> Reply {
    Reply::Error("CLUSTERDOWN this node reaches too few members of its mesh: use another node".to_owned())
}

/// Whether an error says that the mesh could not be reached, and that nothing was written.
pub(crate) fn is_unreachable(words: &str) -> bool {
    ["UNAVAILABLE ", "TRYAGAIN ", "TIMEOUT "].iter().any(|code| words.starts_with(code))
}

/// The client lacks the right `operate`.
pub(crate) fn needs_operate(action: &str) -> Reply {
    Reply::Error(format!("NOPERM this client may not {action}: log in with a token of `--rights data,operate`"))
}

/// Replaces the code `UNAVAILABLE` with `TRYAGAIN`, which makes Redis Cluster clients retry.
pub(crate) fn for_clusters(reply: &mut Reply) {
    if let Reply::Error(words) = reply
        && let Some(rest) = words.strip_prefix("UNAVAILABLE")
    {
        *words = format!("TRYAGAIN{rest}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_command_is_told_back_in_one_short_line() {
        let long = "x".repeat(500);
        let arguments: Vec<Bytes> =
            ["FOO", "a\r\nb", &long, "never"].into_iter().map(|word| word.to_owned().into()).collect();
        let Reply::Error(words) = unknown(&arguments, Some("no scripts")) else { panic!("an error") };
        assert!(words.starts_with("ERR unknown command 'FOO', with args beginning with: 'a  b' 'xxx"), "{words}");
        assert!(words.ends_with("(meshwork: no scripts)") && !words.contains("never") && words.len() < 300, "{words}");
    }
}

//! The errors of calls: `kind` is for programs, and `Display` for people.
//!
//! An error says whether state may have changed (`maybe_applied`), and whether a retry can help (`is_retryable`). The
//! documentation of each kind gives its cause. A missing key and an unmet write condition are not errors.
//!
//! The fields are behind one `Arc`, so an error is cheap to clone and a `Result` needs only one word for it.

use bytes::Bytes;
use std::{fmt, sync::Arc, time::Duration};

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A read, or a write that was never sent, missed its deadline. Nothing changed; retry later.
    Timeout,
    /// The outcome of a write is unknown: no response came, or too few replicas acknowledged it. It may have been
    /// applied. Read the key before you repeat a write that is not idempotent.
    Unknown,
    /// The client or the node has too many requests in flight. Nothing changed; retry after `retry_after()`.
    Overloaded,
    /// Too few replicas, or no node at all, could be reached.
    Unavailable {
        /// Votes needed; zero when no node answered at all.
        need: u8,
        /// Votes received.
        have: u8,
    },
    /// The namespace holds another kind of value. The caller's fault; nothing changed.
    WrongKind,
    /// The key or value is over a limit. The caller's fault; nothing changed.
    TooLarge,
    /// The request is invalid, such as an empty key or a TTL of zero. The caller's fault; nothing changed.
    Invalid,
    /// The nodes' memory is full and nothing may be evicted. Nothing changed, unless `maybe_applied`.
    OutOfMemory,
    /// The coordinator cannot assign a timestamp. It does not know the mesh's time yet, is ahead of it, or must briefly
    /// not pass a flush timestamp. Nothing changed, unless `maybe_applied`. If the error persists, an operator must
    /// act.
    ClockSkew,
    /// There is no such namespace. Create it first.
    NoSuchNamespace,
    /// The certificate's role may not do that.
    Denied,
    /// No link to any node could be made. Nothing changed.
    Connect,
    /// The client's certificate or key is unusable, or one side rejected the other's certificate. Nothing changed.
    Tls,
    /// A value could not be encoded or decoded.
    Codec,
    /// A loader failed.
    Load,
    /// Other clients changed the value during each try of an update. Nothing changed; retry later.
    Conflict,
    /// The node does not know this request: its version is older.
    Unsupported,
    /// The mesh was closed by this program.
    Closed,
    /// The settings given to the builder cannot work. Nothing was tried.
    Config,
}

impl ErrorKind {
    /// One lower-case word, for counting errors by kind.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::Unknown => "unknown",
            Self::Overloaded => "overloaded",
            Self::Unavailable { .. } => "unavailable",
            Self::WrongKind => "wrong_kind",
            Self::TooLarge => "too_large",
            Self::Invalid => "invalid",
            Self::OutOfMemory => "out_of_memory",
            Self::ClockSkew => "clock_skew",
            Self::NoSuchNamespace => "no_such_namespace",
            Self::Denied => "denied",
            Self::Connect => "connect",
            Self::Tls => "tls",
            Self::Codec => "codec",
            Self::Load => "load",
            Self::Conflict => "conflict",
            Self::Unsupported => "unsupported",
            Self::Closed => "closed",
            Self::Config => "config",
        }
    }

    /// The default hint for this kind.
    fn advice(&self) -> &'static str {
        match self {
            Self::Timeout => "retry, or allow a longer deadline",
            Self::Unknown => "read the key before you repeat a write that must not happen twice",
            Self::Overloaded => "send less at once, or retry later",
            Self::Unavailable { .. } => "look at `meshwork status`: are enough nodes up, and is no disk full?",
            Self::WrongKind => "use the view that fits the namespace's kind",
            Self::TooLarge => "store less under one key, or raise the namespace's value_max",
            Self::Invalid => "correct the call",
            Self::OutOfMemory => {
                "raise the namespace's memory_max if it has one, else memory.limit; or let the namespace evict"
            }
            Self::ClockSkew => "retry; if it lasts, `meshwork status` says why",
            Self::NoSuchNamespace => "compare its name with `meshwork namespace list`",
            Self::Denied => {
                "use the certificate of a reader or writer of the namespace, or one of another role: `meshwork cert`"
            }
            Self::Connect => "check the seeds: one of them must be a node that runs",
            Self::Tls => "check ca, cert and key: `meshwork cert show FILE`",
            Self::Codec => "read it with the codec it was written with",
            Self::Load => "see the loader's own error",
            Self::Conflict => "retry later, or spread the value over several keys",
            Self::Unsupported => "upgrade the nodes",
            Self::Closed => "build a new Mesh",
            Self::Config => "correct the builder's settings",
        }
    }
}

/// A failed call. `Display` says what failed, whether state may have changed, and what to do next.
#[derive(Clone)]
pub struct Error(Arc<Parts>);

#[derive(Clone)]
struct Parts {
    kind: ErrorKind,
    text: String,
    hint: Option<String>,
    maybe_applied: bool,
    namespace: Option<Arc<str>>,
    key: Option<Bytes>,
    node: Option<String>,
    attempts: u32,
    retry_after: Option<Duration>,
    cause: Option<Arc<dyn std::error::Error + Send + Sync>>,
}

/// A program builds errors in its own codecs and tests.
///
/// ```
/// use meshwork_client::{Error, ErrorKind};
///
/// let error = Error::new(ErrorKind::Codec, "the picture is no PNG").with_hint("store pictures with `pictures::save`");
/// assert_eq!(error.to_string(), "the picture is no PNG; store pictures with `pictures::save`");
/// ```
impl Error {
    /// An error of this kind; `text` says what failed, and why.
    pub fn new(kind: ErrorKind, text: impl Into<String>) -> Self {
        let text = text.into();
        Self(Arc::new(Parts {
            kind,
            text,
            hint: None,
            maybe_applied: false,
            namespace: None,
            key: None,
            node: None,
            attempts: 0,
            retry_after: None,
            cause: None,
        }))
    }

    fn with(mut self, change: impl FnOnce(&mut Parts)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    /// Records that the write may have been applied despite the error.
    #[must_use]
    pub fn with_maybe_applied(self, maybe: bool) -> Self {
        self.with(|parts| parts.maybe_applied |= maybe)
    }

    /// Records the namespace and key of the call.
    pub(crate) fn about(self, namespace: &Arc<str>, key: Option<&[u8]>) -> Self {
        self.with(|parts| {
            if parts.kind == ErrorKind::NoSuchNamespace {
                parts.text = format!("there is no namespace `{namespace}`");
                parts.hint = Some(format!("create it: `meshwork namespace create {namespace}`"));
            }
            if parts.kind == ErrorKind::OutOfMemory && parts.hint.is_none() {
                parts.hint = Some(format!(
                    "delete keys or give them an expiry, raise memory.limit or the namespace's memory_max, or let any \
                     key be evicted: `meshwork namespace set {namespace} --eviction on`"
                ));
            }
            parts.namespace = Some(namespace.clone());
            parts.key = key.map(Bytes::copy_from_slice);
        })
    }

    pub(crate) fn at(self, node: impl fmt::Display) -> Self {
        self.with(|parts| parts.node = Some(node.to_string()))
    }

    pub(crate) fn after_attempts(self, attempts: u32) -> Self {
        self.with(|parts| parts.attempts = attempts)
    }

    /// Says how long to wait before trying again.
    #[must_use]
    pub fn with_retry_after(self, delay: Duration) -> Self {
        self.with(|parts| parts.retry_after = Some(delay))
    }

    /// Says what to do next, in place of the kind's own advice.
    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        self.with(|parts| parts.hint = Some(hint.into()))
    }

    /// Keeps the error that caused this one, for [`cause`](Self::cause) and `source`.
    #[must_use]
    pub fn with_cause(self, cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        let cause = Arc::from(cause.into());
        self.with(|parts| parts.cause = Some(cause))
    }

    /// The error that caused this one, if it is an `E`. Loaders and codecs of the program report such errors.
    pub fn cause<E: std::error::Error + 'static>(&self) -> Option<&E> {
        self.0.cause.as_deref()?.downcast_ref()
    }

    /// The kind of the error.
    pub fn kind(&self) -> &ErrorKind {
        &self.0.kind
    }

    /// Whether the same call may succeed later without intervention.
    pub fn is_retryable(&self) -> bool {
        match self.0.kind {
            ErrorKind::Timeout
            | ErrorKind::Unknown
            | ErrorKind::Overloaded
            | ErrorKind::Unavailable { .. }
            | ErrorKind::ClockSkew
            | ErrorKind::Conflict
            | ErrorKind::Connect => true,
            ErrorKind::WrongKind
            | ErrorKind::TooLarge
            | ErrorKind::Invalid
            | ErrorKind::OutOfMemory
            | ErrorKind::NoSuchNamespace
            | ErrorKind::Denied
            | ErrorKind::Tls
            | ErrorKind::Codec
            | ErrorKind::Load
            | ErrorKind::Unsupported
            | ErrorKind::Closed
            | ErrorKind::Config => false,
        }
    }

    /// Whether any attempt may have applied the write despite the error.
    pub fn maybe_applied(&self) -> bool {
        self.0.maybe_applied
    }

    /// The namespace that the call was about.
    pub fn namespace(&self) -> Option<&str> {
        self.0.namespace.as_deref()
    }

    /// The key that the call was about. The text of an error does not show it, because keys can be secrets, such as
    /// those of sessions.
    pub fn key(&self) -> Option<&[u8]> {
        self.0.key.as_deref()
    }

    /// The node that answered last or was asked last: its id or address.
    pub fn node(&self) -> Option<&str> {
        self.0.node.as_deref()
    }

    /// The number of attempts. It is zero if the call was rejected before anything was sent.
    pub fn attempts(&self) -> u32 {
        self.0.attempts
    }

    /// How long to wait before a retry, if the node suggested a delay.
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    /// The suggested next step, for a person.
    pub fn hint(&self) -> &str {
        self.0.hint.as_deref().unwrap_or_else(|| self.0.kind.advice())
    }

    /// The message, without the hint.
    pub fn message(&self) -> &str {
        &self.0.text
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.text)?;
        // The text already names a missing namespace. `default` is left out.
        let is_told = |name: &&str| self.0.kind != ErrorKind::NoSuchNamespace && *name != "default";
        let namespace = self.namespace().filter(is_told).map(|name| format!("namespace {name}"));
        let node = self.0.node.as_ref().map(|node| format!("node {node}"));
        let attempt = (self.0.attempts > 1).then(|| format!("attempt {}", self.0.attempts));
        let about: Vec<String> = [namespace, node, attempt].into_iter().flatten().collect();
        if !about.is_empty() {
            write!(f, " ({})", about.join(", "))?;
        }
        if self.0.maybe_applied {
            f.write_str("; the write may have been applied")?;
        }
        write!(f, "; {}", self.hint())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("kind", &self.0.kind)
            .field("message", &self.0.text)
            .field("maybe_applied", &self.0.maybe_applied)
            .field("namespace", &self.0.namespace)
            .field("node", &self.0.node)
            .field("attempts", &self.0.attempts)
            .field("hint", &self.hint())
            .finish_non_exhaustive()
    }
}

// Its cause is only read.
impl std::panic::UnwindSafe for Error {}
impl std::panic::RefUnwindSafe for Error {}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.cause.as_deref().map(|cause| cause as &(dyn std::error::Error + 'static))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_says_what_failed_whether_state_may_have_changed_and_what_to_do() {
        let error = Error::new(ErrorKind::Unknown, "no answer within 550 ms")
            .with_maybe_applied(true)
            .at("127.0.0.1:7400")
            .after_attempts(2);
        assert_eq!(
            error.to_string(),
            "no answer within 550 ms (node 127.0.0.1:7400, attempt 2); the write may have been applied; \
             read the key before you repeat a write that must not happen twice"
        );
        assert!(error.is_retryable() && error.maybe_applied());
        let error = error.about(&"users".into(), Some(b"session:7f3a"));
        assert!(error.to_string().contains("(namespace users, node 127.0.0.1:7400, attempt 2)"), "{error}");
        assert!(error.key() == Some(b"session:7f3a") && !error.to_string().contains("7f3a"), "a key may be a secret");
        // `unwrap` and `fn main() -> Result<(), Error>` print this form.
        assert!(format!("{error:?}").contains("read the key before"), "{error:?}");
    }

    #[test]
    fn a_success_carries_an_error_of_one_word() {
        assert_eq!(size_of::<Result<(), Error>>(), size_of::<usize>());
    }
}

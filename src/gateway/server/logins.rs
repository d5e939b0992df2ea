//! The connections that logged in with a token, so that they can be closed when the token is revoked.

use meshwork_transport::{Caller, TokenHash, Tokens};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::Notify;

/// The login of one connection.
#[derive(Debug, Default)]
pub(crate) struct Login {
    token: Mutex<Option<Token>>,
    revoked: Notify,
    is_encrypted: bool,
}

/// A token, and its name and rights at the time of the login.
#[derive(Debug)]
struct Token {
    hash: TokenHash,
    caller: Caller,
}

impl Login {
    /// The login of a connection with TLS.
    pub(crate) fn encrypted() -> Self {
        Self { is_encrypted: true, ..Self::default() }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    fn token(&self) -> MutexGuard<'_, Option<Token>> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The connection no longer uses its token (`RESET`).
    pub(crate) fn end(&self) {
        *self.token() = None;
    }

    /// Ends when the token's line is gone or has changed.
    pub(crate) async fn revoked(&self) {
        self.revoked.notified().await;
    }
}

/// All logins with a token.
#[derive(Debug, Default)]
pub(crate) struct Logins(Mutex<Vec<Weak<Login>>>);

impl Logins {
    fn all(&self) -> MutexGuard<'_, Vec<Weak<Login>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a connection has logged in with this token.
    pub(crate) fn add(&self, login: &Arc<Login>, token: &str, caller: &Caller) {
        *login.token() = Some(Token { hash: TokenHash::of(token), caller: caller.clone() });
        // Only this list holds weak references, so a connection that logs in again is listed once.
        if Arc::weak_count(login) == 0 {
            self.all().push(Arc::downgrade(login));
        }
    }

    /// Forgets closed connections, and revokes the logins that neither of two readings of the file allows. One reading
    /// is not enough: a program that rewrites the file leaves it empty for a moment.
    pub(crate) fn revoke_missing(&self, readings: [&Tokens; 2]) {
        self.all().retain(|login| {
            let Some(login) = login.upgrade() else { return false };
            let is_valid =
                |token: &Token| readings.iter().any(|tokens| tokens.owner(token.hash) == Some(&token.caller));
            if !login.token().as_ref().is_none_or(is_valid) {
                login.revoked.notify_one();
            }
            true
        });
    }
}

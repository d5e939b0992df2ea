//! The connections that have a token or a certificate, so that they can be closed when that is revoked.

use meshwork_core::mesh_settings::{Certificate, MeshSettings};
use meshwork_transport::{Caller, TokenHash};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::Notify;

/// The login of one connection.
#[derive(Debug, Default)]
pub(crate) struct Login {
    token: Mutex<Option<Token>>,
    revoked: Notify,
    is_encrypted: bool,
    certificate: Option<Certificate>,
}

/// A token, and its name and rights at the time of the login.
#[derive(Debug)]
struct Token {
    hash: TokenHash,
    caller: Caller,
}

impl Login {
    /// The login of a connection with TLS.
    pub(crate) fn encrypted(certificate: Option<Certificate>) -> Self {
        Self { is_encrypted: true, certificate, ..Self::default() }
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

    /// Whether the connection uses no token, or one that `is_valid` accepts for its caller.
    pub(crate) fn holds(&self, is_valid: impl Fn(TokenHash, &Caller) -> bool) -> bool {
        self.token().as_ref().is_none_or(|token| is_valid(token.hash, &token.caller))
    }

    pub(crate) fn has_revoked_certificate(&self, mesh: &MeshSettings) -> bool {
        self.certificate.as_ref().is_some_and(|certificate| mesh.certificates().is_revoked(certificate))
    }

    /// Ends when the token or the certificate is revoked, or the token has other rights.
    pub(crate) async fn revoked(&self) {
        self.revoked.notified().await;
    }
}

/// All logins with a token or a certificate.
#[derive(Debug, Default)]
pub(crate) struct Logins(Mutex<Vec<Weak<Login>>>);

impl Logins {
    fn all(&self) -> MutexGuard<'_, Vec<Weak<Login>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a connection has logged in with this token.
    pub(crate) fn add(&self, login: &Arc<Login>, token: &str, caller: &Caller) {
        *login.token() = Some(Token { hash: TokenHash::of(token), caller: caller.clone() });
        self.list(login);
    }

    /// Records a new connection, if it has a certificate.
    pub(crate) fn add_certificate(&self, login: &Arc<Login>) {
        if login.certificate.is_some() {
            self.list(login);
        }
    }

    fn list(&self, login: &Arc<Login>) {
        // Only this list holds weak references, so a connection that logs in again is listed once.
        if Arc::weak_count(login) == 0 {
            self.all().push(Arc::downgrade(login));
        }
    }

    /// Forgets closed connections, and ends those with a revoked certificate or a token that `is_valid` rejects.
    pub(crate) fn revoke_invalid(&self, mesh: &MeshSettings, is_valid: impl Fn(TokenHash, &Caller) -> bool) {
        self.all().retain(|login| {
            let Some(login) = login.upgrade() else { return false };
            if !login.holds(&is_valid) || login.has_revoked_certificate(mesh) {
                login.revoked.notify_one();
            }
            true
        });
    }
}

//! `AUTH` and `HELLO`. `server::auth` checks the password.

use super::Connection;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::{Protocol, Reply};
use crate::server::auth::AuthState;
use crate::server::info;
use crate::server::logins::Login;
use bytes::Bytes;
use meshwork_core::mesh_settings::Certificate;
use std::sync::Arc;

impl Connection {
    /// Marks a new connection as one with TLS.
    pub(crate) fn set_encrypted(&mut self, certificate: Option<Certificate>) {
        self.login = Arc::new(Login::encrypted(certificate));
        if let Some(authenticator) = &self.shared.authenticator {
            authenticator.watch_certificate(&self.login);
        }
    }

    pub(super) async fn login(&mut self, user: &Bytes, password: &Bytes) -> Reply {
        let Some(authenticator) = &self.shared.authenticator else {
            // As in Redis, the default user has no password, so any password for that user is accepted.
            match &user[..] {
                b"" => {}
                b"default" => return Reply::OK,
                _ => return errors::wrong_password(),
            }
            return Reply::err(
                "AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            );
        };
        match authenticator.login(&self.shared.mesh, &self.login, self.client.peer, user, password).await {
            Ok(auth_state) => {
                self.subscriber.set_rights(self.shared.rights_of(&auth_state));
                self.client.state().user = auth_state.user().map(str::to_owned);
                self.auth_state = auth_state;
                self.leave_sentinel();
                Reply::OK
            }
            Err(refused) => {
                self.has_failed_login = true;
                refused
            }
        }
    }

    pub(super) async fn hello(&mut self, arguments: &[Bytes]) -> Reply {
        let needs_login = |connection: &Self| {
            let words = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
                         <pass> option can be used to authenticate the client and select the RESP protocol version at the same time";
            // Clients of Sentinel choose their protocol without a login.
            (connection.auth_state == AuthState::Unauthenticated && connection.shared.sentinel.is_none())
                .then(|| Reply::Error(words.to_owned()))
        };
        let Some((version, options)) = arguments.split_first() else {
            return needs_login(self).unwrap_or_else(|| info::hello(&self.shared, self.protocol, self.client.id));
        };
        let protocol = match number(version) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Reply::Error("NOPROTO unsupported protocol version".to_owned()),
            None => return Reply::err("Protocol version is not an integer or out of range"),
        };
        let mut options = options.iter();
        while let Some(option) = options.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"SETNAME" => match options.next() {
                    Some(name) => {
                        if let Err(refused) = self.set_name(name) {
                            return refused;
                        }
                    }
                    None => return errors::syntax(),
                },
                // Without an authenticator the default user accepts any password, as in Redis.
                b"AUTH" => match (options.next(), options.next()) {
                    (Some(user), Some(password)) if self.shared.authenticator.is_some() => {
                        let answer = self.login(user, password).await;
                        if answer != Reply::OK {
                            return answer;
                        }
                    }
                    (Some(user), Some(_)) if **user == b"default"[..] => {}
                    (Some(_), Some(_)) => return errors::wrong_password(),
                    _ => return errors::syntax(),
                },
                _ => return errors::syntax(),
            }
        }
        if let Some(refused) = needs_login(self).or_else(|| self.denial_of_hello()) {
            return refused;
        }
        if protocol == Protocol::Resp2 && self.subscriber.redirect.is_none() {
            self.stop_tracking();
        }
        self.protocol = protocol;
        info::hello(&self.shared, protocol, self.client.id)
    }
}

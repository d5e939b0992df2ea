//! Parses a Redis URL: `redis://[[USER:]PASSWORD@]HOST[:PORT][/DB][?OPTIONS]`. `rediss://` and `valkeys://` use TLS.
//!
//! The login ends at the last `@`, so a password needs no escapes for `/`, `?`, `#` and `@`. Errors never quote the
//! URL, because any part of an invalid one may be a password.

use super::tls::TlsArgs;
use crate::error::Failure;
use crate::output::Output;
use http::Uri;
use percent_encoding::percent_decode_str;
use std::{net::Ipv6Addr, path::PathBuf};

const FORM: &str = "write redis://HOST:PORT or redis://HOST:PORT/DB, with rediss:// for TLS";
/// The variables for the passwords. Unlike the URL, they do not show in the list of processes.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";
const SENTINEL_PASSWORD_VARIABLE: &str = "REDIS_SENTINEL_PASSWORD";

/// The place where a server listens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Endpoint {
    Tcp {
        host: String,
        port: u16,
    },
    /// The socket of a local server that has loaded the RDB file `file`.
    Snapshot {
        socket: PathBuf,
        file: PathBuf,
    },
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp { host, port } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Self::Tcp { host, port } => write!(f, "{host}:{port}"),
            Self::Snapshot { file, .. } => write!(f, "{}", file.display()),
        }
    }
}

/// The contents of a URL. It has no `Debug`, so that the password cannot reach a log.
pub(super) struct Address {
    pub(super) endpoint: Endpoint,
    pub(super) uses_tls: bool,
    /// The TLS options of the query.
    pub(super) tls: TlsArgs,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    pub(super) sentinel_password: Option<String>,
    pub(super) database: Option<u32>,
    /// The names of the options that have no meaning for an import, such as the size of a pool.
    pub(super) ignored: Vec<String>,
}

impl std::str::FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let uses_tls = match &*scheme.to_ascii_lowercase() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(format!("it does not begin with redis://; {FORM}")),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // The end of such a password would be taken for the host.
        if ["?password=", "&password=", "sentinel_password="].iter().any(|option| login.contains(option)) {
            return Err("an option contains an @: write it as %40".to_owned());
        }
        let uri: Uri = format!("redis://{rest}").parse().map_err(|error| format!("{error}: {FORM}"))?;
        let mut address = Self { uses_tls, ..Self::of(endpoint(&uri)?) };
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        (address.user, address.password) = (decoded(user)?, decoded(password)?);
        let database = uri.path().trim_matches('/');
        if !database.is_empty() {
            address.set_database(database)?;
        }
        for (name, value) in uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('=')) {
            if let Some(value) = decoded(&value.replace('+', " "))? {
                address.set_option(name, value)?;
            }
        }
        Ok(address)
    }
}

fn endpoint(uri: &Uri) -> Result<Endpoint, String> {
    let (authority, host) = (uri.authority().map_or("", |it| it.as_str()), uri.host().unwrap_or_default());
    // `Uri` reports an invalid port as a missing one.
    let port = match authority.strip_prefix(host) {
        Some("" | ":") => 6379,
        _ => uri.port_u16().ok_or_else(|| format!("the port is no number up to 65535: {FORM}"))?,
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    // Errors show the host, so it must not be a misplaced password.
    let is_name = !host.is_empty() && host.chars().all(|it| it.is_alphanumeric() || "-._".contains(it));
    if !is_name && host.split('%').next().is_none_or(|ip| ip.parse::<Ipv6Addr>().is_err()) {
        return Err(format!("the host is no name or IP address: {FORM}"));
    }
    Ok(Endpoint::Tcp { host: host.to_owned(), port })
}

/// Decodes percent escapes such as `%40`; `None` for an empty text.
fn decoded(text: &str) -> Result<Option<String>, String> {
    let text = percent_decode_str(text).decode_utf8().map_err(|_| "an escape is not UTF-8: write % as %25")?;
    Ok(Some(text.into_owned()).filter(|text| !text.is_empty()))
}

impl Address {
    /// A server without TLS and without a login.
    pub(super) fn of(endpoint: Endpoint) -> Self {
        let (tls, ignored) = (TlsArgs::default(), Vec::new());
        Self {
            endpoint,
            uses_tls: false,
            tls,
            user: None,
            password: None,
            sentinel_password: None,
            database: None,
            ignored,
        }
    }

    /// Parses the URL of a command, and takes missing passwords from the environment.
    pub(super) fn of_url(url: &str, output: Output) -> Result<Self, Failure> {
        let mut address: Self = url.parse().map_err(|why| Failure::usage(format!("the URL is invalid: {why}")))?;
        for (password, variable) in
            [(&mut address.password, PASSWORD_VARIABLE), (&mut address.sentinel_password, SENTINEL_PASSWORD_VARIABLE)]
        {
            match password {
                None => *password = std::env::var(variable).ok().filter(|password| !password.is_empty()),
                Some(_) => {
                    output.say(format!("warning: the list of processes shows the URL's password; use {variable}"))
                }
            }
        }
        if !address.ignored.is_empty() {
            output.say(format!("ignoring these options of the URL: {}", address.ignored.join(", ")));
        }
        Ok(address)
    }

    fn set_database(&mut self, text: &str) -> Result<(), String> {
        let number = text.parse().map_err(|_| format!("the database is no number: {FORM}"))?;
        match self.database.replace(number) {
            Some(other) if other != number => Err(format!("it names the databases {other} and {number}: remove one")),
            Some(_) | None => Ok(()),
        }
    }

    /// Applies a query option. The names are those of redis-py, go-redis and Lettuce.
    fn set_option(&mut self, name: &str, value: String) -> Result<(), String> {
        let word = value.to_ascii_lowercase();
        let is_true = matches!(&*word, "true" | "1" | "yes");
        match &*name.to_ascii_lowercase() {
            "db" | "database" => self.set_database(&value)?,
            "user" | "username" => self.user = Some(value),
            "password" => self.password = Some(value),
            "sentinel_password" | "sentinelpassword" => self.sentinel_password = Some(value),
            "ssl" | "tls" => self.uses_tls |= is_true,
            "ssl_ca_certs" => self.tls.cacert = Some(value.into()),
            "ssl_certfile" => self.tls.source_cert = Some(value.into()),
            "ssl_keyfile" => self.tls.source_key = Some(value.into()),
            "ssl_cert_reqs" => self.tls.insecure = matches!(&*word, "none" | "cert_none"),
            "skip_verify" => self.tls.insecure = is_true,
            _ => self.ignored.push(name.to_owned()),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_defaults_and_may_have_a_login_a_database_and_options() {
        for (text, found) in [
            ("redis://cache", "cache:6379 false None None None"),
            ("valkey://10.0.0.1:7000/", "10.0.0.1:7000 false None None None"),
            ("rediss://[::1]:7000/3", "[::1]:7000 true None None Some(3)"),
            ("valkeys://[::1]", "[::1]:6379 true None None None"),
            ("redis://secret@cache", r#"cache:6379 false None Some("secret") None"#),
            ("redis://:a@/b?#@cache/2", r#"cache:6379 false None Some("a@/b?#") Some(2)"#),
            ("redis://me:p%40%3a%25@cache", r#"cache:6379 false Some("me") Some("p@:%") None"#),
            ("redis://cache?db=4&password=x&timeout=5", r#"cache:6379 false None Some("x") Some(4)"#),
        ] {
            let Address { endpoint, uses_tls, user, password, database, .. } = text.parse().unwrap();
            assert_eq!(format!("{endpoint} {uses_tls} {user:?} {password:?} {database:?}"), found, "{text}");
        }
        for text in [
            "cache:6379",
            "http://cache",
            "redis://",
            "redis://cache:port",
            "redis://cache:70000",
            "redis://cache/x",
            "redis://cache/1?db=2",
            "redis://cache?password=a@b",
        ] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}

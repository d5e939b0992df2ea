//! Removes secrets that have a known form from errors, log lines and support bundles.
//!
//! People paste a token, a URL with a password or a private key where a path or a name belongs. The error then quotes
//! it, and ends up in a log or a ticket.

use meshwork_transport::redact_tokens;

const REDACTED: &str = "[redacted]";

/// Redacts tokens, private keys, and the credentials and options of URLs.
pub(crate) fn redact(text: &str) -> String {
    redact_urls(&redact_private_keys(&redact_tokens(text)))
}

fn redact_private_keys(mut rest: &str) -> String {
    const LABEL: &str = "PRIVATE KEY-----";
    let mut clean = String::new();
    while let Some((before, key)) = rest.split_once(LABEL) {
        // A key without its end marker was truncated, so the rest of the text may belong to it.
        rest = key.split_once(LABEL).map_or("", |(_, after)| after);
        clean.push_str(before.rsplit_once("-----BEGIN").map_or(before, |(before, _)| before));
        clean.push_str(REDACTED);
    }
    clean + rest
}

fn redact_urls(mut rest: &str) -> String {
    let mut clean = String::new();
    while let Some((before, after)) = rest.split_once("://") {
        // A password that is not percent-encoded may contain `/`, `@` and `?`. A quote ends a URL in JSON.
        let url = after.split(|it: char| it.is_whitespace() || it == '"').next().unwrap_or_default();
        clean.push_str(before);
        clean.push_str("://");
        rest = after;
        let is_redis = ["redis", "rediss", "valkey", "valkeys"].iter().any(|scheme| before.ends_with(scheme));
        // Help texts show the form of a URL.
        let is_example = url.starts_with("USER:PASSWORD@");
        let secret = match url.rfind('@') {
            _ if is_redis && url.contains('?') => url.trim_end_matches(['\\', '\'', ',', ':']).len(),
            Some(login) if !is_example => login,
            _ => continue,
        };
        clean.push_str(REDACTED);
        rest = &after[secret..];
    }
    clean + rest
}

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn secrets_are_removed_and_other_text_stays() {
        let token = format!("meshwork_{}", "0f".repeat(32));
        for (text, clean) in [
            (&*format!("cannot read {token}: no such file"), "cannot read [redacted]: no such file"),
            (&*format!("cannot read meshwork_key_{}: no", "0f".repeat(32)), "cannot read [redacted]: no"),
            (&*format!("unexpected meshwork_join_{}", "0f".repeat(32)), "unexpected [redacted]"),
            ("unexpected 'redis://ada:a/b@c@cache:6379/0' found", "unexpected 'redis://[redacted]@cache:6379/0' found"),
            (r#"{"seed":"redis://cache?password=a@b"}"#, r#"{"seed":"redis://[redacted]"}"#),
            ("read -----BEGIN EC PRIVATE KEY-----\nMII\n-----END EC PRIVATE KEY-----: no", "read [redacted]: no"),
            ("read -----BEGIN PRIVATE KEY-----\nMII", "read [redacted]"),
        ] {
            assert_eq!(redact(text), clean);
        }
        for text in [
            "meshwork_deletes_total 3",
            "http://localhost/v1/history?after=1 ada@example.org",
            "redis://USER:PASSWORD@HOST",
        ] {
            assert_eq!(redact(text), text);
        }
    }
}

//! The rights of HTTP and Redis callers, and the tokens that grant them.
//!
//! A token is 32 random bytes, which a caller sends as `Authorization: Bearer` or as its Redis password. The token file
//! holds only BLAKE3 hashes, so a leaked file gives no access. A caller with a certificate gets its rights from its
//! role instead.

use crate::at_rest::KEY_PREFIX;
use crate::region::invitation::INVITATION_PREFIX;
use crate::{PeerIdentity, Role, decode_text};
use meshwork_core::mesh_settings::{Grant, MeshSettings, TokenId, TokenPort};
use rustls::crypto::aws_lc_rs;
use std::{
    borrow::Cow,
    fmt,
    path::{Path, PathBuf},
    str::FromStr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// Every token begins with this, so that people and scanners recognise one.
const PREFIX: &str = "meshwork_";
/// The start of a token of `meshwork join`.
pub(crate) const JOIN_PREFIX: &str = "meshwork_join_";

/// Replaces each token in `text` with `[redacted]`, also one that was cut short.
#[must_use]
pub fn redact_tokens(text: &str) -> Cow<'_, str> {
    /// Other names with the prefix, such as those of metrics, never continue with this many hex digits.
    const DIGITS_MIN: usize = 16;
    let (mut clean, mut copied) = (String::new(), 0);
    for (start, _) in text.match_indices(PREFIX) {
        // A key of `encryption.keys`, a join token and a region's invitation are secrets, too.
        let prefix =
            [KEY_PREFIX, JOIN_PREFIX, INVITATION_PREFIX].into_iter().find(|prefix| text[start..].starts_with(prefix));
        let secret = start + prefix.unwrap_or(PREFIX).len();
        let is_digit = |byte: &u8| match prefix {
            Some(INVITATION_PREFIX) => byte.is_ascii_alphanumeric() || b"-_".contains(byte),
            _ => byte.is_ascii_hexdigit(),
        };
        let digits = text[secret..].bytes().take_while(is_digit).count();
        // The Base64 of an invitation can contain a prefix.
        if digits >= DIGITS_MIN && start >= copied {
            clean.push_str(&text[copied..start]);
            clean.push_str("[redacted]");
            copied = secret + digits;
        }
    }
    if copied == 0 { Cow::Borrowed(text) } else { Cow::Owned(clean + &text[copied..]) }
}

/// One thing that a caller may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// See nodes, layout, settings and metrics; no keys or values.
    Read,
    /// Change nodes, the layout and namespaces. Includes `Read`.
    Operate,
    /// Read, write, delete and flush entries. Includes `Read`.
    Data,
}

impl Right {
    const ALL: [Self; 3] = [Self::Read, Self::Operate, Self::Data];

    /// The word for it in files and settings.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Operate => "operate",
            Self::Data => "data",
        }
    }

    /// This right and all that it includes, a bit each.
    fn bits(self) -> u8 {
        match self {
            Self::Read => 0b001,
            Self::Operate => 0b011,
            Self::Data => 0b101,
        }
    }
}

/// All that a caller may do. `FromStr` reads `read`, `operate,data`, `admin` (everything) or `none`; `Display` writes
/// the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights(u8);

impl Rights {
    /// Nothing.
    pub const NONE: Self = Self(0);
    /// Everything.
    pub const ALL: Self = Self(0b111);

    /// Whether `right` is among them.
    #[must_use]
    pub fn has(self, right: Right) -> bool {
        self.0 & right.bits() == right.bits()
    }

    /// The words for them.
    #[must_use]
    pub fn names(self) -> Vec<&'static str> {
        Right::ALL.into_iter().filter(|right| self.has(*right)).map(Right::name).collect()
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NONE => f.write_str("none"),
            Self::ALL => f.write_str("admin"),
            some => f.write_str(&some.names().join(",")),
        }
    }
}

impl FromStr for Rights {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "none" => return Ok(Self::NONE),
            "admin" => return Ok(Self::ALL),
            _ => {}
        }
        let mut rights = Self::NONE;
        for word in text.split(',').map(str::trim) {
            let right = Right::ALL.into_iter().find(|right| right.name() == word);
            rights.0 |=
                right.ok_or_else(|| format!("{word:?} is no right: take read, operate, data, admin or none"))?.bits();
        }
        Ok(rights)
    }
}

/// The sender of a request, with its rights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The token's or certificate's name, for the log.
    pub name: String,
    /// Its rights.
    pub rights: Rights,
}

impl Caller {
    /// The caller behind a certificate. Administrators have all rights, clients have `Data`, and nodes have `Read`.
    #[must_use]
    pub fn of(identity: &PeerIdentity) -> Self {
        let rights = match identity.role {
            Role::Admin => Rights::ALL,
            Role::Client => Rights(Right::Data.bits()),
            Role::Node => Rights(Right::Read.bits()),
        };
        Self { name: identity.to_string(), rights }
    }

    /// The caller's name as it appears in a namespace's `readers` and `writers`. For a certificate, it is the last part
    /// of the URI.
    #[must_use]
    pub fn holder(&self) -> &str {
        let last = self.name.strip_prefix("meshwork://").and_then(|name| name.rsplit('/').next());
        last.unwrap_or(&self.name)
    }
}

/// The hash of a token, as a token file stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenHash(blake3::Hash);

impl TokenHash {
    /// Hashes a token.
    #[must_use]
    pub fn of(token: &str) -> Self {
        Self(blake3::hash(token.as_bytes()))
    }

    /// The hash as the mesh settings store it.
    #[doc(hidden)]
    #[must_use]
    pub fn id(self) -> TokenId {
        self.0.into()
    }
}

/// Why a file of tokens cannot be used. It never quotes the file, because a wrong line may hold a token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct TokenFileError {
    /// The first wrong line, from 1; `None` if the file cannot be read.
    pub line: Option<usize>,
    text: String,
}

/// The tokens that are accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens(Vec<(TokenHash, Caller)>);

impl Tokens {
    /// Parses a token file. Each line is `NAME RIGHTS HASH`, and `#` starts a comment. Lines end with LF, CR LF or CR.
    ///
    /// # Errors
    /// The number of the first invalid line, with the fix. The line is not quoted, because it could hold a token.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::from_lines(text).map_err(|error| error.text)
    }

    fn from_lines(text: &str) -> Result<Self, TokenFileError> {
        let mut tokens = Vec::new();
        for (at, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
            // Files that were joined with `cat` have a byte-order mark at the start of each part.
            let line = line.trim_start_matches('\u{feff}').split('#').next().unwrap_or_default();
            let words: Vec<&str> = line.split_whitespace().collect();
            let wrong = |why: &str| TokenFileError {
                line: Some(at),
                text: format!("line {at}: {why}; `meshwork token create` prints such lines"),
            };
            match words[..] {
                [] => {}
                [name, rights, hash] => {
                    let rights = rights.parse().map_err(|_| wrong("the second word names no rights"))?;
                    let hash =
                        blake3::Hash::from_hex(hash).map_err(|_| wrong("the third word is no hash of a token"))?;
                    tokens.push((TokenHash(hash), Caller { name: name.to_owned(), rights }));
                }
                _ => return Err(wrong("expected a name, rights and a hash")),
            }
        }
        Ok(Self(tokens))
    }

    /// Reads and parses a file, as `parse` does.
    ///
    /// # Errors
    /// The file cannot be read, or has an invalid line.
    pub fn read(path: &Path) -> Result<Self, String> {
        Self::from_file(path).map_err(|error| error.text)
    }

    fn from_file(path: &Path) -> Result<Self, TokenFileError> {
        let name = path.display();
        let bytes = std::fs::read(path).map_err(|error| TokenFileError {
            line: None,
            text: format!("cannot read {name}: {error}; check the path and that this user may read it"),
        })?;
        let text = decode_text(&bytes)
            .map_err(|error| TokenFileError { line: Some(error.line()), text: format!("{name}: {error}") })?;
        Self::from_lines(&text).map_err(|error| TokenFileError { text: format!("{name}: {error}"), ..error })
    }

    /// Its tokens, as those of the file of `port`.
    #[doc(hidden)]
    pub fn grants(&self, port: TokenPort) -> impl Iterator<Item = (TokenId, Grant)> {
        self.0.iter().map(move |(hash, Caller { name, rights })| {
            (hash.id(), Grant { name: name.clone(), rights: rights.to_string(), ports: [port].into() })
        })
    }

    /// The owner of a token at `port`, by this file and the mesh settings. A revocation beats both.
    #[doc(hidden)]
    #[must_use]
    pub fn owner_in(&self, mesh: &MeshSettings, port: TokenPort, hash: TokenHash) -> Option<Caller> {
        let of_mesh = || {
            let grant = mesh.grants().get(&hash.id()).filter(|grant| grant.ports.contains(&port))?;
            Some(Caller { name: grant.name.clone(), rights: grant.rights.parse().ok()? })
        };
        self.owner(hash).cloned().or_else(of_mesh).filter(|_| !mesh.is_revoked(&hash.id()))
    }

    /// The owner of a token; `None`: the token is unknown.
    #[must_use]
    pub fn find(&self, token: &str) -> Option<&Caller> {
        self.owner(TokenHash::of(token))
    }

    /// As `find`, by the token's hash.
    #[must_use]
    pub fn owner(&self, hash: TokenHash) -> Option<&Caller> {
        // Hashes compare in constant time.
        self.0.iter().find(|(known, _)| *known == hash).map(|(_, caller)| caller)
    }
}

/// A token file, and the tokens of its last successful reload.
#[derive(Debug)]
pub struct TokenFile {
    path: PathBuf,
    last_good: Mutex<Arc<Tokens>>,
}

impl TokenFile {
    /// How often servers read the file again.
    pub const RELOAD_EVERY: Duration = Duration::from_millis(500);

    /// Accepts no token until the first successful `reload`.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { path, last_good: Mutex::default() }
    }

    /// Reads the file again.
    ///
    /// # Errors
    /// The file is missing or has a wrong line. The last good tokens stay valid.
    pub fn reload(&self) -> Result<(), TokenFileError> {
        let tokens = Arc::new(Tokens::from_file(&self.path)?);
        *self.last_good.lock().unwrap_or_else(PoisonError::into_inner) = tokens;
        Ok(())
    }

    /// The tokens of the last successful reload.
    #[must_use]
    pub fn tokens(&self) -> Arc<Tokens> {
        self.last_good.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// As `tokens`, after a `reload` whose error is ignored.
    #[must_use]
    pub fn latest(&self) -> Arc<Tokens> {
        let _ = self.reload();
        self.tokens()
    }
}

/// A new token and its line for the file.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewToken {
    /// Sent by the caller. It cannot be recovered from the line.
    pub token: String,
    /// A line for the file of tokens.
    pub line: String,
}

impl NewToken {
    /// Draws a token for `caller`.
    ///
    /// # Errors
    /// The name has spaces or is empty, or the system gave no randomness.
    pub fn draw(caller: &Caller) -> Result<Self, String> {
        let Caller { name, rights } = caller;
        if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control() || c == '#') {
            return Err(format!("the name {name:?} has a space or a #, or is empty: choose another"));
        }
        let mut bytes = [0; 32];
        let drawn = aws_lc_rs::default_provider().secure_random.fill(&mut bytes);
        drawn.map_err(|_| "the system gave no random bytes: try again".to_owned())?;
        let token = format!("{PREFIX}{}", blake3::Hash::from_bytes(bytes).to_hex());
        let line = format!("{name} {rights} {}", blake3::hash(token.as_bytes()).to_hex());
        Ok(Self { token, line })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_are_read_as_written_and_include_reading() {
        for text in ["none", "read", "read,operate", "read,data", "admin"] {
            assert_eq!(text.parse::<Rights>().unwrap().to_string(), text);
        }
        assert_eq!("operate,data".parse(), Ok(Rights::ALL));
        let operate: Rights = "operate".parse().unwrap();
        assert!(operate.has(Right::Read) && operate.has(Right::Operate) && !operate.has(Right::Data));
        assert!("write".parse::<Rights>().unwrap_err().contains("take read, operate, data"));
        assert!("".parse::<Rights>().is_err());
    }

    #[test]
    fn a_token_is_known_by_its_line_alone() {
        let ada = Caller { name: "ada".to_owned(), rights: "read,operate".parse().unwrap() };
        let new = NewToken::draw(&ada).unwrap();
        assert!(!new.line.contains(&new.token));
        let tokens = Tokens::parse(&format!("# who may ask\n\n{} # until May\n", new.line)).unwrap();
        assert_eq!(tokens.find(&new.token), Some(&ada));
        assert_eq!(tokens.find("meshwork_"), None);
        assert_eq!(Tokens::default().find(&new.token), None);
        assert_ne!(NewToken::draw(&ada).unwrap().token, new.token);
    }

    #[test]
    fn all_line_ends_and_byte_order_marks_are_read() {
        let ada = Caller { name: "ada".to_owned(), rights: Rights::ALL };
        let NewToken { token, line } = NewToken::draw(&ada).unwrap();
        for end in ["\n", "\r\n", "\r"] {
            let text = format!("# tokens{end}{end}\u{feff}{line}{end}");
            assert_eq!(Tokens::parse(&text).unwrap().find(&token), Some(&ada), "{end:?}");
            assert!(Tokens::parse(&format!("{text}wrong{end}")).unwrap_err().starts_with("line 4:"), "{end:?}");
        }
    }

    #[test]
    fn a_line_that_cannot_be_read_is_named_and_not_shown() {
        for (text, words) in [
            ("ada read", "line 1: expected a name, rights and a hash"),
            ("\nada write 00", "line 2"),
            ("ada meshwork_secret read", "names no rights"),
            ("ada read meshwork_secret", "no hash of a token"),
        ] {
            let error = Tokens::parse(text).unwrap_err();
            assert!(error.contains(words) && !error.contains("secret"), "{error}");
        }
        for name in ["", "a b", "a#b"] {
            assert!(NewToken::draw(&Caller { name: name.to_owned(), rights: Rights::ALL }).is_err());
        }
    }

    #[test]
    fn certificates_have_rights_by_their_role() {
        let of = |role| Caller::of(&PeerIdentity::new("prod", role, "x").unwrap()).rights;
        assert_eq!(of(Role::Admin), Rights::ALL);
        assert!(of(Role::Client).has(Right::Data) && !of(Role::Client).has(Right::Operate));
        assert_eq!(of(Role::Node).to_string(), "read");
        let shop = Caller::of(&PeerIdentity::new("prod", Role::Client, "shop").unwrap());
        assert_eq!(shop.holder(), "shop");
        assert_eq!(Caller { name: "a/shop".to_owned(), ..shop }.holder(), "a/shop", "of a token it is the whole name");
    }
}

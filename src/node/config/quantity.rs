//! Parses and formats sizes and durations, such as `256MiB`, `75%` and `10m`.

use super::cgroup::usable_memory;
use meshwork_transport::quantity::{self, Kilo};
use std::{fmt, time::Duration};

/// How much memory a node may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryLimit {
    /// A number of bytes.
    Bytes(u64),
    /// A percentage of the cgroup's limit (`memory.max` or `memory.high`), or of RAM if there is none.
    Percent(u8),
}

impl MemoryLimit {
    /// Parses `256MiB`, `1GB`, `1048576` or `75%`. The error shows a valid form.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Some(percent) = text.strip_suffix('%') {
            return match percent.trim().parse::<u8>() {
                Ok(percent @ 1..=100) => Ok(Self::Percent(percent)),
                Ok(_) | Err(_) => Err("a share is between 1% and 100%".to_owned()),
            };
        }
        parse_bytes(text).map(Self::Bytes)
    }

    /// The limit in bytes on this host.
    pub fn bytes(self) -> u64 {
        self.bytes_of(|| usable_memory().unwrap_or(HOST_BYTES_GUESSED))
    }

    /// The limit in bytes for a process that may use `host` bytes.
    pub(crate) fn bytes_of(self, host: impl FnOnce() -> u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => host() / 100 * u64::from(percent),
        }
    }
}

impl fmt::Display for MemoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bytes(bytes) => f.write_str(&format_bytes(*bytes)),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

/// Reads a size; plain numbers are bytes.
pub(crate) fn parse_bytes(text: &str) -> Result<u64, String> {
    quantity::size(text, Kilo::Decimal)
        .map(|size| size.bytes)
        .ok_or_else(|| "write a size like 256MiB or 2GiB".to_owned())
}

/// The warning about a size with an ambiguous unit.
pub(crate) fn size_warning(text: &str) -> Option<String> {
    quantity::size(text, Kilo::Decimal)?.warning
}

/// A size in the largest binary unit that divides it well.
pub(crate) fn format_bytes(bytes: u64) -> String {
    for (unit, size) in [("GiB", 1u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)] {
        if bytes >= size * 10 || (bytes >= size && bytes.is_multiple_of(size)) {
            return format!("{}{unit}", bytes / size);
        }
    }
    format!("{bytes}B")
}

/// Reads `250ms`, `30s`, `10m`, `1h`.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    quantity::duration(text, None).ok_or_else(|| "write a time with its unit, like 250ms, 30s, 10m or 1h".to_owned())
}

/// The assumed memory of a host that does not report its RAM.
const HOST_BYTES_GUESSED: u64 = 4 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_people_write_them() {
        assert_eq!(MemoryLimit::parse("256MiB"), Ok(MemoryLimit::Bytes(256 << 20)));
        assert_eq!(MemoryLimit::parse("1 GB"), Ok(MemoryLimit::Bytes(1_000_000_000)));
        assert_eq!(MemoryLimit::parse("4096"), Ok(MemoryLimit::Bytes(4096)));
        assert_eq!(MemoryLimit::parse("75%"), Ok(MemoryLimit::Percent(75)));
        for bad in ["", "MiB", "0%", "101%", "-1", "3 apples", "99999999999999999999", "20000000TiB"] {
            assert!(MemoryLimit::parse(bad).is_err(), "{bad}");
        }
        assert_eq!(MemoryLimit::Bytes(256 << 20).to_string(), "256MiB");
    }

    #[test]
    fn times_need_their_unit() {
        assert_eq!(parse_duration("10m"), Ok(Duration::from_secs(600)));
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        for bad in ["10", "m", "10 weeks"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_share_is_of_something() {
        assert!(MemoryLimit::Percent(50).bytes() > 0);
        assert!(MemoryLimit::Percent(50).bytes() <= MemoryLimit::Percent(100).bytes());
    }
}

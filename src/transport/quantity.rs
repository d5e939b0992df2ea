//! Parses sizes and durations, such as `1.5GiB`, `1Gi` and `90s`, for the configuration and for commands.

use std::time::Duration;

/// What `kB`, `MB`, `GB`, `TB` and their first letters mean. Redis takes `1gb` as 2³⁰ bytes, and SI as 10⁹.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kilo {
    /// 1,000, as in the configuration.
    Decimal,
    /// 1,024, as in commands.
    Binary,
}

/// A parsed size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Size {
    /// The number of bytes.
    pub bytes: u64,
    /// If the unit is ambiguous: how it was read, and what to write instead.
    pub warning: Option<String>,
}

/// Multiplies the decimal number at the start of `text` by the factor of its unit, and rounds down.
fn scaled(text: &str, factor_of: impl FnOnce(&str) -> Option<u64>) -> Option<u128> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(|c: char| !(c.is_ascii_digit() || c == '.')).unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    Some(digits.checked_mul(factor_of(unit.trim())?.into())? / divisor)
}

/// Parses a size. A number without a unit counts bytes.
pub fn size(text: &str, kilo: Kilo) -> Option<Size> {
    let mut ambiguous = None;
    let bytes = scaled(text, |unit| {
        let unit = unit.to_ascii_uppercase();
        let mut letters = unit.strip_suffix('B').unwrap_or(&unit).chars();
        let Some(prefix) = letters.next() else { return Some(1) };
        let power = u32::try_from("KMGT".find(prefix)?).ok()? + 1;
        ambiguous = letters.as_str().is_empty().then_some(prefix);
        match (letters.as_str(), kilo) {
            ("I", _) | ("", Kilo::Binary) => Some(1024_u64.pow(power)),
            ("", Kilo::Decimal) => Some(1000_u64.pow(power)),
            _ => None,
        }
    })?;
    let warning = ambiguous.map(|prefix| {
        format!(
            "{} is read as {bytes} bytes, but this unit is decimal in the configuration and binary in commands: use {prefix}iB",
            text.trim()
        )
    });
    Some(Size { bytes: u64::try_from(bytes).ok()?, warning })
}

/// Parses a duration with the unit `ms`, `s`, `m`, `h` or `d`. A number without a unit counts in `bare`, if given.
pub fn duration(text: &str, bare: Option<Duration>) -> Option<Duration> {
    const SECOND: u64 = 1_000_000_000;
    let nanos = scaled(text, |unit| match unit {
        "" => u64::try_from(bare?.as_nanos()).ok(),
        "ms" => Some(SECOND / 1_000),
        "s" => Some(SECOND),
        "m" => Some(60 * SECOND),
        "h" => Some(3_600 * SECOND),
        "d" => Some(86_400 * SECOND),
        _ => None,
    })?;
    let second = u128::from(SECOND);
    Some(Duration::new(u64::try_from(nanos / second).ok()?, u32::try_from(nanos % second).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_units_mean_the_same_everywhere_and_the_others_warn() {
        for kilo in [Kilo::Decimal, Kilo::Binary] {
            for (text, bytes) in [("1.5GiB", 3 << 29), ("1Gi", 1 << 30), ("64 kib", 64 << 10), ("7", 7), ("7B", 7)] {
                assert_eq!(size(text, kilo), Some(Size { bytes, warning: None }), "{text}");
            }
            for bad in ["", ".", "MiB", "-1", "1.2.3", "3 apples", "1iB", "1GiBs", "1e3", "20000000TiB"] {
                assert_eq!(size(bad, kilo), None, "{bad}");
            }
        }
        for (kilo, bytes) in [(Kilo::Decimal, 1_000_000_000), (Kilo::Binary, 1 << 30)] {
            for text in ["1GB", "1g"] {
                let size = size(text, kilo).unwrap();
                assert_eq!(size.bytes, bytes);
                assert!(size.warning.unwrap().ends_with("use GiB"));
            }
        }
    }

    #[test]
    fn a_duration_needs_a_unit_unless_its_place_has_one() {
        assert_eq!(duration("1.8h", None), Some(Duration::from_secs(6_480)));
        assert_eq!(duration("0.5ms", None), Some(Duration::from_micros(500)));
        assert_eq!(duration("5", None), None);
        assert_eq!(duration("5", Some(Duration::from_secs(1))), Some(Duration::from_secs(5)));
    }
}

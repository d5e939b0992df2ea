//! Decimal floating-point numbers with 38 digits, for sums of integers, decimal texts and scores.
//!
//! A sum holds the differences between the results that clients got. Binary floats would round those differences, and a
//! read would then differ from the last reply.

use crate::value::crdt::{Kind, Reader};
use crate::value::mutation::{score, score_bytes};
use std::ops::{Add, Sub};

/// A longer text is no number.
const TEXT_BYTES_MAX: usize = 400;
/// Beyond the exponent of every `f64`.
const EXPONENT_MAX: i16 = 400;

/// `digits` × 10^`exponent`. `digits` has no trailing zero, so equal numbers have equal fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Decimal {
    digits: i128,
    exponent: i16,
}

impl Decimal {
    pub(super) const ZERO: Self = Self { digits: 0, exponent: 0 };

    pub(super) fn new(mut digits: i128, mut exponent: i16) -> Self {
        if digits == 0 {
            return Self::ZERO;
        }
        while digits % 10 == 0 {
            (digits, exponent) = (digits / 10, exponent.saturating_add(1));
        }
        Self { digits, exponent }
    }

    /// The number in an element of this kind; `None` if it has none, or an infinite one.
    pub(super) fn of(kind: Kind, value: &[u8]) -> Option<Self> {
        if kind == Kind::SortedSet {
            return Self::parse(&format!("{:e}", score(value)));
        }
        Self::parse(std::str::from_utf8(Some(value).filter(|text| text.len() <= TEXT_BYTES_MAX)?).ok()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let exponent = exponent.parse::<i16>().ok()?.checked_sub(fraction.len().try_into().ok()?)?;
        let is_valid = (-EXPONENT_MAX..=EXPONENT_MAX).contains(&exponent) && !fraction.starts_with(['-', '+']);
        [whole, fraction].concat().parse().ok().filter(|_| is_valid).map(|digits| Self::new(digits, exponent))
    }

    /// -1, 0 or 1.
    pub(super) fn sign(self) -> i128 {
        self.digits.signum()
    }

    /// The nearest `f64`.
    pub(super) fn to_float(self) -> f64 {
        format!("{}e{}", self.digits, self.exponent).parse().expect("it has the form of a float")
    }

    /// The number as an element of this kind has it: a score, or a text without an exponent.
    pub(super) fn to_value(self, kind: Kind) -> Vec<u8> {
        if kind == Kind::SortedSet {
            return score_bytes(self.to_float()).to_vec();
        }
        let (sign, places) = (if self.digits < 0 { "-" } else { "" }, usize::from(self.exponent.unsigned_abs()));
        if self.exponent >= 0 {
            return format!("{}{:0<places$}", self.digits, "").into_bytes();
        }
        let mut text = format!("{sign}{:0>width$}", self.digits.unsigned_abs(), width = places + 1);
        text.insert(text.len() - places, '.');
        text.into_bytes()
    }

    /// `exponent 2 | length 1 | digits`, zigzag-encoded and without leading zeros.
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let zigzag = (self.digits << 1 ^ self.digits >> 127).cast_unsigned();
        let digits = &zigzag.to_be_bytes()[zigzag.leading_zeros() as usize / 8..];
        out.extend_from_slice(&self.exponent.to_be_bytes());
        out.push(u8::try_from(digits.len()).expect("at most 16"));
        out.extend_from_slice(digits);
    }

    pub(super) fn decode(rest: &mut Reader<'_>) -> Option<Self> {
        let (exponent, length) = (rest.u16()?.cast_signed(), rest.u8()?);
        let zigzag = rest.take(length.into())?.iter().fold(0, |bits: u128, byte| bits << 8 | u128::from(*byte));
        Some(Self::new((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed(), exponent))
    }
}

impl Add for Decimal {
    type Output = Self;

    /// The sum. It loses its last digits if it has more than fit.
    fn add(self, other: Self) -> Self {
        let (mut fine, mut coarse) = (self, other);
        while fine.digits != 0 && coarse.digits != 0 {
            if fine.exponent > coarse.exponent {
                (fine, coarse) = (coarse, fine);
            }
            let scale = 10i128.checked_pow(coarse.exponent.abs_diff(fine.exponent).into());
            match scale.and_then(|scale| coarse.digits.checked_mul(scale)?.checked_add(fine.digits)) {
                Some(digits) => return Self::new(digits, fine.exponent),
                None => fine = Self::new(fine.digits / 10, fine.exponent.saturating_add(1)),
            }
        }
        if fine.digits == 0 { coarse } else { fine }
    }
}

impl Sub for Decimal {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.add(Self { digits: other.digits.saturating_neg(), ..other })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_exact_and_survive_their_bytes() {
        for (one, other, sum) in [
            ("0.1", "0.2", "0.3"),
            ("5.0e3", "2E2", "5200"),
            ("1", "-1.003", "-0.003"),
            ("-1.5", "+1.50", "0"),
            ("9223372036854775807", "9223372036854775807", "18446744073709551614"),
            ("1e30", "1e-300", "1000000000000000000000000000000"),
        ] {
            let (total, mut bytes) = (Decimal::parse(one).unwrap() + Decimal::parse(other).unwrap(), Vec::new());
            assert_eq!(total.to_value(Kind::Hash), sum.as_bytes());
            total.encode(&mut bytes);
            assert_eq!(Decimal::decode(&mut Reader(&bytes)), Some(total));
        }
        for text in ["", ".", "inf", "1e", "1e999", ".-5", " 1", "0x10", "1.2.3"] {
            assert_eq!(Decimal::parse(text), None, "{text}");
        }
    }
}

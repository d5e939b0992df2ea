//! Converts between numbers and text as the C library and Redis do.

/// Significant digits of `tostring` in Lua 5.1.
pub(crate) const LUA_DIGITS: usize = 14;

fn not_finite(number: f64) -> String {
    let sign = if number.is_sign_negative() { "-" } else { "" };
    format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" })
}

fn split_exponent(scientific: &str) -> (&str, i32) {
    let (mantissa, exponent) = scientific.split_once('e').expect("a finite number has an exponent");
    (mantissa, exponent.parse().expect("an exponent is an integer"))
}

/// C's `%.{digits}g`.
pub(crate) fn general(number: f64, digits: usize) -> String {
    fn trimmed(text: &str) -> &str {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
    }
    if !number.is_finite() {
        return not_finite(number);
    }
    if number.fract() == 0.0 && number != 0.0 && number.abs() < 10f64.powi(digits as i32) {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = split_exponent(&scientific);
    if (-4..digits as i32).contains(&exponent) {
        trimmed(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize)).to_owned()
    } else {
        format!("{}e{exponent:+03}", trimmed(mantissa))
    }
}

/// A number in a command or a reply, as Redis 7.4 writes it: the fewest digits that keep its value.
pub(crate) fn shortest(number: f64) -> String {
    if !number.is_finite() {
        return not_finite(number);
    }
    if number.fract() == 0.0 && number.abs() <= (1u64 << 62) as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = split_exponent(&scientific);
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let last_place = exponent + 1 - digits;
    let is_plain = if last_place >= 0 { last_place < 8 } else { last_place > -7 || exponent.abs() < 4 };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// C's cast to `long long` on x86-64, where a number out of range becomes the smallest integer.
pub(crate) fn truncate(number: f64) -> i64 {
    if number.abs() < (1u64 << 63) as f64 { number as i64 } else { i64::MIN }
}

pub(crate) fn parse(text: &[u8]) -> Option<f64> {
    parse_prefix(text).filter(|&(_, length)| length == text.len()).map(|(number, _)| number)
}

/// C's `strtod` without leading spaces: the number at the start of `text`, and its length.
pub(crate) fn parse_prefix(text: &[u8]) -> Option<(f64, usize)> {
    let sign_length = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let rest = &text[sign_length..];
    let starts_with = |word: &str| rest.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()));
    let words = [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)];
    let (magnitude, length) = if let Some((word, number)) = words.into_iter().find(|(word, _)| starts_with(word)) {
        (number, word.len())
    } else if let Some((number, length)) = starts_with("0x").then(|| hexadecimal(&rest[2..])).flatten() {
        (number, 2 + length)
    } else {
        let (_, length) = extent(rest, 10, b'e')?;
        (str::from_utf8(&rest[..length]).ok()?.parse().ok()?, length)
    };
    Some((if text[0] == b'-' { -magnitude } else { magnitude }, sign_length + length))
}

/// The length of an unsigned number without and with its exponent.
fn extent(text: &[u8], radix: u32, exponent_letter: u8) -> Option<(usize, usize)> {
    let digits = |from: usize, radix| text[from..].iter().take_while(|&&it| char::from(it).is_digit(radix)).count();
    let whole = digits(0, radix);
    let has_point = text.get(whole) == Some(&b'.');
    let fraction = if has_point { digits(whole + 1, radix) } else { 0 };
    if whole + fraction == 0 {
        return None;
    }
    let mantissa = whole + usize::from(has_point) + fraction;
    if text.get(mantissa).map(u8::to_ascii_lowercase) != Some(exponent_letter) {
        return Some((mantissa, mantissa));
    }
    let start = mantissa + 1 + usize::from(matches!(text.get(mantissa + 1), Some(b'+' | b'-')));
    let exponent = digits(start, 10);
    Some((mantissa, if exponent == 0 { mantissa } else { start + exponent }))
}

fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let (mantissa_length, length) = extent(text, 16, b'p')?;
    let (mut mantissa, mut exponent, mut after_point) = (0u128, 0.0, false);
    for &byte in &text[..mantissa_length] {
        let Some(digit) = char::from(byte).to_digit(16) else {
            after_point = true;
            continue;
        };
        if mantissa >> 120 == 0 {
            mantissa = mantissa << 4 | u128::from(digit);
        } else {
            exponent += 4.0;
        }
        if after_point {
            exponent -= 4.0;
        }
    }
    if length > mantissa_length {
        exponent += str::from_utf8(&text[mantissa_length + 1..length]).ok()?.parse::<f64>().ok()?;
    }
    Some((if mantissa == 0 { 0.0 } else { mantissa as f64 * f64::exp2(exponent) }, length))
}

//! Glob patterns over bytes, as in `KEYS` and `PSUBSCRIBE`: `*`, `?`, `[a-z]`, `[^a]`, and `\` as the escape character.

/// Whether all of `text` matches the pattern. An unclosed class ends with the pattern, as in Redis.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut pattern_at, mut text_at) = (0, 0);
    // The positions in pattern and text after the last `*`. Backtracking to that star is enough, because it can match
    // whatever an earlier star could.
    let mut star: Option<(usize, usize)> = None;
    loop {
        let fits = match pattern.get(pattern_at) {
            Some(b'*') => {
                star = Some((pattern_at + 1, text_at));
                pattern_at += 1;
                continue;
            }
            None if text_at == text.len() => return true,
            None => None,
            Some(_) => text.get(text_at).and_then(|byte| one(&pattern[pattern_at..], *byte)),
        };
        match (fits, &mut star) {
            (Some(length), _) => (pattern_at, text_at) = (pattern_at + length, text_at + 1),
            (None, Some((after, taken))) if *taken < text.len() => {
                *taken += 1;
                (pattern_at, text_at) = (*after, *taken);
            }
            (None, _) => return false,
        }
    }
}

/// The length of the pattern's first element, if that element matches the byte.
fn one(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [b'?', ..] => Some(1),
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [b'[', class @ ..] => {
            let negated = class.first() == Some(&b'^');
            let mut at = usize::from(negated);
            let mut within = false;
            while let Some(first) = class.get(at).filter(|first| **first != b']') {
                match class[at..] {
                    [b'\\', escaped, ..] => (within, at) = (within | (escaped == byte), at + 2),
                    [from, b'-', to, ..] => {
                        (within, at) = (within | (from.min(to)..=from.max(to)).contains(&byte), at + 3);
                    }
                    _ => (within, at) = (within | (*first == byte), at + 1),
                }
            }
            (within != negated).then_some((at + 2).min(pattern.len()))
        }
        [first, ..] => (*first == byte).then_some(1),
        [] => None,
    }
}

/// The literal prefix of a pattern, with which every match begins.
pub(crate) fn prefix(pattern: &[u8]) -> &[u8] {
    let end = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    &pattern[..end.unwrap_or(pattern.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_fit_what_they_fit_in_redis() {
        for (pattern, text, fits) in [
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("a*c", "abbc", true),
            ("a*c", "abcb", false),
            ("*ab*ab", "ababab", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h[ae]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            (r"h\*llo", "h*llo", true),
            (r"h\*llo", "hello", false),
            (r"[\]]", "]", true),
            ("[ab", "b", true),
            ("user:*:name", "user:1:2:name", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), fits, "{pattern} {text}");
        }
    }

    #[test]
    fn many_stars_end_soon() {
        let pattern = [&b"*a".repeat(500)[..], b"b"].concat();
        assert!(!matches(&pattern, &b"a".repeat(20_000)));
    }

    #[test]
    fn the_beginning_of_a_pattern_is_known() {
        assert_eq!(prefix(b"user:*"), b"user:");
        assert_eq!(prefix(b"plain"), b"plain");
        assert_eq!(prefix(b"?"), b"");
    }
}

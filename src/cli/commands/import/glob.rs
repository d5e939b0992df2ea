//! Applies `--match` to keys that do not come from `SCAN`, by the rules of Redis.

/// Whether all of `text` matches the pattern. An unclosed class ends with the pattern, as in Redis.
pub(super) fn matches(pattern: &[u8], text: &[u8]) -> bool {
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

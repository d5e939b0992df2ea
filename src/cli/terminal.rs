//! Makes text safe to print. Keys, values and names come from users, and a terminal obeys the control codes in them.
//!
//! Control characters become escapes such as `\n` and `\u001b`. JSON has the same escapes, so a JSON text keeps its
//! meaning. `output` and `log` pass all their text through here.

use std::{borrow::Cow, fmt::Write};

/// Text that must stay on one line: a key, a name, a cell of a table.
pub(crate) fn one_line(text: &str) -> Cow<'_, str> {
    escape(text, is_control)
}

/// Text that may have several lines, and tabs.
pub(crate) fn lines(text: &str) -> Cow<'_, str> {
    escape(text, |character| is_control(character) && !matches!(character, '\n' | '\t'))
}

/// C0 and C1 controls, line separators, and the characters that reorder text from right to left.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, is_unsafe: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        match character {
            safe if !is_unsafe(safe) => escaped.push(safe),
            '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            _ => write!(escaped, "\\u{:04x}", u32::from(character)).expect("a String takes any text"),
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_other_text_stays() {
        assert_eq!(one_line("a\x1b[2J\r\n\t\x7f\u{9b}\u{202e}"), r"a\u001b[2J\r\n\t\u007f\u009b\u202e");
        assert_eq!(lines("a\n\tb\r\x07"), "a\n\tb\\r\\u0007");
        assert_eq!(one_line(r#"App\User "zürich" 東京"#), r#"App\User "zürich" 東京"#);
    }

    #[test]
    fn json_keeps_its_meaning() {
        let value = serde_json::json!({ "key": "\\\u{9b}2J\x1b\x7f\n" });
        let printed = lines(&serde_json::to_string_pretty(&value).unwrap()).into_owned();
        assert!(printed.is_ascii() && !printed.contains('\x7f'), "{printed}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&printed).unwrap(), value);
    }
}

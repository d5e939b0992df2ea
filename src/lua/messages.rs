//! Error texts as Redis words them, because clients and scripts match on them.

/// Luau's message for an allocation that the state's limit refused.
pub(crate) const OUT_OF_MEMORY: &[u8] = b"not enough memory";
/// The start of a message of the VM about code in `prelude.lua`, which has no line numbers.
const PRELUDE_POSITION: &str = "prelude:0: ";
/// The VM's own messages are shorter than this.
const MESSAGE_MAX: usize = 600;

/// Lua 5.1's words for an error of Luau. Returns `None` if the message needs no change.
pub(crate) fn reword(message: &[u8]) -> Option<String> {
    let message = str::from_utf8(message).ok().filter(|message| message.len() < MESSAGE_MAX)?;
    if let Some(text) = message.strip_prefix(PRELUDE_POSITION) {
        return Some(reword_text(text).unwrap_or_else(|| text.to_owned()));
    }
    reword_text(message).or_else(|| {
        let (position, text) = message.split_once(": ")?;
        Some(format!("{position}: {}", reword_text(text)?))
    })
}

fn reword_text(text: &str) -> Option<String> {
    if let Some(rest) = text.strip_prefix("invalid argument #").filter(|rest| rest.contains(" to '")) {
        return Some(format!("bad argument #{rest}"));
    }
    if let Some(rest) = text.strip_prefix("missing argument #").filter(|rest| rest.contains(" to '")) {
        return Some(format!("bad argument #{}", rest.replace(" expected)", " expected, got no value)")));
    }
    let is_type = |word| matches!(word, "nil" | "boolean" | "number" | "string" | "table" | "function" | "userdata");
    let culprit = |left, right| if matches!(left, "number" | "string") { right } else { left };
    let words: Vec<&str> = text.strip_prefix("attempt to ")?.split(' ').collect();
    Some(match words[..] {
        ["modify", "a", "readonly", "table"] => "Attempt to modify a readonly table".into(),
        ["index", kind, "with", ..] if is_type(kind) => format!("attempt to index a {kind} value"),
        ["concatenate", left, "with", right] if is_type(left) => {
            format!("attempt to concatenate a {} value", culprit(left, right))
        }
        ["perform", "arithmetic", _, "on", kind] => format!("attempt to perform arithmetic on a {kind} value"),
        ["perform", "arithmetic", _, "on", left, "and", right] => {
            let kind = if right == "number" { left } else { culprit(left, right) };
            format!("attempt to perform arithmetic on a {kind} value")
        }
        ["compare", left, "<" | "<=", right] if left == right => format!("attempt to compare two {left} values"),
        ["compare", left, "<" | "<=", right] => format!("attempt to compare {left} with {right}"),
        _ => return None,
    })
}

/// The text of an error reply inside a script. A single word is a message, and gets the code `ERR`.
pub(crate) fn with_error_code(text: &[u8]) -> Vec<u8> {
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    [code, without_final_line_breaks(text)].concat()
}

pub(crate) fn without_final_line_breaks(text: &[u8]) -> &[u8] {
    &text[..text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |last| last + 1)]
}

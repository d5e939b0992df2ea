//! Splits source text into the tokens of Lua 5.1, and words syntax errors as Lua 5.1 does.

use crate::number;

const KEYWORDS: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local", "nil", "not", "or",
    "repeat", "return", "then", "true", "until", "while",
];
/// Longer symbols come before their prefixes.
const SYMBOLS: [&str; 26] = [
    "...", "..", "==", "~=", "<=", ">=", "(", ")", ",", ".", "=", "[", "]", "{", "}", "+", "-", "*", "/", "%", "^",
    "#", "<", ">", ";", ":",
];
/// Most bytes of a token that an error message quotes.
const QUOTE_MAX: usize = 80;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token {
    /// A keyword or a symbol.
    Fixed(&'static str),
    Name,
    Number(f64),
    /// A string, with its escapes resolved.
    Text(Vec<u8>),
    /// A byte that starts no token.
    Stray,
    End,
}

/// The error is `LINE: MESSAGE`.
pub(crate) type Syntax<T = ()> = Result<T, String>;

#[derive(Clone)]
pub(crate) struct Lexer<'a> {
    source: &'a [u8],
    start: usize,
    at: usize,
    /// The line on which the last token ends.
    pub(crate) line: usize,
}

impl<'a> Lexer<'a> {
    pub(crate) fn new(source: &'a [u8]) -> Self {
        Self { source, start: 0, at: 0, line: 1 }
    }

    /// The source text of the last token.
    pub(crate) fn text(&self) -> &'a [u8] {
        &self.source[self.start..self.at]
    }

    /// An error at the last token.
    pub(crate) fn error<T>(&self, message: &str) -> Syntax<T> {
        let near = match self.text() {
            [] => "<eof>".into(),
            [byte] if byte.is_ascii_control() => format!("char({byte})").into(),
            text => String::from_utf8_lossy(&text[..text.len().min(QUOTE_MAX)]),
        };
        Err(format!("{}: {message} near '{near}'", self.line))
    }

    fn error_at_end<T>(&mut self, message: &str) -> Syntax<T> {
        self.start = self.at;
        self.error(message)
    }

    fn peek(&self, ahead: usize) -> Option<u8> {
        self.source.get(self.at + ahead).copied()
    }

    fn skip_while(&mut self, wanted: impl Fn(u8) -> bool) {
        while self.peek(0).is_some_and(&wanted) {
            self.at += 1;
        }
    }

    /// Skips one line break, which is CR, LF, or both in any order.
    fn skip_line_break(&mut self) -> bool {
        self.at += match (self.peek(0), self.peek(1)) {
            (Some(b'\r'), Some(b'\n')) | (Some(b'\n'), Some(b'\r')) => 2,
            (Some(b'\r' | b'\n'), _) => 1,
            _ => return false,
        };
        self.line += 1;
        true
    }

    pub(crate) fn next(&mut self) -> Syntax<Token> {
        self.skip_spaces_and_comments()?;
        self.start = self.at;
        let Some(first) = self.peek(0) else { return Ok(Token::End) };
        if first.is_ascii_alphabetic() || first == b'_' {
            self.skip_while(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            let keyword = KEYWORDS.into_iter().find(|keyword| keyword.as_bytes() == self.text());
            return Ok(keyword.map_or(Token::Name, Token::Fixed));
        }
        if first.is_ascii_digit() || first == b'.' && self.peek(1).is_some_and(|byte| byte.is_ascii_digit()) {
            return self.number();
        }
        if first == b'"' || first == b'\'' {
            return self.quoted(first).map(Token::Text);
        }
        if let Some(level) = self.long_bracket(b'[') {
            return self.long_text(level, "unfinished long string").map(Token::Text);
        }
        if first == b'[' && self.peek(1) == Some(b'=') {
            self.at += 1;
            self.skip_while(|byte| byte == b'=');
            return self.error("invalid long string delimiter");
        }
        let symbol = SYMBOLS.into_iter().find(|symbol| self.source[self.at..].starts_with(symbol.as_bytes()));
        self.at += symbol.map_or(1, str::len);
        Ok(symbol.map_or(Token::Stray, Token::Fixed))
    }

    fn skip_spaces_and_comments(&mut self) -> Syntax {
        loop {
            self.skip_while(|byte| matches!(byte, b' ' | b'\t' | 0x0b | 0x0c));
            if self.source[self.at..].starts_with(b"--") {
                self.at += 2;
                match self.long_bracket(b'[') {
                    Some(level) => drop(self.long_text(level, "unfinished long comment")?),
                    None => self.skip_while(|byte| byte != b'\r' && byte != b'\n'),
                }
            } else if !self.skip_line_break() {
                return Ok(());
            }
        }
    }

    fn number(&mut self) -> Syntax<Token> {
        self.skip_while(|byte| byte.is_ascii_digit() || byte == b'.');
        if matches!((self.peek(0), self.peek(1)), (Some(b'e' | b'E'), Some(b'+' | b'-'))) {
            self.at += 2;
        }
        self.skip_while(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        number::parse(self.text()).map_or_else(|| self.error("malformed number"), |number| Ok(Token::Number(number)))
    }

    /// The number of `=` in the long bracket that starts here, if there is one.
    fn long_bracket(&self, bracket: u8) -> Option<usize> {
        let rest = self.source[self.at..].strip_prefix(&[bracket])?;
        let level = rest.iter().take_while(|&&byte| byte == b'=').count();
        (rest.get(level) == Some(&bracket)).then_some(level)
    }

    fn long_text(&mut self, level: usize, unfinished: &str) -> Syntax<Vec<u8>> {
        self.at += level + 2;
        self.skip_line_break();
        let mut text = Vec::new();
        while self.long_bracket(b']') != Some(level) {
            if self.skip_line_break() {
                text.push(b'\n');
                continue;
            }
            let Some(byte) = self.peek(0) else { return self.error_at_end(unfinished) };
            text.push(byte);
            self.at += 1;
        }
        self.at += level + 2;
        Ok(text)
    }

    fn quoted(&mut self, quote: u8) -> Syntax<Vec<u8>> {
        self.at += 1;
        let mut text = Vec::new();
        loop {
            let byte = match self.peek(0) {
                None => return self.error_at_end("unfinished string"),
                Some(b'\r' | b'\n') => return self.error("unfinished string"),
                Some(byte) => byte,
            };
            self.at += 1;
            match byte {
                b'\\' => text.push(self.escape()?),
                _ if byte == quote => return Ok(text),
                _ => text.push(byte),
            }
        }
    }

    /// Lua 5.1 has no `\x`, `\u` or `\z`: an unknown escape stands for its second character.
    fn escape(&mut self) -> Syntax<u8> {
        if self.skip_line_break() {
            return Ok(b'\n');
        }
        let Some(letter) = self.peek(0) else { return self.error_at_end("unfinished string") };
        let digits = self.source[self.at..].iter().take(3).take_while(|byte| byte.is_ascii_digit());
        let (length, code) =
            digits.fold((0, 0), |(length, code), digit| (length + 1, code * 10 + u32::from(digit - b'0')));
        self.at += usize::max(length, 1);
        Ok(match letter {
            b'0'..=b'9' => return u8::try_from(code).or_else(|_| self.error("escape sequence too large")),
            b'a' => 0x07,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 0x0b,
            other => other,
        })
    }
}

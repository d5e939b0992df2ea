//! Parses Lua 5.1, and writes Luau source with the same meaning and the same line numbers.
//!
//! - Luau's compiler sees only valid Lua 5.1, so scripts cannot use its extensions.
//! - Strings and numbers are written again, because Luau reads some escapes differently.
//! - Operands of `..` pass through `__operand`, because Luau would write numbers with more digits.
//! - A function with `...` gets the table `arg` if it uses that name.
//! - The VM interrupts only at calls and loops, so long code without them gets calls of `__checkpoint`.
//!
//! `prelude.lua` defines these functions.

use crate::lexer::{Lexer, Syntax, Token};
use std::io::Write;

/// Deepest nesting of blocks and expressions, as in Lua 5.1.
const LEVELS_MAX: usize = 200;
/// Greatest height of the syntax tree. A chain such as `a + b + c` or `a.b.c` adds height without nesting. Luau's
/// compiler recurses over the whole tree, and limits only each single chain.
const HEIGHT_MAX: usize = 900;
/// Most local variables in scope, over all enclosing functions. At each call, Luau's compiler follows a variable
/// through the variables that it was copied from, and it checks its own limit only later.
const LOCALS_MAX: usize = 500;
/// Statements and operands between two checkpoints.
const CHECKPOINT_INTERVAL: usize = 64;
const UNARY_PRIORITY: u8 = 8;

pub(crate) fn to_luau(source: &[u8]) -> Syntax<Vec<u8>> {
    let mut lexer = Lexer::new(source);
    let mut parser = Parser {
        token: lexer.next()?,
        lexer,
        out: Vec::with_capacity(source.len() + source.len() / 2),
        line: 1,
        levels: 0,
        height: 0,
        locals: 0,
        operations: 0,
        function: Function { has_varargs: true, ..Function::default() },
    };
    parser.block()?;
    if parser.token != Token::End {
        return parser.lexer.error("'<eof>' expected");
    }
    Ok(parser.out)
}

#[derive(Default)]
struct Function {
    has_varargs: bool,
    uses_varargs: bool,
    uses_arg: bool,
    open_loops: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Expression {
    Variable,
    Call,
    /// A string literal or a concatenation, which `..` takes as it is.
    Text,
    Other,
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    /// The next token, which is not yet written.
    token: Token,
    out: Vec<u8>,
    /// The line that the output has reached.
    line: usize,
    levels: usize,
    /// The height of what the innermost `subtree` has parsed.
    height: usize,
    locals: usize,
    operations: usize,
    function: Function,
}

/// How tightly a binary operator binds its left and its right operand.
fn priorities(token: &Token) -> Option<(u8, u8)> {
    let Token::Fixed(operator) = *token else { return None };
    Some(match operator {
        "or" => (1, 1),
        "and" => (2, 2),
        "<" | ">" | "<=" | ">=" | "==" | "~=" => (3, 3),
        ".." => (5, 4),
        "+" | "-" => (6, 6),
        "*" | "/" | "%" => (7, 7),
        "^" => (10, 9),
        _ => return None,
    })
}

impl Parser<'_> {
    /// Moves the output to the line of the next token, and returns where that token will start.
    fn position(&mut self) -> usize {
        self.out.resize(self.out.len() + self.lexer.line - self.line, b'\n');
        self.line = self.lexer.line;
        self.out.len()
    }

    /// Writes the next token.
    fn advance(&mut self) -> Syntax {
        self.position();
        match &self.token {
            Token::Number(number) if number.is_infinite() => self.out.extend(b"1e999"),
            Token::Number(number) => write!(self.out, "{number:?}").expect("a vector takes all bytes"),
            Token::Text(text) => {
                self.out.push(b'"');
                for &byte in text {
                    if matches!(byte, b' '..=b'~') && byte != b'"' && byte != b'\\' {
                        self.out.push(byte);
                    } else {
                        self.out.extend([b'\\', b'0' + byte / 100, b'0' + byte / 10 % 10, b'0' + byte % 10]);
                    }
                }
                self.out.push(b'"');
            }
            _ => self.out.extend(self.lexer.text()),
        }
        self.out.push(b' ');
        self.token = self.lexer.next()?;
        Ok(())
    }

    fn is(&self, word: &'static str) -> bool {
        self.token == Token::Fixed(word)
    }

    fn accept(&mut self, word: &'static str) -> Syntax<bool> {
        if self.is(word) { self.advance().map(|()| true) } else { Ok(false) }
    }

    fn expect(&mut self, word: &'static str) -> Syntax {
        if self.accept(word)? { Ok(()) } else { self.lexer.error(&format!("'{word}' expected")) }
    }

    fn close(&mut self, word: &'static str, opener: &str, line: usize) -> Syntax {
        if self.is(word) || line == self.lexer.line {
            return self.expect(word);
        }
        self.lexer.error(&format!("'{word}' expected (to close '{opener}' at line {line})"))
    }

    fn name(&mut self) -> Syntax {
        if self.token == Token::Name { self.advance() } else { self.lexer.error("'<name>' expected") }
    }

    fn declare(&mut self) -> Syntax {
        self.locals += 1;
        if self.locals > LOCALS_MAX {
            return self.lexer.error(&format!("more than {LOCALS_MAX} local variables"));
        }
        self.name()
    }

    fn check_depth(&self) -> Syntax {
        if self.levels > LEVELS_MAX || self.height > HEIGHT_MAX {
            return Err(format!("{}: chunk has too many syntax levels", self.lexer.line));
        }
        Ok(())
    }

    /// Counts a node above all that the current subtree has parsed.
    fn grow(&mut self) -> Syntax {
        self.height += 1;
        self.check_depth()
    }

    fn subtree<T>(&mut self, parse: impl FnOnce(&mut Self) -> Syntax<T>) -> Syntax<T> {
        let siblings = std::mem::take(&mut self.height);
        let parsed = parse(self)?;
        self.height = self.height.max(siblings);
        Ok(parsed)
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Syntax<T>) -> Syntax<T> {
        self.levels += 1;
        self.check_depth()?;
        let parsed = self.subtree(|parser| parse(parser).and_then(|parsed| parser.grow().map(|()| parsed)))?;
        self.levels -= 1;
        Ok(parsed)
    }

    /// Makes the output since `start` the argument of a call.
    fn wrap(&mut self, start: usize, opening: &[u8]) {
        self.out.splice(start..start, opening.iter().copied());
        self.out.push(b')');
    }

    fn checkpoint_is_due(&mut self) -> bool {
        self.operations += 1;
        self.operations.is_multiple_of(CHECKPOINT_INTERVAL)
    }

    /// Counts the expression since `start`, of which only the first value may be used.
    fn count_operand(&mut self, start: usize) {
        if self.checkpoint_is_due() {
            self.wrap(start, b"__checkpoint(");
        }
    }

    fn block_ends(&self) -> bool {
        matches!(self.token, Token::End | Token::Fixed("else" | "elseif" | "end" | "until"))
    }

    fn block(&mut self) -> Syntax {
        let outer_locals = self.locals;
        self.nested(Self::statements)?;
        self.locals = outer_locals;
        Ok(())
    }

    fn statements(&mut self) -> Syntax {
        let mut was_last = false;
        while !was_last && !self.block_ends() {
            if self.checkpoint_is_due() {
                self.position();
                self.out.extend(b"__checkpoint();");
            }
            was_last = self.is("return") || self.is("break");
            self.subtree(Self::statement)?;
            if !self.accept(";")? {
                self.out.push(b';');
            }
        }
        Ok(())
    }

    fn loop_body(&mut self) -> Syntax {
        self.function.open_loops += 1;
        self.block()?;
        self.function.open_loops -= 1;
        Ok(())
    }

    fn statement(&mut self) -> Syntax {
        let line = self.lexer.line;
        let Token::Fixed(
            keyword @ ("if" | "while" | "do" | "for" | "repeat" | "function" | "local" | "return" | "break"),
        ) = self.token
        else {
            return self.call_or_assignment();
        };
        self.advance()?;
        match keyword {
            "if" => self.branches()?,
            "do" => self.block()?,
            "while" | "for" => {
                if keyword == "for" {
                    self.loop_variables()?
                } else {
                    self.expression()?
                }
                self.expect("do")?;
                self.loop_body()?;
            }
            "repeat" => {
                self.loop_body()?;
                self.close("until", keyword, line)?;
                return self.expression();
            }
            "function" => {
                self.name()?;
                while self.accept(".")? {
                    self.name()?;
                    self.grow()?;
                }
                if self.accept(":")? {
                    self.name()?;
                }
                return self.function_body(line);
            }
            "local" => return self.local(),
            "return" if self.block_ends() || self.is(";") => return Ok(()),
            "return" => return self.expressions(),
            _ if self.function.open_loops == 0 => return self.lexer.error("no loop to break"),
            _ => return Ok(()),
        }
        self.close("end", keyword, line)
    }

    fn branches(&mut self) -> Syntax {
        // Each branch is a child of the one before it.
        let mut count = 0;
        while count == 0 || self.accept("elseif")? {
            count += 1;
            let start = self.position();
            self.expression()?;
            self.count_operand(start);
            self.expect("then")?;
            self.block()?;
        }
        if self.accept("else")? {
            self.block()?;
        }
        self.height += count;
        self.check_depth()
    }

    fn loop_variables(&mut self) -> Syntax {
        self.name()?;
        if self.accept("=")? {
            self.expression()?;
            self.expect(",")?;
            self.expression()?;
            return if self.accept(",")? { self.expression() } else { Ok(()) };
        }
        if !self.is(",") && !self.is("in") {
            return self.lexer.error("'=' or 'in' expected");
        }
        while self.accept(",")? {
            self.name()?;
        }
        self.expect("in")?;
        self.expressions()
    }

    fn local(&mut self) -> Syntax {
        let is_function = self.accept("function")?;
        self.declare()?;
        if is_function {
            return self.function_body(self.lexer.line);
        }
        while self.accept(",")? {
            self.declare()?;
        }
        if self.accept("=")? { self.expressions() } else { Ok(()) }
    }

    fn call_or_assignment(&mut self) -> Syntax {
        let mut target = self.subtree(Self::suffixed)?;
        if target == Expression::Call {
            return Ok(());
        }
        while target == Expression::Variable {
            if !self.accept(",")? {
                self.expect("=")?;
                return self.expressions();
            }
            target = self.subtree(Self::suffixed)?;
        }
        self.lexer.error("syntax error")
    }

    fn function_body(&mut self, line: usize) -> Syntax {
        let outer = std::mem::take(&mut self.function);
        self.expect("(")?;
        let mut has_more = !self.is(")");
        while has_more {
            self.function.has_varargs = self.is("...");
            if !self.function.has_varargs && self.token != Token::Name {
                return self.lexer.error("<name> or '...' expected");
            }
            self.advance()?;
            has_more = !self.function.has_varargs && self.accept(",")?;
        }
        self.expect(")")?;
        let start = self.out.len();
        self.block()?;
        let inner = std::mem::replace(&mut self.function, outer);
        if inner.uses_arg && inner.has_varargs {
            let declaration: &[u8] = if inner.uses_varargs { b"local arg;" } else { b"local arg=__varargs(...);" };
            self.out.splice(start..start, declaration.iter().copied());
        } else {
            self.function.uses_arg |= inner.uses_arg;
        }
        self.close("end", "function", line)
    }

    fn expressions(&mut self) -> Syntax {
        loop {
            let start = self.position();
            self.expression()?;
            if !self.is(",") {
                return Ok(());
            }
            self.count_operand(start);
            self.advance()?;
        }
    }

    fn expression(&mut self) -> Syntax {
        self.operation(0).map(drop)
    }

    /// An expression whose operators bind more tightly than `limit`.
    fn operation(&mut self, limit: u8) -> Syntax<Expression> {
        self.nested(|parser| parser.operands(limit))
    }

    fn operands(&mut self, limit: u8) -> Syntax<Expression> {
        let start = self.position();
        let mut left = if matches!(self.token, Token::Fixed("not" | "-" | "#")) {
            self.advance()?;
            self.operation(UNARY_PRIORITY)?;
            Expression::Other
        } else {
            self.simple()?
        };
        while let Some((_, right_priority)) = priorities(&self.token).filter(|&(priority, _)| priority > limit) {
            let is_concatenation = self.is("..");
            if is_concatenation && left != Expression::Text {
                self.wrap(start, b"__operand(");
            }
            self.advance()?;
            let right_start = self.position();
            let right = self.operation(right_priority)?;
            if !is_concatenation {
                self.count_operand(right_start);
            } else if right != Expression::Text {
                self.wrap(right_start, b"__operand(");
            }
            left = if is_concatenation { Expression::Text } else { Expression::Other };
            self.grow()?;
        }
        Ok(left)
    }

    fn simple(&mut self) -> Syntax<Expression> {
        match self.token {
            Token::Text(_) => return self.advance().map(|()| Expression::Text),
            Token::Number(_) | Token::Fixed("nil" | "true" | "false") => self.advance()?,
            Token::Fixed("...") if !self.function.has_varargs => {
                return self.lexer.error("cannot use '...' outside a vararg function");
            }
            Token::Fixed("...") => {
                self.function.uses_varargs = true;
                self.advance()?;
            }
            Token::Fixed("{") => self.table()?,
            Token::Fixed("function") => {
                self.advance()?;
                self.function_body(self.lexer.line)?;
            }
            _ => return self.suffixed(),
        }
        Ok(Expression::Other)
    }

    /// A name or a parenthesis, with the fields and calls that follow it.
    fn suffixed(&mut self) -> Syntax<Expression> {
        let line = self.lexer.line;
        let mut kind = if self.token == Token::Name {
            self.function.uses_arg |= self.lexer.text() == b"arg";
            self.advance()?;
            Expression::Variable
        } else if self.accept("(")? {
            self.expression()?;
            self.close(")", "(", line)?;
            Expression::Other
        } else {
            return self.lexer.error("unexpected symbol");
        };
        loop {
            kind = match self.token {
                Token::Fixed(".") => self.advance().and_then(|()| self.name()).map(|()| Expression::Variable)?,
                Token::Fixed("[") => self.index().map(|()| Expression::Variable)?,
                Token::Fixed(":") => {
                    self.advance()?;
                    self.name()?;
                    self.call_arguments().map(|()| Expression::Call)?
                }
                Token::Fixed("(" | "{") | Token::Text(_) => self.call_arguments().map(|()| Expression::Call)?,
                _ => return Ok(kind),
            };
            self.grow()?;
        }
    }

    fn index(&mut self) -> Syntax {
        self.advance()?;
        self.expression()?;
        self.expect("]")
    }

    fn call_arguments(&mut self) -> Syntax {
        let line = self.lexer.line;
        match self.token {
            Token::Text(_) => self.advance(),
            Token::Fixed("{") => self.table(),
            Token::Fixed("(") if line != self.line => {
                self.lexer.error("ambiguous syntax (function call x new statement)")
            }
            Token::Fixed("(") => {
                self.advance()?;
                if !self.is(")") {
                    self.expressions()?;
                }
                self.close(")", "(", line)
            }
            _ => self.lexer.error("function arguments expected"),
        }
    }

    fn table(&mut self) -> Syntax {
        let line = self.lexer.line;
        self.advance()?;
        while !self.is("}") {
            if self.is("[") {
                self.index()?;
                self.expect("=")?;
            } else if self.token == Token::Name && self.lexer.clone().next()? == Token::Fixed("=") {
                self.advance()?;
                self.advance()?;
            }
            let start = self.position();
            self.expression()?;
            if !self.is(",") && !self.is(";") {
                break;
            }
            // The last item keeps all its values, also before a separator.
            if self.lexer.clone().next()? != Token::Fixed("}") {
                self.count_operand(start);
            }
            self.advance()?;
        }
        self.close("}", "{", line)
    }
}

//! Prints results on stdout in the chosen format, and messages on stderr.
//!
//! Every command builds one serializable object and a table of it; `-o` chooses between them. The JSON is that of the
//! HTTP API. A closed pipe (`| head`) ends a list or stream quietly, and never hides a failure. Colour is used only on
//! a terminal, and never under `NO_COLOR`. `--quiet` silences messages, but not errors or results.
//!
//! Control characters are escaped in all text, except in a value that goes to a pipe. Secrets are redacted on stderr.

use crate::error::{Exit, Failure};
use crate::{secrets, terminal};
use comfy_table::presets;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use std::io::{IsTerminal, Write};

/// The format of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, clap::ValueEnum)]
pub(crate) enum Format {
    /// A table.
    #[default]
    Table,
    /// A table with extra columns, where a command has them.
    Wide,
    /// One JSON object.
    Json,
    /// One JSON object per line.
    Jsonl,
}

/// The output of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    format: Format,
    quiet: bool,
}

impl Output {
    /// Prints results in `format`; `quiet` silences messages.
    pub(crate) fn new(format: Format, quiet: bool) -> Self {
        Self { format, quiet }
    }

    /// Whether the format is `json` or `jsonl`.
    pub(crate) fn is_json(self) -> bool {
        match self.format {
            Format::Json | Format::Jsonl => true,
            Format::Table | Format::Wide => false,
        }
    }

    /// The format that was asked for.
    pub(crate) fn format(self) -> Format {
        self.format
    }

    /// Whether a table may have its extra columns.
    pub(crate) fn is_wide(self) -> bool {
        self.format == Format::Wide
    }

    /// Whether to draw progress: stderr is a terminal, and `--quiet` is not set.
    pub(crate) fn shows_progress(self) -> bool {
        !self.quiet && std::io::stderr().is_terminal()
    }

    /// A progress bar on stderr for this many keys, or for an unknown number. It is hidden without a terminal.
    pub(crate) fn progress_of_keys(self, keys: Option<u64>) -> ProgressBar {
        if !self.shows_progress() {
            return ProgressBar::hidden();
        }
        let (bar, form) = match keys {
            Some(keys) => (ProgressBar::new(keys), "{bar:30} {human_pos} of {human_len} keys, {per_sec}, {eta} left"),
            None => (ProgressBar::new_spinner(), "{spinner} {human_pos} keys, {per_sec}"),
        };
        bar.with_style(ProgressStyle::with_template(form).expect("a template of ours"))
    }

    /// Prints one object, as JSON or as the text that `human` returns. It ignores a closed pipe, so that the command
    /// still decides the exit code.
    pub(crate) fn data<T: Serialize>(self, object: &T, human: impl FnOnce(&T) -> String) -> Result<(), Failure> {
        unless_closed(write_line(&self.render(object, human)?))
    }

    /// As `data`, for a command that runs until it is stopped: a closed pipe ends the program.
    pub(crate) fn stream<T: Serialize>(self, object: &T, human: impl FnOnce(&T) -> String) -> Result<(), Failure> {
        line(&self.render(object, human)?)
    }

    fn render<T: Serialize>(self, object: &T, human: impl FnOnce(&T) -> String) -> Result<String, Failure> {
        Ok(match self.format {
            Format::Table | Format::Wide => human(object),
            Format::Json => serde_json::to_string_pretty(object).map_err(not_json)?,
            Format::Jsonl => serde_json::to_string(object).map_err(not_json)?,
        })
    }

    /// Prints a list: `jsonl` gives a line each, `json` one array.
    pub(crate) fn list<T: Serialize>(self, objects: &[T], human: impl FnOnce(&[T]) -> String) -> Result<(), Failure> {
        match self.format {
            Format::Table | Format::Wide => line(&human(objects)),
            Format::Json => line(&serde_json::to_string_pretty(objects).map_err(not_json)?),
            Format::Jsonl => objects.iter().try_for_each(|o| line(&serde_json::to_string(o).map_err(not_json)?)),
        }
    }

    /// Prints one line of an unbounded stream.
    #[expect(clippy::unused_self, reason = "all that commands print goes through here")]
    pub(crate) fn line(self, text: &str) -> Result<(), Failure> {
        line(text)
    }

    /// Writes a value: unchanged to a pipe, and as text with a newline to a terminal.
    pub(crate) fn bytes(self, bytes: &[u8]) -> Result<(), Failure> {
        let mut stdout = std::io::stdout().lock();
        if stdout.is_terminal() {
            return line(&String::from_utf8_lossy(bytes));
        }
        ended(stdout.write_all(bytes).and_then(|()| stdout.flush()))
    }

    /// Prints a message on stderr, unless `--quiet` is set.
    pub(crate) fn say(self, text: impl std::fmt::Display) {
        self.say_after("", text);
    }

    /// As `say`, after a title that is not escaped and so may have colours.
    pub(crate) fn say_after(self, title: &str, text: impl std::fmt::Display) {
        if !self.quiet {
            // If stderr is closed, the error cannot be reported either.
            let _ = writeln!(std::io::stderr(), "{title}{}", for_stderr(&text.to_string()));
        }
    }

    /// Prints a failure, as JSON if the format is JSON.
    pub(crate) fn failure(self, failure: &Failure) {
        let mut stderr = std::io::stderr();
        let _ = if self.is_json() {
            let object = serde_json::json!({
                "error": failure.what, "next": failure.next, "exit": failure.exit as u8,
            });
            writeln!(stderr, "{}", terminal::lines(&object.to_string()))
        } else {
            writeln!(stderr, "{}: {}", paint("meshwork", "31"), for_stderr(&failure.to_string()))
        };
    }
}

fn for_stderr(text: &str) -> String {
    let mut text = secrets::redact(text);
    // Messages may span lines. A line break inside an argument is escaped, so that it cannot forge a line.
    for word in std::env::args_os().filter_map(|word| word.into_string().ok()) {
        if word.trim().contains('\n') {
            text = text.replace(&word, &terminal::one_line(&word));
        }
    }
    terminal::lines(&text).into_owned()
}

/// Prints help, or an error in the command line. Such an error quotes the wrong argument.
pub(crate) fn usage(error: &clap::Error) {
    let text = error.render().to_string();
    // Rendering drops escape sequences, so the text does not show whether the arguments have any.
    let has_controls = std::env::args_os().any(|word| word.to_string_lossy().contains(char::is_control));
    let clean = for_stderr(&text);
    let _ = if error.use_stderr() && (has_controls || clean != text) {
        write!(std::io::stderr(), "{clean}")
    } else {
        error.print()
    };
}

/// A table whose cells stay on one line each.
pub(crate) struct Table(comfy_table::Table);

impl Table {
    pub(crate) fn add_row<T: AsRef<str>>(&mut self, cells: impl IntoIterator<Item = T>) {
        self.0.add_row(cells.into_iter().map(|cell| terminal::one_line(cell.as_ref()).into_owned()));
    }
}

/// `text` in the SGR colour `code`, when stderr is a terminal and `NO_COLOR` is unset or empty.
pub(crate) fn paint(text: &str, code: &str) -> String {
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    if plain || !std::io::stderr().is_terminal() { text.to_owned() } else { format!("\x1b[{code}m{text}\x1b[0m") }
}

/// A borderless table with these column names.
pub(crate) fn table(columns: &[&str]) -> Table {
    let mut table = comfy_table::Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(columns.iter().map(|name| name.to_uppercase()));
    Table(table)
}

/// The text of a table without trailing blanks.
pub(crate) fn text(table: &Table) -> String {
    let text = table.0.to_string();
    text.lines().map(|line| line.trim_end().strip_prefix(' ').unwrap_or(line.trim_end())).collect::<Vec<_>>().join("\n")
}

/// A table of names and values.
pub(crate) fn pairs(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let row = |(name, value): &(&str, String)| format!("{name:width$}  {}", terminal::one_line(value));
    rows.iter().map(row).collect::<Vec<_>>().join("\n")
}

fn line(text: &str) -> Result<(), Failure> {
    ended(write_line(text))
}

fn write_line(text: &str) -> std::io::Result<()> {
    let mut stdout = std::io::stdout().lock();
    writeln!(stdout, "{}", terminal::lines(text)).and_then(|()| stdout.flush())
}

/// A closed pipe ends the program successfully.
fn ended(result: std::io::Result<()>) -> Result<(), Failure> {
    if result.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe) {
        std::process::exit(0);
    }
    unless_closed(result)
}

/// Fails for every error except a closed pipe.
fn unless_closed(result: std::io::Result<()>) -> Result<(), Failure> {
    match result {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        Err(error) => Err(Failure::new(Exit::Failed, format!("cannot write to stdout: {error}"))),
    }
}

fn not_json(error: serde_json::Error) -> Failure {
    Failure::new(Exit::Failed, format!("cannot be written as JSON: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_no_borders_and_no_trailing_blanks() {
        let mut made = table(&["node", "state"]);
        made.add_row(["a", "ready"]);
        made.add_row(["longer", "x"]);
        let text = text(&made);
        assert!(text.lines().all(|line| line == line.trim_end()), "{text:?}");
        assert!(text.starts_with("NODE"), "{text:?}");
        assert_eq!(text.lines().count(), 3, "{text:?}");
    }

    #[test]
    fn pairs_line_up() {
        assert_eq!(pairs(&[("a", "1".into()), ("long", "2".into())]), "a     1\nlong  2");
    }
}

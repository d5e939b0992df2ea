//! Logging for the nodes in this process: level, format and redaction.
//!
//! Every line passes through `secrets` and `terminal` here, so no call site can leak a token or forge a line.

use crate::error::{Exit, Failure};
use crate::{secrets, terminal};
use meshwork_node::config::{LogFormat, parse_level};
use std::{
    fmt,
    io::{self, IsTerminal, Write},
};
use tracing::field::Field;
use tracing_subscriber::{
    EnvFilter,
    field::MakeExt,
    fmt::format::{Writer, debug_fn},
};

/// Changes the log level at run time.
pub(crate) type SetLevel = Box<dyn Fn(&str) -> Result<(), Failure>>;

fn filter(level: &str) -> Result<EnvFilter, Failure> {
    let wrong = |error: String| Failure::usage(format!("log.level = {level:?}: {error}"));
    let level = parse_level(level).map_err(wrong)?;
    // The storage engine logs each of its steps. Its trees warn at each start that the cache is too small for filters,
    // which the store does not use. A later directive in `level` overrides these defaults.
    EnvFilter::try_new(format!("fjall=warn,lsm_tree=warn,lsm_tree::tree=error,{level}"))
        .map_err(|error| wrong(error.to_string()).next("take error, warn, info, debug or trace"))
}

/// Sends log lines to stderr: text on a terminal, else JSON.
pub(crate) fn start(level: &str, format: LogFormat) -> Result<SetLevel, Failure> {
    let text = match format {
        LogFormat::Text => true,
        LogFormat::Json => false,
        _ => std::io::stderr().is_terminal(),
    };
    let colour = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()) && std::io::stderr().is_terminal();
    let subscriber = tracing_subscriber::fmt().with_ansi(colour);
    let failed = |error: Box<dyn std::error::Error + Send + Sync>| Failure::new(Exit::Failed, error);
    // The two formats are different types, so the setup is repeated.
    if text {
        let subscriber = subscriber.fmt_fields(debug_fn(write_field).delimited(" ")).with_writer(std::io::stderr);
        let subscriber = subscriber.with_env_filter(filter(level)?).with_filter_reloading();
        let handle = subscriber.reload_handle();
        subscriber.try_init().map_err(failed)?;
        return Ok(Box::new(move |level| {
            handle.reload(filter(level)?).map_err(|error| Failure::new(Exit::Failed, error))
        }));
    }
    let subscriber = subscriber.json().flatten_event(true).with_writer(|| JsonLines);
    let subscriber = subscriber.with_env_filter(filter(level)?).with_filter_reloading();
    let handle = subscriber.reload_handle();
    subscriber.try_init().map_err(failed)?;
    Ok(Box::new(move |level| handle.reload(filter(level)?).map_err(|error| Failure::new(Exit::Failed, error))))
}

/// Writes one field of a text line. The line itself may have colour codes, so each value is escaped separately.
fn write_field(line: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = secrets::redact(&format!("{value:?}"));
    match field.name() {
        "message" => line.write_str(&terminal::one_line(&value)),
        name => write!(line, "{name}={}", terminal::one_line(&value)),
    }
}

/// Redacts JSON lines and writes them to stderr. The subscriber writes each line with one call.
struct JsonLines;

impl Write for JsonLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let clean = secrets::redact(&String::from_utf8_lossy(line));
        io::stderr().write_all(format!("{}\n", terminal::lines(clean.trim_end())).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

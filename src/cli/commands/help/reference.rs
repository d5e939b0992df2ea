//! Generates `docs/reference/cli.md` from clap's description of the command line, and tests that the page is current.
//!
//! It reads the declared flags and not clap's rendered help, which depends on the terminal and the environment.

use super::{GLOBAL, GROUPS, about};
use crate::args::CONNECTION;
use crate::commands::region::THIS_MESH;
use crate::error::Exit;
use clap::{Arg, Command};
use std::{collections::BTreeMap, path::Path};

const INTRODUCTION: &str = "\
# Command line
<!-- Generated from src/cli/commands/help/reference.rs by `MESHWORK_UPDATE_DOCS=1 cargo test --workspace reference`. -->

Commands print results on stdout, and progress and errors on stderr. Every command takes the
[global options](#global-options). The last sections list the [environment variables](#environment-variables) and the
[exit codes](#exit-codes).";

const PRECEDENCE: &str = "\
Commands that connect to a mesh take these flags. A flag overrides its environment variable, and the variable overrides
the current context.";

/// Variables that the program reads and that no flag declares.
const OTHER_VARIABLES: [(&str, &str); 8] = [
    (
        "MESHWORK_<SECTION>__<KEY>",
        "Overrides a setting of the node's configuration file, as `MESHWORK_LOG__LEVEL` does",
    ),
    ("XDG_CONFIG_HOME", "Contexts are stored in `meshwork/contexts.toml` under this directory; default: `~/.config`"),
    ("NO_COLOR", "Turns colours off, unless it is empty"),
    ("REDISCLI_AUTH", "The password for `import` and `export`, if the URL has none"),
    ("OTEL_EXPORTER_OTLP_ENDPOINT", "The collector to send traces to, in builds with the feature `otlp`"),
    ("OTEL_SDK_DISABLED", "`true` turns traces off"),
    ("OTEL_TRACES_SAMPLER", "`always_on`, `always_off` or `traceidratio`, each also after `parentbased_`"),
    ("OTEL_TRACES_SAMPLER_ARG", "The fraction of requests to trace, from 0 to 1"),
];

const DEV_VARIABLES: &str = "\
`meshwork dev -- COMMAND` sets `MESHWORK_SEEDS`, `MESHWORK_CA`, `MESHWORK_CERT` and `MESHWORK_KEY` for its command.
It also sets `MESHWORK_REDIS` to the URL of the Redis port, and `MESHWORK_HTTP` to the nodes' HTTP addresses.

With `--regions`, these variables name the first region. `MESHWORK_REGIONS` lists all of them, and each has the same
variables with its name, such as `MESHWORK_US_REDIS` and `MESHWORK_US_SEEDS`. `--context dev-us` selects a region.";

const EXIT_CODES: [(Exit, &str); 7] = [
    (Exit::Failed, "The command failed, or the key does not exist"),
    (Exit::Usage, "The command line or a file is invalid, a confirmation is missing, or the node rejected the change"),
    (Exit::Degraded, "Too few owners were reachable, and nothing was written; or a change waits for lost nodes"),
    (Exit::Unreachable, "No node was reachable"),
    (
        Exit::Refused,
        "Refused: a safety check, an unmet condition, an existing file, missing rights or a bad certificate",
    ),
    (Exit::Unknown, "The write may or may not have been applied"),
    (Exit::Deadline, "The deadline passed"),
];

const OTHER_EXIT_CODES: &str = "\
A panic exits with 101. Two commands have exit codes of their own:

- `meshwork check` exits like a Nagios plugin: 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.
- `meshwork dev -- COMMAND` exits with the status of its command: 127 if it is not found, 126 if it cannot be run.";

/// The page, as blocks that blank lines separate.
fn page() -> Vec<String> {
    let mut root = super::command();
    // Gives each subcommand its full name and the global flags.
    root.build();
    let find = |name: &str| root.find_subcommand(name).expect("a command of this name exists");
    let index = GROUPS.iter().map(|(heading, names)| {
        let links: Vec<String> = names.iter().map(|name| format!("[{name}](#meshwork-{name})")).collect();
        format!("| {heading} | {} |", links.join(", "))
    });
    let mut blocks = vec![INTRODUCTION.to_owned(), table("task", "commands", index)];
    blocks.extend([format!("## {GLOBAL}"), arguments(&root, Some(GLOBAL))]);
    blocks.extend([format!("## {CONNECTION}"), PRECEDENCE.to_owned(), arguments(find("status"), Some(CONNECTION))]);
    let mut variables = BTreeMap::new();
    for (heading, names) in GROUPS {
        blocks.push(format!("## {heading}"));
        for name in names {
            describe(find(name), &format!("meshwork {name}"), &mut blocks, &mut variables);
        }
    }
    let of_flags = variables.iter().map(|(name, flag)| format!("| `{name}` | The default of `--{flag}` |"));
    let others = OTHER_VARIABLES.iter().map(|(name, meaning)| format!("| `{name}` | {meaning} |"));
    blocks.push("## Environment variables".to_owned());
    blocks.extend([table("variable", "meaning", of_flags.chain(others)), DEV_VARIABLES.to_owned()]);
    let failures = EXIT_CODES.iter().map(|(exit, meaning)| format!("| {} | {meaning} |", *exit as u8));
    let codes = table("code", "meaning", std::iter::once("| 0 | Success |".to_owned()).chain(failures));
    blocks.extend(["## Exit codes".to_owned(), codes, OTHER_EXIT_CODES.to_owned()]);
    blocks
}

/// Adds the sections of a command and its subcommands, and maps their environment variables to their flags.
fn describe(command: &Command, name: &str, blocks: &mut Vec<String>, variables: &mut BTreeMap<String, String>) {
    let level = "#".repeat(name.split(' ').count() + 1);
    let text = command.get_long_about().map_or_else(|| about(command), ToString::to_string);
    blocks.push(format!("{level} {name}"));
    blocks.extend(text.split("\n\n").map(sentence));
    if command.has_subcommands() {
        for inner in command.get_subcommands().filter(|inner| inner.get_name() != "help") {
            describe(inner, &format!("{name} {}", inner.get_name()), blocks, variables);
        }
        return;
    }
    let usage = command.clone().render_usage().to_string();
    blocks.push(format!("```text\n{}\n```", usage.trim_start_matches("Usage:").trim()));
    if visible(command).any(|arg| arg.get_help_heading().is_none()) {
        blocks.push(arguments(command, None));
    }
    if command.get_arguments().any(|arg| arg.get_help_heading() == Some(CONNECTION)) {
        blocks.push("It also takes the [connection options](#connection-options).".to_owned());
    }
    if command.get_arguments().any(|arg| arg.get_help_heading() == Some(THIS_MESH)) {
        blocks.extend([format!("{THIS_MESH}:"), arguments(command, Some(THIS_MESH))]);
    }
    for arg in visible(command).filter(|arg| arg.get_help_heading() != Some(THIS_MESH)) {
        if let (Some(variable), Some(flag)) = (arg.get_env(), arg.get_long()) {
            variables.insert(variable.to_string_lossy().into_owned(), flag.to_owned());
        }
    }
}

/// The arguments that `--help` shows.
fn visible(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_hide_set())
}

/// The table of a command's arguments under one help heading, positional arguments first.
fn arguments(command: &Command, heading: Option<&str>) -> String {
    let mut args: Vec<&Arg> = visible(command).filter(|arg| arg.get_help_heading() == heading).collect();
    args.sort_by_key(|arg| !arg.is_positional());
    table("argument", "meaning", args.into_iter().map(row))
}

fn row(arg: &Arg) -> String {
    let takes_value = arg.get_action().takes_values();
    let value = arg.get_value_names().and_then(<[_]>::first).filter(|_| takes_value).map(|name| format!("<{name}>"));
    let short = arg.get_short().map(|short| format!("-{short},"));
    let long = arg.get_long().map(|long| format!("--{long}"));
    let name: Vec<String> = [short, long, value].into_iter().flatten().collect();
    let mut meaning = vec![sentence(&arg.get_help().map(ToString::to_string).unwrap_or_default())];
    if takes_value {
        let values: Vec<String> = arg.get_possible_values().iter().map(|it| format!("`{}`", it.get_name())).collect();
        meaning.extend((!values.is_empty()).then(|| format!("Values: {}.", values.join(", "))));
        meaning.extend(arg.get_default_values().first().map(|it| format!("Default: `{}`.", it.to_string_lossy())));
    }
    meaning.extend(arg.get_env().map(|variable| format!("Variable: `{}`.", variable.to_string_lossy())));
    format!("| `{}` | {} |", name.join(" "), meaning.join(" ").replace('|', "\\|"))
}

fn table(left: &str, right: &str, rows: impl Iterator<Item = String>) -> String {
    std::iter::once(format!("| {left} | {right} |\n|---|---|")).chain(rows).collect::<Vec<_>>().join("\n")
}

/// A help text as Markdown that ends with a full stop.
fn sentence(help: &str) -> String {
    // Every second part is a code span, which needs no escapes.
    let escape = |(at, part): (usize, &str)| {
        if at.is_multiple_of(2) { part.replace('*', "\\*").replace('<', "\\<") } else { part.to_owned() }
    };
    let text = help.trim().split('`').enumerate().map(escape).collect::<Vec<_>>().join("`");
    if text.ends_with(['.', '?']) { text } else { text + "." }
}

#[test]
fn the_page_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli.md");
    let page = page().join("\n\n") + "\n";
    if std::env::var_os("MESHWORK_UPDATE_DOCS").is_some_and(|value| value == "1") {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).is_ok_and(|committed| committed == page),
        "docs/reference/cli.md is out of date: run `MESHWORK_UPDATE_DOCS=1 cargo test --workspace reference`"
    );
}

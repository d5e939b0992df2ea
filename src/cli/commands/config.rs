//! `meshwork config`: prints and validates the configuration that `serve` would run with.

use crate::args::NodeArgs;
use crate::error::{Exit, Failure};
use crate::output::{self, Output};
use crate::secrets;
use clap::Subcommand;
use meshwork_node::{Config, ConfigError, config::SettingValue};
use std::path::PathBuf;

/// The paths that are tried, in order, without `--config`.
const DEFAULT_PATHS: [&str; 2] = ["meshwork.toml", "/etc/meshwork/meshwork.toml"];

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print a configuration with every setting, its default and its meaning
    Init,
    /// Validate a configuration as `serve` does; errors name the line and the fix
    Check(NodeArgs),
    /// Print the effective settings
    Show {
        #[command(flatten)]
        node: NodeArgs,
        /// Print the source of each value
        #[arg(long)]
        origin: bool,
    },
}

/// The configuration file without `--config`.
pub(super) fn default_path() -> Option<PathBuf> {
    DEFAULT_PATHS.iter().map(PathBuf::from).find(|path| path.exists())
}

/// The variables of this process. All settings are Unicode, so other variables are skipped.
pub(super) fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Merges the configuration file, the environment and `--set`.
pub(super) fn load(args: &NodeArgs) -> Result<Config, Failure> {
    let path = args.config.clone().or_else(default_path);
    let config = Config::load(path.as_deref(), environment(), &args.sets);
    let mut config = config.map_err(|error| match error {
        ConfigError::Missing { .. } if path.is_none() => Failure::usage(error).next(
            "name the node's meshwork.toml with --config; `init` and `join` write it below ~/.local/share/meshwork",
        ),
        error => Failure::usage(error),
    })?;
    // Kubernetes sets this variable in every pod, and restarts a pod's process whatever its exit status.
    config.stay_when_superseded = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    Ok(config)
}

/// The effective settings as JSON objects. Secrets are in separate files, which are not read.
pub(crate) fn effective(args: &NodeArgs) -> Result<Vec<serde_json::Value>, Failure> {
    Ok(objects(&settings(args)?))
}

/// All settings. A secret that was given in place of a path is redacted.
fn settings(args: &NodeArgs) -> Result<Vec<SettingValue>, Failure> {
    let mut settings = load(args)?.show();
    settings.iter_mut().for_each(|setting| setting.value = secrets::redact(&setting.value));
    Ok(settings)
}

fn objects(shown: &[SettingValue]) -> Vec<serde_json::Value> {
    let object =
        |it: &SettingValue| serde_json::json!({ "name": it.name, "value": it.value, "origin": it.origin.to_string() });
    shown.iter().map(object).collect()
}

/// `meshwork config`.
pub(crate) fn run(command: ConfigCommand, output: Output) -> Result<(), Failure> {
    match command {
        ConfigCommand::Init => {
            let text = Config::render_default();
            output.data(&serde_json::json!({ "toml": text }), |_| text.trim_end().to_owned())
        }
        ConfigCommand::Check(args) => {
            let config = load(&args)?;
            let (problems, warnings) = (config.check(), config.warnings());
            if problems.is_empty() {
                let warnings: Vec<String> = warnings.iter().map(ToString::to_string).collect();
                return output.data(&serde_json::json!({ "problems": [], "warnings": warnings }), |_| {
                    if warnings.is_empty() { "the configuration is fine".to_owned() } else { warnings.join("\n") }
                });
            }
            let all = problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
            Err(Failure::new(Exit::Usage, all).next("correct these, then run `meshwork config check` again"))
        }
        ConfigCommand::Show { node, origin } => {
            let shown = settings(&node)?;
            output.list(&objects(&shown), |_| {
                let mut table = output::table(if origin { &["name", "value", "origin"] } else { &["name", "value"] });
                for setting in &shown {
                    let mut row = vec![setting.name.to_owned(), setting.value.clone()];
                    if origin {
                        row.push(setting.origin.to_string());
                    }
                    table.add_row(row);
                }
                output::text(&table)
            })
        }
    }
}

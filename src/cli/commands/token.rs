//! `meshwork token`: creates tokens for callers without a certificate, as HTTP bearer tokens or Redis passwords.

use super::setup::{self, token::JoinTokenArgs};
use crate::error::Failure;
use crate::output::{self, Output};
use clap::Subcommand;
use meshwork_transport::{Caller, NewToken, Rights};
use serde_json::json;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token, and print the line to add to a node's token file
    Create {
        /// The owner's name, for the log
        name: String,
        /// read: see everything except entries; operate: change nodes and namespaces; data: read and write entries;
        /// admin: all of these
        #[arg(long, default_value = "read", value_name = "RIGHTS")]
        rights: Rights,
    },
    /// Create a token for `meshwork join`, on the machine of `meshwork init`
    Join(JoinTokenArgs),
}

/// `meshwork token`.
pub(crate) fn run(command: TokenCommand, output: Output) -> Result<(), Failure> {
    match command {
        TokenCommand::Create { name, rights } => create(name, rights, output),
        TokenCommand::Join(args) => setup::token::run(args, output),
    }
}

fn create(name: String, rights: Rights, output: Output) -> Result<(), Failure> {
    let caller = Caller { name, rights };
    let NewToken { token, line, .. } = NewToken::draw(&caller).map_err(Failure::usage)?;
    let object = json!({ "name": caller.name, "rights": rights.names(), "token": token, "line": line });
    output.data(&object, |_| output::pairs(&[("token", token.clone()), ("line", line.clone())]))?;
    output.say(
        "give the token to the caller, and add the line to the file of http.tokens or resp.tokens on each node"
            .to_owned(),
    );
    Ok(())
}

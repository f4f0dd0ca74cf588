//! The ways in which a command ends without a result.

use crate::reply::Reply;
use std::borrow::Cow;

/// Why a command did not complete.
#[derive(Debug, PartialEq)]
pub(crate) enum CommandError {
    /// Data must be read first; the [view](crate::view::TxnView) records which.
    MissingData,
    /// The client receives this error.
    Rejected(Cow<'static, str>),
}

/// The result of a command.
pub(crate) type CommandResult = Result<Reply, CommandError>;

pub(crate) const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The error for invalid arguments.
pub(crate) fn syntax_error<T>() -> Result<T, CommandError> {
    reject_command("ERR syntax error")
}

pub(crate) fn reject_command<T>(why: impl Into<Cow<'static, str>>) -> Result<T, CommandError> {
    Err(CommandError::Rejected(why.into()))
}

pub(crate) fn unknown_subcommand_error(command: &str, subcommand: &[u8]) -> CommandResult {
    reject_command(format!(
        "ERR unknown subcommand '{}'. Try {command} HELP.",
        String::from_utf8_lossy(subcommand)
    ))
}

pub(crate) fn invalid_subcommand_error(command: &str, subcommand: &[u8]) -> CommandResult {
    let name = String::from_utf8_lossy(subcommand);
    reject_command(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP."
    ))
}

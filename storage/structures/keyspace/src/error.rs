//! The ways in which a command ends without a result.

use crate::reply::Reply;
use std::borrow::Cow;

/// Why a command did not complete.
#[derive(Debug, PartialEq)]
pub enum CommandError {
    /// Data must be read first; the view records which.
    MissingData,
    /// The client receives this error.
    Rejected(Cow<'static, str>),
}

/// The result of a command.
pub type CommandResult = Result<Reply, CommandError>;

pub(crate) const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The reply to a command that is dropped, and to all that follow it: none may take effect without those before it.
pub const NOT_EXECUTED: Reply =
    Reply::Error(Cow::Borrowed("ERR not executed, because the connection's input has ended"));

/// The error for invalid arguments.
pub fn syntax_error<T>() -> Result<T, CommandError> {
    reject_command("ERR syntax error")
}

/// Fails a command with this error text, which begins with a code such as `ERR`.
pub fn reject_command<T>(why: impl Into<Cow<'static, str>>) -> Result<T, CommandError> {
    Err(CommandError::Rejected(why.into()))
}

/// Redis' error for a subcommand that does not exist.
pub fn unknown_subcommand_error(command: &str, subcommand: &[u8]) -> CommandResult {
    reject_command(format!(
        "ERR unknown subcommand '{}'. Try {command} HELP.",
        String::from_utf8_lossy(subcommand)
    ))
}

/// Redis' error for a subcommand that does not exist or has the wrong number of arguments.
pub fn invalid_subcommand_error(command: &str, subcommand: &[u8]) -> CommandResult {
    let name = String::from_utf8_lossy(subcommand);
    reject_command(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP."
    ))
}

//! The ways in which a command ends without a result.

use crate::reply::Reply;
use std::borrow::Cow;

/// Why a command did not complete.
#[derive(Debug, PartialEq)]
pub(crate) enum Stop {
    /// Data must be read first; the [view](crate::view::View) records which.
    Missing,
    /// The client receives this error.
    Refused(Cow<'static, str>),
}

/// The result of a command.
pub(crate) type Done = Result<Reply, Stop>;

pub(crate) const WRONG_KIND: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The error for invalid arguments.
pub(crate) fn syntax<T>() -> Result<T, Stop> {
    refused("ERR syntax error")
}

pub(crate) fn refused<T>(why: impl Into<Cow<'static, str>>) -> Result<T, Stop> {
    Err(Stop::Refused(why.into()))
}

pub(crate) fn unknown_subcommand(command: &str, subcommand: &[u8]) -> Done {
    refused(format!("ERR unknown subcommand '{}'. Try {command} HELP.", String::from_utf8_lossy(subcommand)))
}

pub(crate) fn invalid_subcommand(command: &str, subcommand: &[u8]) -> Done {
    let name = String::from_utf8_lossy(subcommand);
    refused(format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP."))
}

//! Why a command does not come to its end.

use crate::reply::Reply;
use std::borrow::Cow;

/// See the module.
#[derive(Debug, PartialEq)]
pub(crate) enum Stop {
    /// Something has to be read first: what, is in the [view](crate::view::View).
    Missing,
    /// The caller is told so.
    Refused(Cow<'static, str>),
}

/// What a command comes to.
pub(crate) type Done = Result<Reply, Stop>;

pub(crate) const WRONG_KIND: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The arguments make no sense.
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

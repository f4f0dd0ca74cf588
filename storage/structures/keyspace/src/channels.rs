//! Validates channel names and maps them to bus topics.

use crate::arguments::is_keyword;
use crate::error::{CommandError, reject_command};
use crate::limits::{CHANNEL_BYTES_MAX, check_length};
use crate::reply::Reply;
use crate::scan::check_pattern;
use bytes::Bytes;
use service_host::{TopicScope, is_private_topic};

/// The longest message, in bytes: what the bus carries between nodes.
const PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// The bus topic for a channel of `SSUBSCRIBE`.
pub fn sharded_topic(channel: &[u8]) -> Bytes {
    [SHARDED, channel].concat().into()
}

/// The prefix of those topics; no user's topic has it.
pub const SHARDED: &[u8] = b"\0sharded\0";

/// Redis' error for a channel that the user may not access.
const REFUSED: &str = "NOPERM this user has no permissions to access one of the channels used as arguments";

/// The error reply if a client with this scope may not execute the command `name` because of its channels. Any pattern is within
/// the scope, which filters its messages instead.
pub fn channel_access_error(scope: &TopicScope, name: &[u8], arguments: &[Bytes]) -> Option<Reply> {
    check_channel_access(scope, name, arguments).err().map(Reply::from)
}

/// As [`channel_access_error`].
pub(crate) fn check_channel_access(
    scope: &TopicScope,
    name: &[u8],
    arguments: &[Bytes],
) -> Result<(), CommandError> {
    let names = ["publish", "spublish", "subscribe", "ssubscribe", "psubscribe"];
    let Some(name) = names.into_iter().find(|known| is_keyword(name, known)) else { return Ok(()) };
    let (channels, payloads) =
        arguments.split_at(arguments.len().min(if name.ends_with("publish") { 1 } else { usize::MAX }));
    channels.iter().try_for_each(|channel| match name {
        "psubscribe" => check_pattern(channel),
        _ => check_length("a channel name", channel.len(), CHANNEL_BYTES_MAX),
    })?;
    check_length("a message", payloads.first().map_or(0, Bytes::len), PAYLOAD_BYTES_MAX)?;
    let is_refused = |channel: &Bytes| match name {
        "spublish" | "ssubscribe" => !scope.contains(channel),
        "psubscribe" => is_private_topic(channel),
        _ => is_private_topic(channel) || !scope.contains(channel),
    };
    if channels.iter().any(is_refused) { reject_command(REFUSED) } else { Ok(()) }
}

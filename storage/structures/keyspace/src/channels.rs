//! Validates channel names and maps them to bus topics.

use crate::error::CommandError;
use crate::reply::Reply;
use crate::scan::check_pattern;
use bytes::Bytes;
use service_host::is_private_topic;

/// The longest channel name, in bytes: each is matched against all patterns.
const CHANNEL_BYTES_MAX: usize = 4_096;

/// The bus topic for a channel of `SSUBSCRIBE`.
pub fn sharded_topic(channel: &[u8]) -> Bytes {
    [SHARDED, channel].concat().into()
}

/// The prefix of those topics; no user's topic has it.
pub const SHARDED: &[u8] = b"\0sharded\0";

/// The error for a channel that is private to another service; Redis sends it for a channel that the user may not access.
const REFUSED: &str = "NOPERM this user has no permissions to access one of the channels used as arguments";

/// The error reply if a client may not subscribe or publish to these channels.
pub fn channel_access_error(name: &str, channels: &[Bytes]) -> Option<Reply> {
    let longest = channels.iter().max_by_key(|channel| channel.len())?;
    if let ("psubscribe", Err(CommandError::Rejected(why))) = (name, check_pattern(longest)) {
        return Some(Reply::Error(why));
    }
    if longest.len() > CHANNEL_BYTES_MAX {
        let why = format!("ERR a channel name is {} bytes long, limit is {CHANNEL_BYTES_MAX}", longest.len());
        return Some(Reply::Error(why.into()));
    }
    let is_refused = matches!(name, "subscribe" | "psubscribe" | "publish")
        && channels.iter().any(|channel| is_private_topic(channel));
    is_refused.then(|| Reply::Error(REFUSED.into()))
}

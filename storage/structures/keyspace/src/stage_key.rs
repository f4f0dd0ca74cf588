//! `STAGEKEY`, with which `flotilla redis import` replaces a key atomically by a collection that exceeds one command.
//!
//! ```text
//!   STAGEKEY key BEGIN                replies with an id
//!   STAGEKEY key APPLY id command…    runs a command on the staged value
//!   STAGEKEY key COMMIT id ttl        the TTL is in ms, and 0 for none
//!   STAGEKEY key ABORT id
//! ```
//! Redis would rename a temporary key. Here a key's name is part of each item's, so `RENAME` needs all items in memory.

#[cfg(test)]
mod tests;

use crate::arguments::{is_keyword, parse_integer};
use crate::deadline::deadline_from_client_time;
use crate::error::{CommandError, CommandResult, reject_command, syntax_error};
use crate::reply::Reply;
use crate::view::TxnView;
use bytes::Bytes;

/// The commands that rebuild a collection.
const STAGED_COMMANDS: [&str; 11] =
    ["HPEXPIREAT", "HSET", "RPUSH", "SADD", "XADD", "XCLAIM", "XDEL", "XGROUP", "XSETID", "XTRIM", "ZADD"];

pub(crate) fn stagekey(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let (key, step) = (&arguments[0], &arguments[1]);
    match &arguments[2..] {
        [] if is_keyword(step, "BEGIN") => Ok(Reply::Bulk(view.begin_stage(key)?.to_string().into())),
        [id, command @ ..] if is_keyword(step, "APPLY") && rebuilds_key(command, key) => {
            let stage = view.open_stage(key, parse_id(id)?)?;
            view.apply_to_stage(stage, command)
        }
        [id, ttl] if is_keyword(step, "COMMIT") => {
            let deadline = match parse_integer(ttl)? {
                0 => Some(0),
                ..0 => None,
                ms => deadline_from_client_time(view.time(), ms, true),
            };
            let Some(deadline) = deadline else {
                return reject_command("ERR invalid expire time in 'stagekey' command");
            };
            view.starts_duration |= deadline != 0;
            let stage = view.open_stage(key, parse_id(id)?)?;
            view.commit_stage(stage, deadline).map(|()| Reply::OK)
        }
        [id] if is_keyword(step, "ABORT") => {
            let stage = view.open_stage(key, parse_id(id)?)?;
            view.abort_stage(&stage);
            Ok(Reply::OK)
        }
        _ => syntax_error(),
    }
}

fn rebuilds_key(command: &[Bytes], key: &Bytes) -> bool {
    let Some(name) = command.first() else { return false };
    STAGED_COMMANDS.iter().any(|known| is_keyword(name, known))
        && command.get(if is_keyword(name, "XGROUP") { 2 } else { 1 }) == Some(key)
}

fn parse_id(text: &[u8]) -> Result<u64, CommandError> {
    String::from_utf8_lossy(text).parse::<u64>().or_else(|_| syntax_error())
}

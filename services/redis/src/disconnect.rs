//! Detects a client that disconnects while a command that removes items for it is in flight. The items then stay.
//!
//! A client that half-closes right after its commands may still read, as `nc` does, or may not need replies. Redis executes
//! such commands, so only a later close counts.

use crate::request::CommandParser;
use bytes::Bytes;
use service_host::Connection;
use service_keyspace::is_keyword;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

/// A close within this time after the commands counts as a half-close.
const HALF_CLOSE_TIME: Duration = Duration::from_millis(50);

/// The commands that remove items whose only copy is then in their reply, or in their transaction's reply. Blocking commands
/// watch their connection themselves.
const REMOVING: [&str; 11] = [
    "lpop",
    "rpop",
    "lmpop",
    "spop",
    "zpopmin",
    "zpopmax",
    "zmpop",
    "getdel",
    "ltrim",
    "xreadgroup",
    "lmove",
];

/// Whether one of the commands removes items for its client.
pub(crate) fn any_removes_items(commands: &VecDeque<Vec<Bytes>>) -> bool {
    commands.iter().any(|command| REMOVING.iter().any(|name| is_keyword(&command[0], name)))
}

/// Sets `has_departed` when the client closes its connection. Any data that it sends instead is buffered.
pub(crate) async fn watch_for_disconnect(
    connection: &mut Connection,
    reader: &mut CommandParser,
    has_departed: &AtomicBool,
) -> Infallible {
    let begun = Instant::now();
    let is_gone = match connection.read_buf(reader.read_buffer(true)).await {
        Ok(0) => begun.elapsed() > HALF_CLOSE_TIME,
        Ok(_) => false,
        Err(error) => {
            tracing::debug!(%error, "the connection broke while a command was in flight");
            true
        }
    };
    has_departed.fetch_or(is_gone, Ordering::Relaxed);
    std::future::pending().await
}

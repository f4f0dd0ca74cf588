//! The Redis listener: reads commands and writes their replies in order.

use crate::clients::ConnectedClient;
use crate::disconnect;
use crate::node::RedisNodeState;
use crate::request::{CommandParser, RespProtocolError};
use crate::session::{ConnectionNextStep, FLUSH_BYTES, RedisSession};
use service_host::{Connection, Failure};
use service_keyspace::Reply;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The most commands parsed in one batch.
const COMMANDS_MAX: usize = 1_024;

/// The connection closes when the client has not read a byte of a pending reply for so long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The most reply bytes before `AUTH`. Unread, they would fill the kernel's socket buffers.
const UNAUTHENTICATED_REPLY_BYTES_MAX: usize = 64 << 10;

/// The most bytes that a blocked client may send ahead.
const AHEAD_BYTES_MAX: usize = 1 << 20;

pub(crate) async fn serve_connection(
    node: Arc<RedisNodeState>,
    mut connection: Connection,
) -> Result<(), Failure> {
    let registered = node.clients.register(node.host.node(), connection.peer(), connection.local().ok());
    let client = registered.client.clone();
    let mut session = RedisSession::new(node, registered, connection.pass());
    let mut reader = CommandParser::new(connection.message_bytes_max());
    let (mut commands, mut out) = (VecDeque::new(), Vec::new());
    let mut unauthenticated_bytes = 0;
    loop {
        let mut broken = None;
        // An unauthenticated client's commands run one at a time, because each may be the one that authenticates it.
        let is_known = session.caller.pass.is_good();
        while commands.len() < if is_known { COMMANDS_MAX } else { 1 } {
            match reader.next_command(is_known) {
                Ok(Some(command)) => commands.push_back(command),
                Ok(None) => break,
                Err(RespProtocolError(why)) => {
                    broken = Some(why);
                    break;
                }
            }
        }
        if commands.is_empty() && broken.is_none() {
            tokio::select! {
                read = connection.read_buf(reader.read_buffer(is_known)) => if read? == 0 { return Ok(()) },
                is_whole = session.write_next_messages(&mut out) => {
                    flush_replies(&mut connection, &client, &mut out).await?;
                    if !is_whole {
                        return Err("a subscriber reads too slowly".into());
                    }
                },
                () = client.kill.notified() => return Ok(()),
            }
            continue;
        }
        loop {
            let (removes, has_departed) =
                (disconnect::any_removes_items(&commands), session.has_departed.clone());
            let step = tokio::select! {
                biased;
                step = session.process_commands(&mut commands, &mut out) => step,
                never = disconnect::watch_for_disconnect(&mut connection, &mut reader, &has_departed), if removes => match never {},
            };
            match step {
                ConnectionNextStep::Done => break,
                ConnectionNextStep::Flush => flush_replies(&mut connection, &client, &mut out).await?,
                ConnectionNextStep::Close => {
                    flush_replies(&mut connection, &client, &mut out).await?;
                    return Ok(());
                }
                ConnectionNextStep::Block(blocking_command, ms) => {
                    flush_replies(&mut connection, &client, &mut out).await?;
                    let name = blocking_command.spec.name;
                    let reply = tokio::select! {
                        reply = Box::pin(session.caller.execute_blocking(blocking_command, ms)) => reply,
                        // A client that has disconnected must not consume an item.
                        gone = wait_for_disconnect(&mut connection, &mut reader) => return gone.map_err(Failure::from),
                        () = client.kill.notified() => return Ok(()),
                    };
                    reply.encode(session.caller.is_resp3, &mut out);
                    session.record_reply(name, &out, None);
                }
            }
        }
        if let Some(why) = broken {
            Reply::Error(format!("ERR Protocol error: {why}").into())
                .encode(session.caller.is_resp3, &mut out);
            flush_replies(&mut connection, &client, &mut out).await?;
            return Ok(());
        }
        if !session.caller.pass.is_good() {
            unauthenticated_bytes += out.len();
            if unauthenticated_bytes > UNAUTHENTICATED_REPLY_BYTES_MAX {
                return Err("a client sends too many commands before AUTH".into());
            }
        }
        flush_replies(&mut connection, &client, &mut out).await?;
    }
}

/// Writes `out` and empties it, unless `CLIENT KILL` ends the connection first. No command is read or executed meanwhile.
async fn flush_replies(
    connection: &mut Connection,
    client: &ConnectedClient,
    out: &mut Vec<u8>,
) -> io::Result<()> {
    tokio::select! {
        biased;
        written = write_with_timeout(connection, out) => written?,
        () = client.kill.notified() => return Err(io::ErrorKind::ConnectionAborted.into()),
    }
    out.clear();
    out.shrink_to(2 * FLUSH_BYTES);
    Ok(())
}

async fn write_with_timeout(stream: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        // Not `write_buf`, whose vectored system call takes a detour through the kernel's file layer.
        match timeout(WRITE_TIMEOUT, stream.write(bytes)).await?? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => bytes = &bytes[written..],
        }
    }
    Ok(())
}

/// Returns when the client disconnects, buffering what it sends meanwhile.
async fn wait_for_disconnect(connection: &mut Connection, reader: &mut CommandParser) -> io::Result<()> {
    loop {
        if connection.read_buf(reader.read_buffer(true)).await? == 0 {
            return Ok(());
        }
        if reader.received.len() > AHEAD_BYTES_MAX {
            return Err(io::Error::other("a blocked client sent too much data"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    /// A client that reads slowly keeps its connection, and one that stops reading loses it after the write timeout.
    #[tokio::test(start_paused = true)]
    async fn unread_replies_time_out() {
        let (mut server, mut client) = tokio::io::duplex(1);
        let (begun, interval) = (Instant::now(), WRITE_TIMEOUT / 2);
        let read_four_bytes = async {
            for _ in 0..4 {
                sleep(interval).await;
                client.read_u8().await.unwrap();
            }
        };
        let (written, ()) = tokio::join!(write_with_timeout(&mut server, &[0; 10]), read_four_bytes);
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(begun.elapsed(), 4 * interval + WRITE_TIMEOUT);
    }
}

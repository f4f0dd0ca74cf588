//! The Redis listener: reads commands and writes their replies in order.

use crate::clients::Client;
use crate::node::Node;
use crate::reply::Reply;
use crate::request::{Broken, Reader};
use crate::session::{FLUSH_BYTES, Session, Step};
use crate::{blocking, departure};
use service_host::{Connection, Failure};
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

pub(crate) async fn serve(node: Arc<Node>, mut connection: Connection) -> Result<(), Failure> {
    let registered = node.clients.add(node.host.node(), connection.peer(), connection.local().ok());
    let client = registered.client.clone();
    let mut session = Session::new(node, registered, connection.pass());
    let mut reader = Reader::new(connection.message_bytes_max());
    let (mut commands, mut out) = (VecDeque::new(), Vec::new());
    let mut unauthenticated_bytes = 0;
    loop {
        let mut broken = None;
        // An unauthenticated client's commands run one at a time, because each may be the one that authenticates it.
        let is_known = session.caller.pass.is_good();
        while commands.len() < if is_known { COMMANDS_MAX } else { 1 } {
            match reader.next(is_known) {
                Ok(Some(command)) => commands.push_back(command),
                Ok(None) => break,
                Err(Broken(why)) => {
                    broken = Some(why);
                    break;
                }
            }
        }
        if commands.is_empty() && broken.is_none() {
            tokio::select! {
                read = connection.read_buf(reader.buffer(is_known)) => if read? == 0 { return Ok(()) },
                is_whole = session.next_messages(&mut out) => {
                    flush(&mut connection, &client, &mut out).await?;
                    if !is_whole {
                        return Err("a subscriber reads too slowly".into());
                    }
                },
                () = client.ending.notified() => return Ok(()),
            }
            continue;
        }
        loop {
            let (removes, has_departed) = (departure::removes_items(&commands), session.has_departed.clone());
            let step = tokio::select! {
                biased;
                step = session.answer(&mut commands, &mut out) => step,
                never = departure::watch(&mut connection, &mut reader, &has_departed), if removes => match never {},
            };
            match step {
                Step::Done => break,
                Step::Flush => flush(&mut connection, &client, &mut out).await?,
                Step::Ends => {
                    flush(&mut connection, &client, &mut out).await?;
                    return Ok(());
                }
                Step::Waits(asked, ms) => {
                    flush(&mut connection, &client, &mut out).await?;
                    let reply = tokio::select! {
                        reply = blocking::execute(&session.caller, asked, ms) => reply,
                        // A client that has disconnected must not consume an item.
                        gone = gone(&mut connection, &mut reader) => return gone.map_err(Failure::from),
                        () = client.ending.notified() => return Ok(()),
                    };
                    reply.write(session.caller.is_modern, &mut out);
                }
            }
        }
        if let Some(why) = broken {
            Reply::Error(format!("ERR Protocol error: {why}").into())
                .write(session.caller.is_modern, &mut out);
            flush(&mut connection, &client, &mut out).await?;
            return Ok(());
        }
        if !session.caller.pass.is_good() {
            unauthenticated_bytes += out.len();
            if unauthenticated_bytes > UNAUTHENTICATED_REPLY_BYTES_MAX {
                return Err("a client sends too many commands before AUTH".into());
            }
        }
        flush(&mut connection, &client, &mut out).await?;
    }
}

/// Writes `out` and empties it, unless `CLIENT KILL` ends the connection first. No command is read or executed meanwhile.
async fn flush(connection: &mut Connection, client: &Client, out: &mut Vec<u8>) -> io::Result<()> {
    tokio::select! {
        biased;
        written = write_with_timeout(connection, out) => written?,
        () = client.ending.notified() => return Err(io::ErrorKind::ConnectionAborted.into()),
    }
    out.clear();
    out.shrink_to(2 * FLUSH_BYTES);
    Ok(())
}

async fn write_with_timeout(stream: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        if timeout(WRITE_TIMEOUT, stream.write_buf(&mut bytes)).await?? == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    Ok(())
}

/// Returns when the client disconnects, buffering what it sends meanwhile.
async fn gone(connection: &mut Connection, reader: &mut Reader) -> io::Result<()> {
    loop {
        if connection.read_buf(reader.buffer(true)).await? == 0 {
            return Ok(());
        }
        if reader.arrived.len() > AHEAD_BYTES_MAX {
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

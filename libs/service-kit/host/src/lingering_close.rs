//! Closes a listener's connection without a reset.

use crate::connection::Socket;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The time and byte limits for draining a closed connection. An earlier close would reset it, and the peer would lose the
/// last response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: usize = 1 << 20;

/// Closes a connection so that its peer can read everything written.
pub(crate) async fn close_gracefully(mut stream: Socket) {
    let parting = async {
        stream.shutdown().await?;
        let mut scratch = [0; 1 << 10];
        let mut read = 0;
        while read < LINGER_BYTES_MAX {
            match stream.read(&mut scratch).await? {
                0 => break,
                bytes => read += bytes,
            }
        }
        io::Result::Ok(())
    };
    match timeout(LINGER_TIMEOUT, parting).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "peer closed first"),
        Err(_) => tracing::debug!("peer keeps sending; closing the connection"),
    }
}

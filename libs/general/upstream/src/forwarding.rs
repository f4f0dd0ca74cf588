//! Forwards the bytes of one connection in both directions.

use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::time::timeout;

const BUFFER_BYTES: usize = 8 << 10;

/// A connection to a client or a server, encrypted or not.
pub trait ProxiedStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ProxiedStream for S {}

/// Forwards bytes, and passes on each side's end of output. Once the server's has ended, the client has `linger` to end its own.
///
/// Unlike [`tokio::io::copy_bidirectional`], it delivers all that the server sent before it failed or stopped reading, such as
/// its reason for refusing an upload.
///
/// # Errors
/// If a connection breaks.
pub async fn splice(
    client: &mut dyn ProxiedStream,
    server: &mut dyn ProxiedStream,
    linger: Duration,
) -> io::Result<()> {
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (split(client), split(server));
    let (mut upload, mut download) =
        (pin!(forward(&mut from_client, &mut to_server)), pin!(forward(&mut from_server, &mut to_client)));
    tokio::select! {
        uploaded = &mut upload => {
            let written = uploaded?;
            download.await?.and(written)
        }
        downloaded = &mut download => {
            downloaded??;
            timeout(linger, upload).await.unwrap_or(Ok(Ok(())))?
        }
    }
}

/// The outer error is the reader's, and the inner one the writer's.
async fn forward(
    reader: &mut (dyn AsyncRead + Send + Unpin),
    writer: &mut (dyn AsyncWrite + Send + Unpin),
) -> io::Result<io::Result<()>> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = reader.read(&mut buffer).await?;
        if count == 0 {
            return Ok(writer.shutdown().await);
        }
        let write = async {
            writer.write_all(&buffer[..count]).await?;
            writer.flush().await
        };
        if let Err(error) = write.await {
            return Ok(Err(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::duplex;

    /// A client that has ended its output still gets the reply, however late.
    #[tokio::test(start_paused = true)]
    async fn a_half_close_is_passed_on() {
        let ((mut client, mut front), (mut back, mut server)) = (duplex(64), duplex(64));
        let talk = async {
            let mut heard = String::new();
            client.write_all(b"ping").await.unwrap();
            client.shutdown().await.unwrap();
            server.read_to_string(&mut heard).await.unwrap();
            tokio::time::sleep(Duration::from_secs(600)).await;
            server.write_all(b"pong").await.unwrap();
            server.shutdown().await.unwrap();
            client.read_to_string(&mut heard).await.unwrap();
            assert_eq!(heard, "pingpong");
        };
        tokio::join!(splice(&mut front, &mut back, Duration::from_secs(1)), talk).0.unwrap();
    }

    /// A slow client gets the whole reply of a server that has closed without reading the request.
    #[tokio::test(start_paused = true)]
    async fn an_early_reply_arrives() {
        let ((mut client, mut front), (mut back, mut server)) = (duplex(1), duplex(64));
        server.write_all(b"refused").await.unwrap();
        drop(server);
        client.write_all(b"x").await.unwrap();
        let mut heard = String::new();
        let proxy = async move { splice(&mut front, &mut back, Duration::MAX).await };
        tokio::join!(proxy, client.read_to_string(&mut heard)).1.unwrap();
        assert_eq!(heard, "refused");
    }
}

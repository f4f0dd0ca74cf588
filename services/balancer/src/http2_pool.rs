//! The HTTP/2 connections to one backend, which a node's requests share.
//!
//! A request never queues behind the backend's stream limit: long-lived streams could hold it there until it times out.

use bytes::Bytes;
use h2::client::SendRequest;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The most connections that are shared. A further one ends with its request.
const CONNECTIONS_MAX: usize = 64;

/// A connection. Each request holds one reference while its stream is open, so the references count the streams.
pub(crate) type Http2Connection = Arc<SendRequest<Bytes>>;

/// The shared connections to one backend.
#[derive(Debug, Default)]
pub(crate) struct Http2ConnectionPool(Vec<Http2Connection>);

impl Http2ConnectionPool {
    /// The oldest connection with room for another stream. Closes unused connections, except for one spare.
    pub(crate) fn available_connection(&mut self) -> Option<Http2Connection> {
        self.0.retain(|connection| is_open(connection));
        let found = self
            .0
            .iter()
            .position(|connection| stream_count(connection) < connection.current_max_send_streams())?;
        while self.0.len() > found + 2 && self.0.last().is_some_and(|last| stream_count(last) == 0) {
            self.0.pop();
        }
        Some(self.0[found].clone())
    }

    /// Offers a new connection to other requests.
    pub(crate) fn add_connection(&mut self, connection: &Http2Connection) {
        if self.0.len() < CONNECTIONS_MAX {
            self.0.push(connection.clone());
        }
    }
}

fn stream_count(connection: &Http2Connection) -> usize {
    Arc::strong_count(connection) - 1
}

/// False after a GOAWAY or an error.
fn is_open(sender: &SendRequest<Bytes>) -> bool {
    matches!(sender.clone().poll_ready(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(())))
}

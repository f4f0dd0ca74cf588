//! The messages of one call, in either protocol, within the node's memory for requests.

use crate::framing::{Encoding, MessageBuffer, grpc_frame};
use crate::messages::Message;
use crate::status::{GrpcCode, Status};
use access::{MemoryAccount, Reservation};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http_routes::UNCOUNTED_BYTES_MAX;
use service_host::count_scans_times;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A write exists as received, as a command, and in a batch.
const REQUEST_COPIES: usize = 3;

/// The time for the rest of a message that has begun.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Takes encoded responses, and waits while the client does not.
pub(crate) trait ResponseSink: Sync {
    fn send(&self, piece: ResponsePiece) -> BoxFuture<'_, Result<(), Status>>;

    /// What precedes and what follows each message in JSON.
    fn json_envelope(&self) -> [&'static str; 2] {
        ["", ""]
    }
}

/// An encoded message, or a part of one.
pub(crate) struct ResponsePiece {
    pub(crate) bytes: Bytes,
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
}

pub(crate) struct Requests {
    body: BoxStream<'static, Result<Bytes, Status>>,
    buffer: MessageBuffer,
    /// Covers the buffer, and the last message until the next is asked for.
    memory: Reservation,
    deadline: Option<Instant>,
}

pub(crate) struct Responses<'a> {
    pub(crate) sink: &'a dyn ResponseSink,
    pub(crate) encoding: Encoding,
    pub(crate) account: &'a MemoryAccount,
}

impl Requests {
    pub(crate) fn new(
        body: BoxStream<'static, Result<Bytes, Status>>,
        encoding: Encoding,
        bytes_max: usize,
        account: &MemoryAccount,
    ) -> Self {
        Self {
            body,
            buffer: MessageBuffer::new(encoding, bytes_max),
            memory: account.empty(),
            deadline: None,
        }
    }

    /// `None` once the client has closed its side. Cancel-safe.
    pub(crate) async fn next<M: Message>(&mut self) -> Result<Option<M>, Status> {
        self.next_encoded().await?.map(|message| self.buffer.encoding.decode(message)).transpose()
    }

    /// The request of a method that takes one. The gateway allows an empty body.
    pub(crate) async fn only_encoded(&mut self) -> Result<Bytes, Status> {
        let empty = (self.buffer.encoding == Encoding::Json).then_some(Bytes::from_static(b"{}"));
        self.next_encoded()
            .await?
            .or(empty)
            .ok_or(Status::fixed(GrpcCode::Internal, "grpc: the call has no request"))
    }

    async fn next_encoded(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let bytes =
                if self.buffer.len() > UNCOUNTED_BYTES_MAX { REQUEST_COPIES * self.buffer.len() } else { 0 };
            self.memory.shrink_to(bytes);
            if bytes > self.memory.units() {
                self.memory.grow(bytes - self.memory.units()).await.map_err(proto::Error::from)?;
            }
            if let Some(message) = self.buffer.take()? {
                self.deadline = None;
                return Ok(Some(message));
            }
            let piece = if self.buffer.len() == 0 {
                let Some(piece) = self.body.next().await else { return Ok(None) };
                piece
            } else {
                let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + MESSAGE_TIMEOUT);
                let piece = timeout_at(deadline, self.body.next()).await.map_err(|_| Status::TIMEOUT)?;
                piece.ok_or(Status::fixed(GrpcCode::InvalidArgument, "unexpected EOF"))?
            };
            self.buffer.push(&piece?);
        }
    }
}

impl Responses<'_> {
    /// Runs `reading`, and reserves memory for what it reads and for a response with that.
    pub(crate) fn count_reads<F: Future>(
        &self,
        reading: F,
    ) -> impl Future<Output = (F::Output, Reservation)> {
        count_scans_times(self.encoding.copies(), self.account, reading)
    }

    /// Sends a small message.
    pub(crate) async fn send(&self, message: impl Message) -> Result<(), Status> {
        self.send_reserved(message, self.account.empty()).await
    }

    /// Sends a message for which `memory` was reserved while it was read.
    pub(crate) async fn send_reserved(
        &self,
        message: impl Message,
        mut memory: Reservation,
    ) -> Result<(), Status> {
        let encoded = match self.encoding {
            Encoding::Protobuf => grpc_frame(&message)?,
            Encoding::Json => {
                let [before, after] = self.sink.json_envelope();
                let mut encoded = Vec::from(before);
                self.encoding.append(&message, &mut encoded);
                encoded.extend_from_slice(after.as_bytes());
                encoded
            }
        };
        drop(message);
        memory.shrink_to(encoded.len());
        let bytes =
            if memory.units() == 0 { encoded.into() } else { Bytes::from_owner(memory.attach_to(encoded)) };
        self.sink.send(ResponsePiece { bytes, is_first: true, is_last: true }).await
    }
}

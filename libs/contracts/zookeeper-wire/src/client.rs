//! One connection of a client. It neither pings nor reconnects by itself.

use crate::jute::{Jute, MalformedMessage, take_frame};
use crate::request::Request;
use crate::response::{EVENT_XID, ErrorCode, HEARTBEAT_ZXID, PING_XID, Response, WatchEvent};
use crate::session::{ConnectRequest, ConnectResponse};
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The longest reply, which bounds the children of one znode.
const REPLY_BYTES_MAX: usize = 256 << 20;

const READ_BYTES: usize = 16 << 10;

/// A connection with its session.
#[derive(Debug)]
pub struct ZooKeeperClient<S> {
    frames: FrameStream<S>,
    /// The xid and opcode of each request that awaits its reply.
    inflight: VecDeque<(i32, i32)>,
    last_xid: i32,
    /// The zxids of ping replies that came ahead of their turn.
    early_pings: VecDeque<i64>,
    /// What the server granted.
    pub session: ConnectResponse,
    /// The events that have arrived, for the caller to take.
    pub events: Vec<WatchEvent>,
    /// The zxid of the last event; -1 if it had none.
    pub last_event_zxid: i64,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The last write that the server had applied.
    pub zxid: i64,
    /// What it answered.
    pub result: Result<Response, ErrorCode>,
}

#[derive(Debug)]
struct FrameStream<S> {
    stream: S,
    input: BytesMut,
    output: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ZooKeeperClient<S> {
    /// Opens or resumes a session. See [`session`](Self::session) for whether it has expired.
    ///
    /// # Errors
    /// If the connection fails, or the response is malformed.
    pub async fn connect(stream: S, request: &ConnectRequest) -> io::Result<Self> {
        let mut frames = FrameStream { stream, input: BytesMut::new(), output: BytesMut::new() };
        request.encode(&mut frames.output);
        let session = ConnectResponse::decode(frames.next().await?)?;
        Ok(Self {
            frames,
            inflight: VecDeque::new(),
            last_xid: 0,
            early_pings: VecDeque::new(),
            session,
            events: Vec::new(),
            last_event_zxid: -1,
        })
    }

    /// Queues a request, which the next [`receive`](Self::receive) sends.
    pub fn send(&mut self, request: &Request) {
        self.last_xid = self.last_xid % i32::MAX + 1;
        let xid = if matches!(request, Request::Ping {}) { PING_XID } else { self.last_xid };
        request.encode(xid, &mut self.frames.output);
        self.inflight.push_back((xid, request.opcode()));
    }

    /// The reply to the oldest request that has none. Cancel-safe.
    ///
    /// # Errors
    /// If the connection fails, or a reply is malformed or out of order.
    pub async fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = self.receive_any().await? {
                return Ok(reply);
            }
        }
    }

    /// Receives the next reply or, with `None`, one of the [`events`](Self::events). Cancel-safe.
    ///
    /// # Errors
    /// As [`receive`](Self::receive).
    pub async fn receive_any(&mut self) -> io::Result<Option<Reply>> {
        let (xid, zxid, code, mut body) = loop {
            if self.inflight.front().is_some_and(|(xid, _)| *xid == PING_XID)
                && let Some(zxid) = self.early_pings.pop_front()
            {
                break (PING_XID, zxid, 0, Bytes::new());
            }
            let mut frame = self.frames.next().await?;
            let (xid, (zxid, code)) = <(i32, (i64, i32))>::read(&mut frame)?;
            match (xid, zxid, code) {
                (PING_XID, HEARTBEAT_ZXID, _) => {}
                (PING_XID, _, 0) if self.awaits_ping_reply() => self.early_pings.push_back(zxid),
                _ => break (xid, zxid, code, frame),
            }
        };
        let frame = &mut body;
        if xid == EVENT_XID {
            self.events.push(WatchEvent::read_body(frame)?);
            self.last_event_zxid = zxid;
            return Ok(None);
        }
        let (_, opcode) =
            self.inflight.pop_front().filter(|(expected, _)| *expected == xid).ok_or(MalformedMessage)?;
        let result = if code == 0 { Ok(Response::read_body(opcode, frame)?) } else { Err(ErrorCode(code)) };
        Ok(Some(Reply { zxid, result }))
    }

    /// Sends a request while no other is in flight, and waits for its reply.
    ///
    /// # Errors
    /// As [`receive`](Self::receive).
    pub async fn call(&mut self, request: &Request) -> io::Result<Reply> {
        self.send(request);
        self.receive().await
    }

    fn awaits_ping_reply(&self) -> bool {
        self.inflight.iter().filter(|(xid, _)| *xid == PING_XID).nth(self.early_pings.len()).is_some()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> FrameStream<S> {
    /// Sends what is queued before it waits.
    async fn next(&mut self) -> io::Result<Bytes> {
        loop {
            if let Some(frame) = take_frame(&mut self.input, REPLY_BYTES_MAX)? {
                return Ok(frame);
            }
            self.stream.write_all_buf(&mut self.output).await?;
            self.stream.flush().await?;
            self.input.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection"));
            }
        }
    }
}

impl From<MalformedMessage> for io::Error {
    fn from(error: MalformedMessage) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

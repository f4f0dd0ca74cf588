//! One client's connection: the handshake, and then its requests in order.
//!
//! Any failure of the cluster closes it. That is ZooKeeper's one way to say that a write may or may not have taken effect, and makes
//! the client try another node. There it resumes its session, which fences whatever is still under way here.

mod read_kinds;
mod reads;
mod writes;

use crate::credentials::authenticate;
use crate::endpoint::ZooKeeperEndpoint;
use crate::four_letter_words;
use crate::operations::is_write;
use crate::session::Session;
use crate::socket::FramedSocket;
use crate::watches::{EventRecipient, WatchSet};
use access::MemoryAccount;
use futures_util::FutureExt;
use read_kinds::is_read;
use service_host::{Connection, ConnectionAuth, Failure};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use trees::znodes::{BATCH_REQUESTS_MAX, Credentials};
use zookeeper_wire::{ConnectRequest, ErrorCode, Request, Response};

/// The time for the handshake's request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The most requests that are decoded ahead.
const QUEUED_MAX: usize = 1 << 10;

struct ClientConnection<'a> {
    endpoint: &'a ZooKeeperEndpoint,
    socket: FramedSocket<'a>,
    auth: ConnectionAuth,
    credentials: Credentials,
    session: Session,
    watches: WatchSet<'a>,
    response_memory: MemoryAccount,
    /// The most writes in the next command.
    write_batch_max: usize,
    peer: SocketAddr,
    /// The opcodes and errors of the requests that the current step has answered, which are the first of the queue.
    answered: Vec<(i32, Option<ErrorCode>)>,
}

struct QueuedRequest {
    xid: i32,
    /// `None` if it is malformed.
    request: Option<Request>,
    frame_bytes: usize,
}

pub(crate) async fn serve(
    endpoint: Arc<ZooKeeperEndpoint>,
    mut connection: Connection,
) -> Result<(), Failure> {
    let mut first = Vec::new();
    timeout(HANDSHAKE_TIMEOUT, (&mut connection).take(4).read_to_end(&mut first)).await??;
    if first.len() == 4 && first.iter().all(u8::is_ascii_lowercase) {
        return Box::pin(four_letter_words::answer(&endpoint, connection, first)).await;
    }
    connection.put_back(&first);
    let (peer, auth) = (connection.peer(), connection.pass());
    let response_memory = endpoint.response_memory.with_holder(connection.holder());
    let (id, statistics) = endpoint.statistics.add_connection(peer);
    scopeguard::defer! { endpoint.statistics.remove_connection(id); }
    let mut socket = FramedSocket::new(connection, &endpoint.request_memory, &statistics);
    let Some(session) = Box::pin(shake_hands(&endpoint, &mut socket, auth.is_good())).await? else {
        return Ok(());
    };
    let mut client = ClientConnection {
        endpoint: &endpoint,
        socket,
        auth,
        credentials: Credentials::default(),
        watches: WatchSet::new(&endpoint),
        session,
        response_memory,
        write_batch_max: BATCH_REQUESTS_MAX,
        peer,
        answered: Vec::new(),
    };
    client.run().await
}

/// `None` if the client has left, or was told that its session has expired.
async fn shake_hands(
    endpoint: &ZooKeeperEndpoint,
    socket: &mut FramedSocket<'_>,
    is_admitted: bool,
) -> Result<Option<Session>, Failure> {
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let request = loop {
        match socket.take_frame(false)? {
            Some(frame) => break ConnectRequest::decode(frame)?,
            None if timeout_at(deadline, socket.fill()).await?? => {}
            None => return Ok(None),
        }
    };
    let mut session = Session::negotiate(endpoint, &request).await?;
    // A client that has given up on this node may hold its session elsewhere by now.
    if request.session != 0 && socket.fill().now_or_never().transpose()? == Some(false) {
        return Ok(None);
    }
    match &mut session {
        Some(session) if is_admitted => session.keep_alive(&endpoint.tree, socket).await?,
        Some(session) => session.renew_if_claimed(endpoint, socket).await?,
        None => {}
    }
    socket.send(|output| Session::response(session.as_ref(), &request).encode(output)).await?;
    socket.flush().await?;
    Ok(session)
}

/// How many of `requests` the rate limits admit now. It waits for the first only, so a long pipeline keeps getting replies.
async fn pass_rate_limit(
    auth: &ConnectionAuth,
    requests: &[QueuedRequest],
    waits: bool,
) -> Result<usize, Failure> {
    for (index, queued) in requests.iter().enumerate() {
        match queued.request {
            Some(Request::Ping {}) => {}
            _ if waits && index == 0 => auth.wait_for_rate_limit().await?,
            _ if matches!(auth.wait_for_rate_limit().now_or_never(), Some(Ok(()))) => {}
            _ => return Ok(index),
        }
    }
    Ok(requests.len())
}

impl ClientConnection<'_> {
    /// Answers the next request of the queue, after the events up to `revision`.
    async fn reply(
        &mut self,
        queued: &QueuedRequest,
        revision: u64,
        result: Result<Response, ErrorCode>,
    ) -> Result<(), Failure> {
        self.deliver_events(Some(revision)).await?;
        self.send_reply(queued, revision, result).await
    }

    /// Sends the events up to a revision, or all that are known.
    async fn deliver_events(&mut self, through: Option<u64>) -> Result<(), Failure> {
        let mut recipient = EventRecipient {
            socket: &mut self.socket,
            session: &mut self.session,
            credentials: &self.credentials,
        };
        let delivered = self.watches.deliver(through, &mut recipient).await?;
        self.session.floor = self.session.floor.max(delivered);
        Ok(())
    }

    async fn run(&mut self) -> Result<(), Failure> {
        // The first `permitted` requests of the queue have passed the rate limits.
        let (mut queue, mut permitted, mut heard) = (VecDeque::new(), 0, Instant::now());
        let mut silence = pin!(sleep_until(heard + self.session.timeout()));
        loop {
            self.decode_requests(&mut queue)?;
            self.socket.statistics.set_levels(queue.len(), self.watches.len());
            if queue.is_empty() {
                tokio::select! {
                    biased;
                    is_open = self.socket.fill() => if !is_open? { return Ok(()) },
                    // Events would let the client believe in a session that nothing renews.
                    () = &mut silence => match heard + self.session.timeout() {
                        deadline if deadline > Instant::now() => silence.as_mut().reset(deadline),
                        _ => return Err("the client was silent for its session's timeout".into()),
                    },
                    () = self.watches.wait() => self.deliver_events(None).await?,
                }
            } else {
                heard = Instant::now();
                let requests = queue.make_contiguous();
                permitted += pass_rate_limit(&self.auth, &requests[permitted..], permitted == 0).await?;
                let is_open = self.answer_next(&requests[..permitted]).await?;
                permitted -= self.answered.len();
                self.endpoint.statistics.record(&self.answered, heard.elapsed());
                queue.drain(..self.answered.len());
                self.answered.clear();
                if !is_open {
                    return Ok(self.socket.flush().await?);
                }
            }
            self.socket.flush().await?;
        }
    }

    /// A bad frame closes the connection only after those before it are answered, one of which may be the client's token.
    fn decode_requests(&mut self, queue: &mut VecDeque<QueuedRequest>) -> Result<(), Failure> {
        let is_admitted = self.auth.is_good();
        while queue.len() < QUEUED_MAX {
            let frame = match self.socket.take_frame(is_admitted) {
                Ok(Some(frame)) => frame,
                Err(_) if queue.is_empty() => {
                    return Err("a frame has no header, or is longer than message_bytes_max".into());
                }
                Ok(None) | Err(_) => break,
            };
            let (frame_bytes, (xid, request)) = (frame.len(), Request::decode(frame)?);
            queue.push_back(QueuedRequest { xid, request: request.ok(), frame_bytes });
        }
        Ok(())
    }

    /// Answers some of the first requests; false if the connection ends with them.
    async fn answer_next(&mut self, queue: &[QueuedRequest]) -> Result<bool, Failure> {
        let (first, is_admitted) = (&queue[0], self.auth.is_good());
        if is_admitted {
            self.session.keep_alive(&self.endpoint.tree, &mut self.socket).await?;
        }
        let result = match &first.request {
            Some(Request::Auth { scheme, credential, .. }) => {
                return self.authenticate(first, scheme, credential.as_deref().unwrap_or_default()).await;
            }
            Some(Request::CloseSession {}) => {
                Box::pin(self.session.close(&self.endpoint.tree)).await?;
                return self.send_reply(first, self.session.floor, Ok(Response::Empty)).await.map(|()| false);
            }
            Some(Request::Ping {}) if !self.session.is_only_claimed() => Ok(Response::Empty),
            _ if !is_admitted => Err(ErrorCode::AUTH_REQUIRED),
            Some(request) if is_write(request) => return self.answer_writes(queue).await.map(|()| true),
            Some(request) if is_read(request) => return self.answer_reads(queue).await.map(|()| true),
            Some(Request::WhoAmI {}) => Ok(self.identities()),
            Some(Request::Reconfig { .. }) => Err(ErrorCode::RECONFIG_DISABLED),
            Some(Request::Multi { .. } | Request::MultiRead { .. }) | None => {
                Err(ErrorCode::MARSHALLING_ERROR)
            }
            Some(_) => Err(ErrorCode::UNIMPLEMENTED),
        };
        let is_open = !matches!(result, Err(ErrorCode::AUTH_REQUIRED | ErrorCode::UNIMPLEMENTED));
        self.reply(first, self.session.floor, result).await.map(|()| is_open)
    }

    async fn authenticate(
        &mut self,
        queued: &QueuedRequest,
        scheme: &str,
        credential: &[u8],
    ) -> Result<bool, Failure> {
        let super_digest = self.endpoint.super_digest.as_deref();
        let is_accepted =
            authenticate((&self.auth, &mut self.credentials), scheme, credential, super_digest)?;
        if self.auth.is_good() {
            self.session.keep_alive(&self.endpoint.tree, &mut self.socket).await?;
        }
        let result = if is_accepted { Ok(Response::Empty) } else { Err(ErrorCode::AUTH_FAILED) };
        self.send_reply(queued, 0, result).await.map(|()| is_accepted)
    }

    fn identities(&self) -> Response {
        let users = self.credentials.digests.iter().filter_map(|id| id.split(':').next());
        let address = ("ip".to_owned(), self.peer.ip().to_string());
        Response::Identities(
            [address].into_iter().chain(users.map(|user| ("digest".into(), user.into()))).collect(),
        )
    }

    /// The same without events.
    async fn send_reply(
        &mut self,
        queued: &QueuedRequest,
        revision: u64,
        result: Result<Response, ErrorCode>,
    ) -> Result<(), Failure> {
        self.answered
            .push((queued.request.as_ref().map_or(0, Request::opcode), result.as_ref().err().copied()));
        // The response is dropped once it is encoded, since the client may be slow to take it.
        let xid = queued.xid;
        Ok(self
            .socket
            .send(move |output| Response::encode(xid, revision.cast_signed(), &result, output))
            .await?)
    }
}

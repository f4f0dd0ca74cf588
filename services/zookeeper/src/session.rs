//! A connection's hold on its session.
//!
//! A session must outlast its client's last request by its timeout, but a write to the log for each request would be too dear. So the
//! lease lasts longer by the *slack*, and no request is answered unless a renewal was sent within the slack before it.

use crate::endpoint::ZooKeeperEndpoint;
use crate::refusals::{FUTURE_ZXID, NO_TOKEN, refuse};
use crate::socket::FramedSocket;
use crate::znode_reader::ReadFloor;
use bytes::Bytes;
use client::tree::{Tree, TreeCommand, TreeError};
use service_host::Failure;
use sha1::{Digest, Sha1};
use std::net::SocketAddr;
use std::time::Duration;
use subtle::ConstantTimeEq;
use tokio::time::Instant;
use trees::znodes::{SessionAttributes, SessionTicket, ZnodeCommand, session_key};
use zookeeper_wire::{ConnectRequest, ConnectResponse};

/// ZooKeeper's default tick, to which it rounds expiries up.
const SLACK_MAX: Duration = Duration::from_secs(2);

const PASSWORD_BYTES: usize = 16;

pub(crate) struct Session {
    pub(crate) id: i64,
    /// The tree's, at the time of the handshake.
    pub(crate) incarnation: u64,
    /// The newest revision that the client may have seen. No read is older.
    pub(crate) floor: u64,
    timeout_ms: u32,
    password: Bytes,
    ownership: SessionOwnership,
}

/// A connection neither stores nor takes a session until its client has shown a token.
#[derive(Clone, Copy)]
enum SessionOwnership {
    /// The session is not stored yet.
    New,
    /// The client has shown its password, while the session had this epoch.
    Claimed { epoch: u64 },
    /// `renewed` is when the last renewal was sent.
    Held { epoch: u64, renewed: Instant },
    /// The connection has ended it, and may still send its last events.
    Closed,
}

impl Session {
    /// `None` if the session has expired, or the password is wrong.
    pub(crate) async fn negotiate(
        endpoint: &ZooKeeperEndpoint,
        request: &ConnectRequest,
        peer: SocketAddr,
    ) -> Result<Option<Self>, Failure> {
        let state = endpoint.open_tree().await?;
        let mut session = Self {
            id: request.session,
            incarnation: state.incarnation,
            floor: state.revision,
            timeout_ms: endpoint.negotiate_timeout_ms(request.timeout_ms),
            password: Bytes::copy_from_slice(&request.password),
            ownership: SessionOwnership::New,
        };
        if request.session != 0 {
            return Ok(session.claim(&endpoint.tree).await?.then_some(session));
        }
        if request.last_zxid > state.revision.cast_signed() {
            let (seen, revision) = (request.last_zxid, state.revision);
            let detail = format!("{peer} has seen {seen:#x}, the tree is at {revision:#x}");
            endpoint.host.refusals().record(FUTURE_ZXID, &detail);
            return Err(detail.into());
        }
        // ZooKeeper's clients take a negative owner for that of a container or a TTL node.
        session.id = rand::random_range(1..i64::MAX);
        session.password = rand::random::<[u8; PASSWORD_BYTES]>().to_vec().into();
        Ok(Some(session))
    }

    /// The answer to `request`, given what [`negotiate`](Self::negotiate) returned.
    pub(crate) fn response(session: Option<&Self>, request: &ConnectRequest) -> ConnectResponse {
        ConnectResponse {
            timeout_ms: session.map_or(0, |it| it.timeout_ms.cast_signed()),
            session: session.map_or(0, |it| it.id),
            password: session.map_or(Bytes::from_static(&[0; PASSWORD_BYTES]), |it| it.password.clone()),
            is_read_only: request.allows_read_only.map(|_| false),
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.into())
    }

    pub(crate) fn read_floor(&self) -> ReadFloor {
        ReadFloor { incarnation: self.incarnation, revision: self.floor }
    }

    pub(crate) fn is_held(&self) -> bool {
        matches!(self.ownership, SessionOwnership::Held { .. })
    }

    /// Whether the session runs out without this connection renewing it.
    pub(crate) fn is_only_claimed(&self) -> bool {
        matches!(self.ownership, SessionOwnership::Claimed { .. })
    }

    pub(crate) async fn has_ephemerals(&self, tree: &Tree) -> Result<bool, TreeError> {
        // The lease also has the session's own key.
        Ok(tree.lease_keys_from(self.id, &[], 2).await?.len() > 1)
    }

    /// It matches nothing until the session is held.
    pub(crate) fn ticket(&self) -> SessionTicket {
        SessionTicket {
            session: self.id,
            epoch: if let SessionOwnership::Held { epoch, .. } = self.ownership { epoch } else { 0 },
        }
    }

    /// Stores or resumes the session, or renews it if that is due. A renewal also bounds how stale the connection's reads are.
    pub(crate) async fn keep_alive(
        &mut self,
        tree: &Tree,
        socket: &mut FramedSocket<'_>,
    ) -> Result<(), TreeError> {
        let (sent, ttl) = (Instant::now(), self.timeout() + self.slack());
        let command = match self.ownership {
            SessionOwnership::Held { .. } if !self.is_renewal_due() => return Ok(()),
            SessionOwnership::Closed => return Ok(()),
            SessionOwnership::Held { .. } => ZnodeCommand::RenewSession(self.ticket()),
            SessionOwnership::Claimed { epoch } => {
                ZnodeCommand::ResumeSession(SessionTicket { session: self.id, epoch })
            }
            SessionOwnership::New => ZnodeCommand::OpenSession {
                session: self.id,
                password_hash: Sha1::digest(&self.password).into(),
                timeout_ms: self.timeout_ms,
                ttl_ms: ttl.as_millis() as u64,
            },
        };
        let revision = Box::pin(tree.execute(&TreeCommand::Znodes(command))).await?.revision;
        self.record_renewal(sent, revision, socket);
        Ok(())
    }

    /// Whether the next reply must wait for a renewal.
    pub(crate) fn is_renewal_due(&self) -> bool {
        !matches!(self.ownership, SessionOwnership::Held { renewed, .. } if renewed.elapsed() < self.slack())
    }

    /// After a command that restarted the session's TTL, and left the tree at `revision`.
    pub(crate) fn record_renewal(&mut self, sent: Instant, revision: u64, socket: &mut FramedSocket<'_>) {
        self.floor = revision;
        let epoch =
            if let SessionOwnership::Held { epoch, .. } = self.ownership { epoch } else { self.floor };
        socket.statistics.set_session(self.id, epoch, self.timeout_ms);
        (self.ownership, socket.send_deadline) =
            (SessionOwnership::Held { epoch, renewed: sent }, Some(sent + self.timeout() + self.slack()));
    }

    /// For a handshake that precedes the client's token. Its reply makes the client trust its locks for most of a timeout, even if
    /// this node then stalls.
    pub(crate) async fn renew_if_claimed(
        &self,
        endpoint: &ZooKeeperEndpoint,
        socket: &mut FramedSocket<'_>,
    ) -> Result<(), Failure> {
        let SessionOwnership::Claimed { epoch } = self.ownership else { return Ok(()) };
        let ticket = SessionTicket { session: self.id, epoch };
        if endpoint.renewal_budgets.lock().is_spent(ticket) {
            return Err(refuse(&endpoint.host, NO_TOKEN, socket.statistics.peer));
        }
        socket.send_deadline = Some(Instant::now() + self.timeout());
        endpoint.tree.execute(&TreeCommand::Znodes(ZnodeCommand::RenewSession(ticket))).await?;
        endpoint.renewal_budgets.lock().record_renewal(ticket, self.timeout(), Instant::now());
        Ok(())
    }

    pub(crate) async fn close(&mut self, tree: &Tree) -> Result<(), TreeError> {
        if self.is_held() {
            self.floor =
                tree.execute(&TreeCommand::Znodes(ZnodeCommand::CloseSession(self.ticket()))).await?.revision;
            self.ownership = SessionOwnership::Closed;
        }
        Ok(())
    }

    /// Whether the session goes on, and has this password.
    async fn claim(&mut self, tree: &Tree) -> Result<bool, TreeError> {
        let Some(entry) = tree.get(session_key(self.id)).await? else { return Ok(false) };
        let stored = proto::decode::<SessionAttributes>(&entry.attributes).ok();
        let is_claimed = |it: &SessionAttributes| {
            it.incarnation == self.incarnation
                && it.password_hash.ct_eq(&Sha1::digest(&self.password)[..]).into()
        };
        let Some(stored) = stored.filter(is_claimed) else { return Ok(false) };
        (self.timeout_ms, self.ownership) =
            (stored.timeout_ms, SessionOwnership::Claimed { epoch: entry.counters.modified });
        Ok(true)
    }

    /// An idle client pings after a third of its timeout, so each ping renews.
    fn slack(&self) -> Duration {
        SLACK_MAX.min(self.timeout() / 4)
    }
}

//! Ends the sessions of revoked clients, which could otherwise renew them by handshakes at one node after another.
//!
//! Only the node that admitted a client knows its login. It checks that again one timeout after the connection's end: until then
//! the client may trust its locks, or come back with a new token. The ticket fences the close, so a session that any valid login
//! has resumed goes on. If this node dies first, the renewal budgets end the session.

use crate::login_proof::LoginProof;
use client::tree::{Tree, TreeCommand, TreeError};
use futures_util::future::join_all;
use parking_lot::Mutex;
use service_host::ConnectionAuth;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use trees::znodes::{SessionTicket, ZnodeCommand};

/// Beyond this, only sessions that are revoked already are added. The connection limit bounds those.
const DETACHED_MAX: usize = 4_096;
const CONCURRENT_CLOSES_MAX: usize = 256;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A session whose connection has ended.
pub(crate) struct DetachedSession {
    pub(crate) ticket: SessionTicket,
    pub(crate) proof: LoginProof,
    pub(crate) auth: ConnectionAuth,
    pub(crate) check_at: Instant,
}

#[derive(Default)]
pub(crate) struct RevokedSessionCloser {
    detached: Mutex<Vec<DetachedSession>>,
    added: Notify,
}

impl DetachedSession {
    fn is_revoked(&self) -> bool {
        matches!(self.proof.admit(&self.auth), Ok(false))
    }
}

impl RevokedSessionCloser {
    pub(crate) fn add(&self, session: DetachedSession) {
        let has_room = self.detached.lock().len() < DETACHED_MAX;
        if has_room || session.is_revoked() {
            self.detached.lock().push(session);
            self.added.notify_one();
        }
    }

    pub(crate) async fn run(&self, tree: &Tree) {
        loop {
            if self.detached.lock().is_empty() {
                self.added.notified().await;
            }
            sleep(CHECK_INTERVAL).await;
            let mut due = self.take_due();
            while !due.is_empty() {
                let mut closes = Vec::new();
                for session in due.split_off(due.len().saturating_sub(CONCURRENT_CLOSES_MAX)) {
                    closes.push(self.close_if_revoked(tree, session));
                }
                join_all(closes).await;
            }
        }
    }

    fn take_due(&self) -> Vec<DetachedSession> {
        let now = Instant::now();
        self.detached.lock().extract_if(.., |it| it.check_at <= now).collect()
    }

    async fn close_if_revoked(&self, tree: &Tree, session: DetachedSession) {
        if !session.is_revoked() {
            return;
        }
        match Box::pin(tree.execute(&TreeCommand::Znodes(ZnodeCommand::CloseSession(session.ticket)))).await {
            Ok(_) => tracing::info!(
                "closed the ZooKeeper session {:#x}: its login was revoked",
                session.ticket.session
            ),
            // It has ended, or was resumed.
            Err(TreeError::Refused(_)) => {}
            Err(TreeError::Call(_)) => self.add(session),
        }
    }
}

//! What is to be done with a request, and what may come in between.

use crate::http1_head::ConnectionMode;
use crate::table::Route;
use service_http1::{Body, Framing};
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// Whether another request may follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Another,
    None,
}

/// A request that is to be handed on.
pub(crate) struct Plan {
    pub(crate) route: Arc<Route>,
    /// Who asks, also through a proxy.
    pub(crate) address: IpAddr,
    /// Callers with the same come to the same program, where the pool wants that.
    pub(crate) key: u64,
    /// What of the body is still to come.
    pub(crate) body: Body,
    pub(crate) framing: Framing,
    pub(crate) to_head: bool,
    /// Whether doing it twice is the same as once.
    pub(crate) is_safe: bool,
    pub(crate) is_modern: bool,
    pub(crate) keeps_alive: bool,
    pub(crate) mode: ConnectionMode,
    pub(crate) expects_leave: bool,
    /// The request's first line, where it is logged.
    pub(crate) line: Option<String>,
}

/// Why a program's answer did not come.
pub(crate) enum Trouble {
    /// The caller is gone, or has been told half of an answer.
    Caller(io::Error),
    /// The program failed, and whether the request may be sent to another.
    Program { why: io::Error, is_harmless: bool },
}

/// One timer for all that is waited for.
pub(crate) struct Patience(Pin<Box<Sleep>>);

impl Patience {
    pub(crate) fn new() -> Self {
        Self(Box::pin(sleep(Duration::ZERO)))
    }

    pub(crate) async fn within<T>(
        &mut self,
        limit: Duration,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        self.0.as_mut().reset(Instant::now() + limit);
        tokio::select! {
            biased;
            done = work => done,
            () = &mut self.0 => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

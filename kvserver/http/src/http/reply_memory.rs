//! Counts the replies to reads of keys in the node's budget, although their size is known only afterwards.
//!
//! - A request that gathers values from several groups holds some while it waits for others, so it reserves first: its worst case
//!   on a new connection, and later as much as the connection's recent replies suggest. If it stalls, see `stalled_replies`.
//! - A reply that is built takes its exact size at once. Without room it is dropped; a read then waits for that size and runs again.

use crate::http::context::RequestContext;
use crate::http::response::Response;
use crate::http::stalled_replies::STALL_TIMEOUT;
use access::{MemoryAccount, Reservation};
use bytes::Bytes;
use http_body_util::Full;
use http_routes::{Problem, UNCOUNTED_BYTES_MAX};
use hyper::body::Body;
use proto::{Error, FailureOutcome};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A page exists as the groups' shares, merged, and encoded.
const PAGE_COPIES: usize = 3;

/// What a request may return.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplyBound {
    pub(crate) values: usize,
    pub(crate) page_bytes: usize,
    pub(crate) has_writes: bool,
}

impl ReplyBound {
    pub(crate) fn page(page_bytes: u32) -> Self {
        Self { page_bytes: page_bytes as usize, ..Self::default() }
    }

    /// The outcome of the request if its reply is dropped.
    fn outcome(self) -> FailureOutcome {
        if self.has_writes { FailureOutcome::Unknown } else { FailureOutcome::None }
    }
}

impl RequestContext<'_> {
    /// The response of `build`, counted until its last byte is written or its connection is gone. `bound` is not called while the
    /// connection's replies are small.
    ///
    /// # Errors
    /// `overloaded` if there is no room by the request's `timeout`, with an unknown outcome if the request has written by then.
    pub(crate) async fn counted_response<F: Future<Output = Result<Response, Problem>>>(
        &self,
        bound: impl Fn() -> ReplyBound,
        build: impl Fn() -> F,
    ) -> Result<Response, Problem> {
        let (answers, recent) = (&self.server.answers, &self.connection.activity.recent_reply_bytes);
        let recent_bytes = recent.load(Ordering::Relaxed);
        let mut needed = match recent_bytes {
            0 => self.gathered_bytes_max(bound()),
            1..=UNCOUNTED_BYTES_MAX => 0,
            _ => self.gathered_bytes_max(bound()).min(PAGE_COPIES * recent_bytes),
        };
        let (mut memory, mut stall_timeout, mut queued_at) =
            (&self.server.gathered_answers, STALL_TIMEOUT, None);
        loop {
            let (response, reserved) = if needed > UNCOUNTED_BYTES_MAX {
                let (holder, bound) = (self.holder(), bound());
                let (outcome, bytes_max) = (bound.outcome(), self.gathered_bytes_max(bound));
                let since = *queued_at.get_or_insert_with(Instant::now);
                // Boxed, so that the futures of small reads stay small.
                let mut estimate =
                    Box::pin(self.reserve_in_time(memory.account(holder, outcome), needed, since)).await?;
                let (stalled, work) = (&self.server.stalled_answers, Box::pin(build()));
                match stalled.run(holder, outcome, &mut estimate, bytes_max, stall_timeout, work).await {
                    Ok(response) => (response?, Some(estimate)),
                    Err(error) => {
                        stall_timeout *= 4;
                        if bound.has_writes
                            || stall_timeout > Duration::from_millis(self.server.config.timeout_ms_default)
                        {
                            stalled.record_refusal();
                            return Err(error.into());
                        }
                        continue;
                    }
                }
            } else {
                (build().await?, None)
            };
            needed = response.body().size_hint().lower() as usize;
            recent.store((recent_bytes / 2).max(needed).max(1), Ordering::Relaxed);
            if needed <= UNCOUNTED_BYTES_MAX {
                return Ok(response);
            }
            let fitted = match bound().outcome() {
                FailureOutcome::None => answers.reserve_if_free(self.holder(), reserved, needed),
                outcome => Some(answers.try_reserve(self.holder(), reserved, needed, outcome)?),
            };
            if let Some(fitted) = fitted {
                let attach = |body: Full<Bytes>| fitted.attach_to(body.into_inner().unwrap_or_default());
                return Ok(response.map(|body| Full::new(Bytes::from_owner(attach(body)))));
            }
            // With some slack, or a value that keeps growing would never fit.
            needed = (needed + needed / 8).min(self.server.config.answer_bytes_max.max(needed));
            memory = answers;
        }
    }

    /// Waits until the request's own `timeout`, or without one as long as the queue moves.
    async fn reserve_in_time(
        &self,
        account: MemoryAccount,
        bytes: usize,
        since: Instant,
    ) -> Result<Reservation, Error> {
        // The handler reports a malformed query.
        let timeout_ms = self
            .parse_query()
            .and_then(|query| query.number("timeout", 1, self.server.config.timeout_ms_max));
        let Ok(Some(timeout_ms)) = timeout_ms else { return Ok(account.reserve(bytes).await?) };
        let reserved = timeout_at(since + Duration::from_millis(timeout_ms), account.reserve(bytes)).await;
        Ok(reserved.unwrap_or_else(|_| account.try_reserve(bytes))?)
    }

    /// Runs `scan`, whose page the handler uses itself, with room for a page of `page_bytes`.
    pub(crate) async fn counted_scan<T>(
        &self,
        page_bytes: u32,
        scan: impl Future<Output = T>,
    ) -> Result<(T, Reservation), Error> {
        let (holder, outcome, bytes) =
            (self.holder(), FailureOutcome::None, self.gathered_bytes_max(ReplyBound::page(page_bytes)));
        let mut memory = self
            .reserve_in_time(self.server.gathered_answers.account(holder, outcome), bytes, Instant::now())
            .await?;
        let page =
            self.server.stalled_answers.run(holder, outcome, &mut memory, bytes, STALL_TIMEOUT, scan).await;
        Ok((page.inspect_err(|_| self.server.stalled_answers.record_refusal())?, memory))
    }

    /// The most that a request holds before its reply is complete. A lone value completes it.
    fn gathered_bytes_max(&self, ReplyBound { values, page_bytes, .. }: ReplyBound) -> usize {
        let value_bytes =
            if values > 1 { values.saturating_mul(self.server.limits.value_bytes_max) } else { 0 };
        value_bytes
            .saturating_add(page_bytes.saturating_mul(PAGE_COPIES))
            .min(self.server.config.answer_bytes_max)
    }
}

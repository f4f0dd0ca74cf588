//! One message to whichever node answers: what has no session and no shard of its own.
//!
//! A message that may have been carried out is sent again only where its sender says that this does no harm.

use crate::Error;
use crate::call::{Core, Terms};
use crate::directory::{Aim, Tried};
use crate::fault::Fault;
use crate::health::Wait;
use crate::lane::{ANSWER_GRACE, Lane};
use crate::transport::Response;
use bytes::Bytes;
use proto::{Code, Outcome};
use std::borrow::Cow;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use traces::Context as TraceContext;

/// Answered by every node whose process runs.
const LIVENESS_PATH: &str = "/healthz";

/// What may become of a message that is sent twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Twice {
    /// No harm, and nothing remains of it that its sender does not hear of: another node is asked where one
    /// has not answered for so long.
    Harmless(Duration),
    /// The same as once: another node is asked likewise. Where none answers in the end, one may have carried
    /// it out.
    Idempotent(Duration),
    /// It would take effect twice: a node that may have carried it out is waited for until the deadline, or until it is silent.
    Harmful,
}

/// Where a message goes, and what it says.
pub(crate) type Message = (Cow<'static, str>, Bytes);

impl Core {
    /// Posts what `message` makes of the time that a node has, to one node after the other until one has answered; as a part of
    /// `trace`.
    pub(crate) async fn post_anywhere(
        &self,
        message: impl Fn(Duration) -> Message,
        deadline: Instant,
        twice: Twice,
        trace: Option<TraceContext>,
    ) -> Result<Bytes, Error> {
        let Self { shared, directory, .. } = self;
        let (spin, mut tried) = (shared.random.spin(), Tried::default());
        let (mut attempts, mut last) = (0, "deadline passed".to_owned());
        // Whether a node of those that were tried may serve this later.
        let mut may_come = false;
        // Whether a node may have carried out a change and has not said so.
        let mut is_unsettled = false;
        while Instant::now() < deadline {
            let lane = directory.pick(Aim::Any, &tried, spin);
            attempts += 1;
            let fault = match self.post_once(&lane, &message, deadline, twice, trace.clone()).await {
                Ok(response) if response.status == 200 => return Ok(response.body),
                Ok(response) => {
                    let fault = Fault::of_refusal(&response);
                    if response.status == 404 && fault.code == Code::BadRequest && !fault.is_unserved {
                        return Err(Error::NotFound);
                    }
                    fault
                }
                Err(fault) => fault,
            };
            last = fault.describe();
            if fault.outcome == Outcome::Unknown {
                match twice {
                    Twice::Harmless(_) => {}
                    Twice::Idempotent(_) => is_unsettled = true,
                    Twice::Harmful => return Err(Error::Indeterminate { attempts, last }),
                }
            }
            tried.add(&lane);
            if fault.is_unserved {
                tried.include_silent();
            }
            may_come |= fault.retryable;
            // Where one node knows nothing of it, another may, of a later build or with more services.
            let may_try =
                if fault.is_unserved { may_come || directory.has_untried(&tried) } else { fault.retryable };
            if !may_try && is_unsettled {
                break;
            }
            if !may_try {
                return Err(fault.into_error());
            }
            if !directory.has_untried(&tried) {
                (tried, may_come) = (Tried::default(), false);
                self.pause(attempts, deadline).await;
            }
        }
        Err(match is_unsettled {
            true => Error::Indeterminate { attempts, last },
            false => Error::Unavailable { attempts, last },
        })
    }

    /// One attempt at one node.
    async fn post_once(
        &self,
        lane: &Lane,
        message: impl Fn(Duration) -> Message,
        deadline: Instant,
        twice: Twice,
        trace: Option<TraceContext>,
    ) -> Result<Response, Fault> {
        let shared = &self.shared;
        let left = || deadline.saturating_duration_since(Instant::now());
        if twice == Twice::Harmful && !lane.is_local() && lane.health.is_unconfirmed() {
            // Sent to a node that hangs, the message could not be sent to another.
            let wait = Some(Wait::Reply { at_least: Duration::ZERO });
            let checked = lane.get(LIVENESS_PATH, left().min(shared.answer_timeout()), wait).await;
            checked.map_err(|error| {
                Fault::not_sent(format!("{}: liveness check failed: {error}", lane.address()))
            })?;
        }
        let (time, grace, at_least) = match twice {
            Twice::Harmless(most) | Twice::Idempotent(most) => {
                (left().min(most), ANSWER_GRACE, Duration::ZERO)
            }
            Twice::Harmful => (left(), shared.answer_timeout(), shared.detector.give_up_time()),
        };
        let (path, body) = message(time);
        // The node answers by then, and says what became of it.
        Ok(lane.post((&path, body), time + grace, at_least, trace).await?)
    }

    /// A pause before the next attempt, no longer than until `deadline`.
    pub(crate) async fn pause(&self, attempts: u32, deadline: Instant) {
        let config = &self.shared.config;
        let wait = self.shared.random.backoff(attempts, config.backoff_min, config.backoff_max);
        // Where the deadline comes first, the caller sees that it has.
        drop(timeout_at(deadline, sleep(wait)).await);
    }
}

impl Terms {
    /// When a call that begins now must have ended.
    pub(crate) fn until(&self) -> Instant {
        Instant::now() + self.deadline
    }

    /// The trace that a call is a part of: that which was said, or the one of the task that calls.
    pub(crate) fn trace(&self) -> Option<TraceContext> {
        self.trace.clone().or_else(traces::current)
    }
}

/// An answer that makes no sense: as good as none.
pub(crate) fn senseless(why: impl ToString) -> Error {
    Error::Indeterminate { attempts: 1, last: format!("answer is none: {}", why.to_string()) }
}

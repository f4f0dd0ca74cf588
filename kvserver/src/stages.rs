//! Measures the time that a request spends in each stage, for the slow log and for traces.
//!
//! Code that works on a request runs in the request's task and records its time in a task-local; outside a measured request,
//! records are discarded. Of concurrent parts, the longest counts.

use proto::{GroupId, NodeId};
use std::array;
use std::cell::Cell;
use std::fmt;
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use traces::{Kind, Span};

/// The most slow requests logged per second; further ones are only counted.
const LINES_MAX: u32 = 10;

/// Shorter stages are left out of traces: most requests pass some stages without waiting.
const TRACED_MIN: Duration = Duration::from_micros(10);

/// A stage of a request, in the order in which they come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Receiving the body.
    Body,
    /// Waiting for another node, which logs its own stages under the same request id.
    OtherNode,
    /// The leader confirms its leadership.
    Confirmation,
    /// Waiting for space for new data.
    Room,
    /// Waiting behind the group's other writes.
    Queue,
    /// A quorum writes the entry to disk.
    Commit,
    /// The state machine applies the entry.
    Apply,
}

const STAGES: [(Stage, &str); 7] = [
    (Stage::Body, "body"),
    (Stage::OtherNode, "other node"),
    (Stage::Confirmation, "confirmation"),
    (Stage::Room, "room"),
    (Stage::Queue, "queue"),
    (Stage::Commit, "commit"),
    (Stage::Apply, "apply"),
];

tokio::task_local! {
    static NOTED: Stages;
}

/// How long each stage took, in the order of [`STAGES`]. Where the request is traced, its span ends with this.
pub(crate) struct Stages {
    took: [Cell<Duration>; STAGES.len()],
    /// The time spent idle, as in a long poll.
    idle: Cell<Duration>,
    traced: Option<Box<Traced>>,
}

/// A request's span, and when each of its stages ended.
struct Traced {
    span: Span,
    ended: [Cell<Option<Instant>>; STAGES.len()],
}

impl Stages {
    /// Runs `work` and returns its stage times. With a `span`, they are also exported.
    pub(crate) async fn of<T>(span: Option<Span>, work: impl Future<Output = T>) -> (T, Self) {
        let traced = span.map(|span| Box::new(Traced { span, ended: array::from_fn(|_| Cell::default()) }));
        let none = Self { took: array::from_fn(|_| Cell::default()), idle: Cell::default(), traced };
        let mut timed = pin!(NOTED.scope(none, work));
        let done = timed.as_mut().await;
        (done, timed.take_value().expect("what was noted is taken once"))
    }

    /// The request's span, if it is traced.
    pub(crate) fn span(&mut self) -> Option<&mut Span> {
        self.traced.as_mut().map(|traced| &mut traced.span)
    }

    /// The part of `took` that was not idle. Waiting for changes does not make a request slow.
    pub(crate) fn work_in(&self, took: Duration) -> Duration {
        took.saturating_sub(self.idle.get())
    }

    /// Records consecutive stages that end now.
    fn note(&self, stages: &[(Stage, Duration)]) {
        let mut ended = self.traced.as_ref().map(|_| Instant::now());
        for (stage, took) in stages.iter().rev() {
            let place = STAGES.iter().position(|(known, _)| known == stage).expect("every stage is listed");
            if *took >= self.took[place].get() {
                self.took[place].set(*took);
                self.traced.iter().for_each(|traced| traced.ended[place].set(ended));
            }
            ended = ended.and_then(|ended| ended.checked_sub(*took));
        }
    }
}

/// Exports the stages before the request's span ends.
impl Drop for Stages {
    fn drop(&mut self) {
        let Some(Traced { span, ended }) = self.traced.as_deref() else { return };
        for (((stage, name), took), ended) in STAGES.iter().zip(&self.took).zip(ended) {
            let (took, began) = (took.get(), ended.get().and_then(|ended| ended.checked_sub(took.get())));
            // What another node does has a span of its own.
            if let Some((began, ended)) = began.zip(ended.get())
                && took >= TRACED_MIN
                && *stage != Stage::OtherNode
            {
                span.tell(name, began, ended);
            }
        }
    }
}

/// The stages that took a millisecond or more, or a dash.
impl fmt::Display for Stages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut between = "";
        for ((_, name), took) in STAGES.iter().zip(&self.took) {
            let ms = took.get().as_millis();
            if ms > 0 {
                write!(f, "{between}{name} {ms} ms")?;
                between = ", ";
            }
        }
        if between.is_empty() { f.write_str("-") } else { Ok(()) }
    }
}

/// Records a stage of the current request that ends now.
pub(crate) fn note(stage: Stage, took: Duration) {
    note_in_turn([(stage, took)]);
}

/// Records consecutive stages of the current request that end now.
pub(crate) fn note_in_turn<const COUNT: usize>(stages: [(Stage, Duration); COUNT]) {
    // An error means that no request is being measured.
    NOTED.try_with(|noted| noted.note(&stages)).unwrap_or_default();
}

/// While this guard lives, the current request counts as idle, not as slow.
pub(crate) struct Idle {
    began: Instant,
}

impl Idle {
    pub(crate) fn begin() -> Self {
        Self { began: Instant::now() }
    }
}

/// Also runs if the wait is cancelled.
impl Drop for Idle {
    fn drop(&mut self) {
        note_idle(self.began.elapsed());
    }
}

/// Records [idle](Idle) time for the current request.
pub(crate) fn note_idle(time: Duration) {
    // An error means that no request is being measured.
    NOTED.try_with(|noted| noted.idle.set(noted.idle.get() + time)).unwrap_or_default();
}

/// The context of the current request's span, if it is traced.
pub(crate) fn trace_context() -> Option<traces::TraceContext> {
    NOTED.try_with(|noted| Some(noted.traced.as_ref()?.span.context())).ok().flatten()
}

/// Begins a span for the current request's call to a group's leader, if the request is traced.
pub(crate) fn ask_other_node(group: GroupId, leader: NodeId) -> Option<Span> {
    let ask = |noted: &Stages| {
        let mut span = noted.traced.as_ref()?.span.child("other node", Kind::Client);
        span.set("flotilla.group", group.0);
        span.set("flotilla.node", leader.0);
        Some(span)
    };
    NOTED.try_with(ask).ok().flatten()
}

/// Runs a service's request to its node, recording the node's stages below `span`, if any.
pub async fn traced<T>(span: Option<Span>, work: impl Future<Output = T>) -> T {
    match span {
        Some(_) => Box::pin(Stages::of(span, work)).await.0,
        None => work.await,
    }
}

/// Rate-limits the log of slow requests, because in a stalled cluster every request is slow.
#[derive(Debug)]
pub(crate) struct SlowLog {
    /// The threshold for a slow request; zero disables the log.
    from: Duration,
    second: Mutex<Second>,
}

/// The lines logged and suppressed in the current second.
#[derive(Debug, Default)]
struct Second {
    began: Option<Instant>,
    said: u32,
    unsaid: u32,
}

impl SlowLog {
    pub(crate) fn new(from: Duration) -> Self {
        Self { from, second: Mutex::default() }
    }

    /// `Some` if a request that took this long should be logged, with the number suppressed since the last line.
    pub(crate) fn names(&self, took: Duration) -> Option<u32> {
        if self.from.is_zero() || took < self.from {
            return None;
        }
        let (mut second, now) = (self.second.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        if second.began.is_none_or(|began| now - began >= Duration::from_secs(1)) {
            *second = Second { began: Some(now), said: 0, unsaid: second.unsaid };
        }
        if second.said == LINES_MAX {
            second.unsaid += 1;
            return None;
        }
        second.said += 1;
        Some(std::mem::take(&mut second.unsaid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stages recorded during a request are returned with it, the longest of several; records outside a request are
    /// discarded.
    #[tokio::test]
    async fn stages_are_told() {
        let ms = Duration::from_millis;
        note(Stage::Body, ms(9));
        let work = async {
            tokio::join!(async { note(Stage::Commit, ms(20)) }, async { note(Stage::Commit, ms(30)) });
            note(Stage::Queue, Duration::from_micros(999));
            note(Stage::OtherNode, ms(4));
            7
        };
        let (done, stages) = Stages::of(None, work).await;
        assert_eq!((done, stages.to_string().as_str()), (7, "other node 4 ms, commit 30 ms"));
        assert_eq!(Stages::of(None, async {}).await.1.to_string(), "-");
    }

    /// Waiting for changes does not count as work, whether it completes or is cancelled.
    #[tokio::test(start_paused = true)]
    async fn waiting_for_news_is_not_slow() {
        let (began, ms) = (Instant::now(), Duration::from_millis);
        let waits = async |time| {
            let _idle = Idle::begin();
            tokio::time::sleep(time).await;
        };
        let work = async {
            tokio::time::sleep(ms(30)).await;
            waits(ms(2_000)).await;
            assert!(tokio::time::timeout(ms(5_000), waits(ms(9_000))).await.is_err());
        };
        let stages = Stages::of(None, work).await.1;
        let worked = stages.work_in(began.elapsed());
        assert!(worked >= ms(30) && worked < ms(100), "{worked:?}");
    }

    /// A traced request's stages and its calls to other nodes become child spans, even if the request is cancelled.
    #[tokio::test(start_paused = true)]
    async fn stages_are_traced() {
        let us = Duration::from_micros;
        let (tracer, mut ended) = {
            let drawn = std::sync::atomic::AtomicU64::new(1);
            traces::Tracer::new(1.0, || 0, move || drawn.fetch_add(1, std::sync::atomic::Ordering::Relaxed))
        };
        let span = tracer.begin("request", Kind::Server);
        let work = async {
            note(Stage::Room, us(9));
            tokio::time::advance(us(1_000)).await;
            note_in_turn([(Stage::Queue, us(100)), (Stage::Commit, us(600)), (Stage::Apply, us(50))]);
            note_in_turn([(Stage::Commit, us(500))]);
            let other = ask_other_node(GroupId(3), NodeId(2)).expect("it is traced");
            note(Stage::OtherNode, us(700));
            drop(other);
            std::future::pending::<()>().await;
        };
        assert!(tokio::time::timeout(us(5_000), Stages::of(span, work)).await.is_err());
        let told = ended.ready(9);
        let request = told.last().expect("the request has ended").span;
        let start = told[4].began_ns;
        let told = told.into_iter().map(|record| {
            let below = record.parent.map(|parent| parent.span == request);
            (record.name.into_owned(), below, (record.began_ns.saturating_sub(start)) / 1_000)
        });
        let expected = [
            ("other node", Some(true), 1_000),
            ("queue", Some(true), 250),
            ("commit", Some(true), 350),
            ("apply", Some(true), 950),
            ("request", None, 0),
        ];
        assert_eq!(told.collect::<Vec<_>>(), expected.map(|(name, below, us)| (name.to_owned(), below, us)));
        assert!(ask_other_node(GroupId(3), NodeId(2)).is_none());
    }

    /// Lines per second are bounded, and the next line reports how many were suppressed.
    #[tokio::test(start_paused = true)]
    async fn lines_are_bounded() {
        let log = SlowLog::new(Duration::from_millis(5));
        assert_eq!(
            (log.names(Duration::from_millis(4)), SlowLog::new(Duration::ZERO).names(Duration::MAX)),
            (None, None)
        );
        let named = (0..LINES_MAX + 3).filter_map(|_| log.names(Duration::from_secs(1)));
        assert_eq!(named.collect::<Vec<_>>(), vec![0; LINES_MAX as usize]);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(
            (log.names(Duration::from_secs(1)), log.names(Duration::from_secs(1))),
            (Some(3), Some(0))
        );
    }
}

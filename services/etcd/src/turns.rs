//! Gathers the requests of all connections into *turns*, each of which is one call into the node.
//!
//! No timer delays a request: a lone one starts a turn at once. While a turn runs, the next starts when it is as large, because two
//! half turns would cost almost twice as much as a full one. A turn that is slow stops holding back the next.

use common::batching::yield_while_queue_grows;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The most requests in a turn, and the most turns at a time. A further request is refused, and makes a call of its own.
const TURN_REQUESTS_MAX: usize = 128;
const TURNS_MAX: usize = 4;

/// How long a turn holds back a smaller one: a few local round trips.
const HOLD_TIME_MAX: Duration = Duration::from_millis(20);

/// Executes a turn's requests with a context `C`.
pub(crate) type ExecuteTurn<C, R> = for<'a> fn(&'a C, Vec<R>) -> BoxFuture<'a, ()>;

/// The requests `R` that wait for a turn, which executes them together.
pub(crate) struct TurnQueue<R> {
    state: Arc<Mutex<TurnState<R>>>,
}

struct TurnState<R> {
    waiting: Vec<R>,
    /// The turns that have been started and have not ended. One of them, at most, has yet to take its requests.
    turns: usize,
    is_gathering: bool,
    /// The requests of the turns that hold back the next. If any request waits, a turn is gathering, or ends and then starts one.
    ahead: usize,
}

/// One turn. Dropping it lets the next begin, also after a panic.
struct Turn<C: Send + Sync + 'static, R: Send + 'static> {
    context: Arc<C>,
    execute: ExecuteTurn<C, R>,
    state: Arc<Mutex<TurnState<R>>>,
    /// Its share of [`TurnState::ahead`]; `None` while it gathers.
    ahead: Option<usize>,
}

impl<R> Default for TurnQueue<R> {
    fn default() -> Self {
        let state = TurnState { waiting: Vec::new(), turns: 0, is_gathering: false, ahead: 0 };
        Self { state: Arc::new(Mutex::new(state)) }
    }
}

impl<R: Send + 'static> TurnQueue<R> {
    /// Adds the request that `request` makes, and returns true; or false if the turns are full or have stalled. All requests
    /// must name the same `context` and `execute`.
    pub(crate) fn try_push<C: Send + Sync + 'static>(
        &self,
        (context, execute): (&Arc<C>, ExecuteTurn<C, R>),
        request: impl FnOnce() -> R,
    ) -> bool {
        let mut state = self.state.lock();
        if state.waiting.len() == TURN_REQUESTS_MAX || (state.turns == TURNS_MAX && !state.is_gathering) {
            return false;
        }
        state.waiting.push(request());
        let is_due = state.begin_turn_if_due();
        drop(state);
        if is_due {
            Turn::spawn(context, execute, &self.state);
        }
        true
    }
}

impl<R> TurnState<R> {
    fn begin_turn_if_due(&mut self) -> bool {
        let is_due = self.waiting.len() >= self.ahead.clamp(1, TURN_REQUESTS_MAX)
            && !self.is_gathering
            && self.turns < TURNS_MAX;
        self.turns += usize::from(is_due);
        self.is_gathering |= is_due;
        is_due
    }
}

impl<C: Send + Sync + 'static, R: Send + 'static> Turn<C, R> {
    /// Do not hold the lock: a runtime that is shutting down drops the task at once, which takes it.
    fn spawn(context: &Arc<C>, execute: ExecuteTurn<C, R>, state: &Arc<Mutex<TurnState<R>>>) {
        common::task::spawn(
            Self { context: context.clone(), execute, state: state.clone(), ahead: None }.run(),
        );
    }

    async fn run(mut self) {
        yield_while_queue_grows(|| self.state.lock().waiting.len()).await;
        let (context, requests) = (self.context.clone(), self.take_requests());
        let mut executing = (self.execute)(&context, requests);
        if timeout(HOLD_TIME_MAX, &mut executing).await.is_err() {
            self.stop_holding_back(0);
            executing.await;
        }
    }

    fn take_requests(&mut self) -> Vec<R> {
        let mut state = self.state.lock();
        let count = state.waiting.len();
        (state.is_gathering, state.ahead, self.ahead) = (false, state.ahead + count, Some(count));
        std::mem::replace(&mut state.waiting, Vec::with_capacity(count))
    }

    fn stop_holding_back(&mut self, ended_turns: usize) {
        let mut state = self.state.lock();
        state.ahead -= self.ahead.replace(0).unwrap_or(0);
        state.turns -= ended_turns;
        let is_due = state.begin_turn_if_due();
        drop(state);
        if is_due {
            Self::spawn(&self.context, self.execute, &self.state);
        }
    }
}

impl<C: Send + Sync + 'static, R: Send + 'static> Drop for Turn<C, R> {
    fn drop(&mut self) {
        // One that never ran was dropped with its runtime, and would start the next for ever.
        if self.ahead.is_none() {
            drop(self.take_requests());
        }
        self.stop_holding_back(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    /// When each turn began, in ms, and its size. A request is the time that its turn takes.
    struct TurnLog(Instant, Mutex<Vec<(u128, usize)>>);

    fn execute(log: &TurnLog, requests: Vec<u64>) -> BoxFuture<'_, ()> {
        log.1.lock().push((log.0.elapsed().as_millis(), requests.len()));
        assert!(requests[0] > 0, "this turn fails");
        Box::pin(sleep(Duration::from_millis(requests[0])))
    }

    fn new_queue() -> (TurnQueue<u64>, Arc<TurnLog>) {
        (TurnQueue::default(), Arc::new(TurnLog(Instant::now(), Mutex::default())))
    }

    /// Pushes `count` requests whose turn takes `ms`, and waits a millisecond. Returns how many were taken.
    async fn push((queue, log): &(TurnQueue<u64>, Arc<TurnLog>), count: usize, ms: u64) -> usize {
        let taken = (0..count).filter(|_| queue.try_push((log, execute), || ms)).count();
        sleep(Duration::from_millis(1)).await;
        taken
    }

    /// A smaller turn waits for the running one, but no longer than the hold time. One that is as large does not.
    #[tokio::test(start_paused = true)]
    async fn small_turns_wait_a_while() {
        for (first_ms, second, begins_ms) in [(5, 2, 5), (5, 3, 1), (500, 2, 20)] {
            let turns = new_queue();
            push(&turns, 3, first_ms).await;
            push(&turns, second, 1).await;
            sleep(Duration::from_secs(1)).await;
            assert_eq!(*turns.1.1.lock(), [(0, 3), (begins_ms, second)]);
        }
    }

    /// No request waits behind a full turn or behind stalled ones, and the queue serves again after them and after a panic.
    #[tokio::test(start_paused = true)]
    async fn requests_are_refused_instead_of_waiting() {
        let turns = new_queue();
        for _ in 0..TURNS_MAX {
            assert_eq!(push(&turns, TURN_REQUESTS_MAX + 1, 1_000).await, TURN_REQUESTS_MAX);
        }
        assert_eq!(push(&turns, 1, 1).await, 0);
        sleep(Duration::from_secs(2)).await;
        for _ in 0..=TURNS_MAX {
            assert_eq!(push(&turns, 1, 0).await, 1);
        }
        assert_eq!(turns.1.1.lock().len(), 2 * TURNS_MAX + 1);
    }
}

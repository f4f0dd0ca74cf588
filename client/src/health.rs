//! The failure detector: finds hung nodes, so that requests in flight fail over and later ones avoid them.
//!
//! When a request gets no response, the detector probes its node. The node counts as *silent* only if it ignores the probe
//! while another node answers one, so a slow request, a loaded cluster or a paused client silences no node. Only a request
//! whose deadline is too short for that check marks its node at once. A silent node is avoided until a probe finds it ready.
//!
//! ```text
//!   request ── no sign of life ──▶ probe ── 1 step ──▶ probe other nodes ── 2 steps ──▶ silent
//! ```
//! The detector only chooses nodes and ends waits. An abandoned request may have taken effect, like any without an answer.

use crate::Config;
use crate::random::ClientRng;
use crate::sync::lock_ignoring_poison;
use crate::transport::{Request, Transport, TransportError};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Any answer shows that the process runs; a status below 500 shows that its replicas are current, too.
const PROBE_PATH: &str = "/readyz";

/// The shortest step of the detector. A step is a quarter of [`Config::connect_timeout`] where that is longer: both
/// allow for the link's round trip, not for the work that a request takes.
const STEP_MIN: Duration = Duration::from_millis(250);
const STEPS_PER_CONNECT: u32 = 4;

/// The steps after which a request without any response is abandoned.
const GIVE_UP_STEPS: u32 = 8;

/// For how many steps a node may ignore a probe.
const PROBE_STEPS: u32 = 3;

/// How often a node sends a keep-alive in a long poll.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// How many other nodes are probed for comparison.
const WITNESSES_MAX: usize = 2;

/// The detector state that all nodes of one client share.
#[derive(Debug)]
pub(crate) struct FailureDetector {
    transport: Arc<dyn Transport>,
    random: ClientRng,
    step: Duration,
    nodes: Mutex<Vec<Weak<NodeHealth>>>,
}

/// What the client knows of one node's health.
#[derive(Debug)]
pub(crate) struct NodeHealth {
    address: String,
    detector: Arc<FailureDetector>,
    state: Mutex<NodeHealthState>,
}

#[derive(Clone, Copy, Debug, Default)]
struct NodeHealthState {
    /// When the last response or keep-alive arrived, whatever its status.
    answered_at: Option<Instant>,
    /// The last probe that found the node ready.
    ready_at: Option<Instant>,
    /// When the last probe that got a response began.
    answered_probe_began: Option<Instant>,
    /// No probe starts before this: one is in flight, or has just ended.
    next_probe_at: Option<Instant>,
    is_silent: bool,
    /// The last request got no response.
    is_unreachable: bool,
}

/// What a request waits for, which decides what counts as a heartbeat.
#[derive(Clone, Debug)]
pub(crate) enum ResponseWaitKind {
    /// A reply that is due at once. Any response of the node counts; the request is not abandoned before `at_least`.
    Reply { at_least: Duration },
    /// The next event of a stream. Any response of the node counts.
    Event,
    /// A long poll. Only its own keep-alives count; until the first one, as with a node that sends none, a ready probe does.
    LongPoll { keep_alive_at: Arc<Mutex<Option<Instant>>> },
}

impl ResponseWaitKind {
    /// A reply that may be abandoned as soon as its node is silent.
    pub(crate) const REPLY: Self = Self::Reply { at_least: Duration::ZERO };
}

impl FailureDetector {
    pub(crate) fn new(transport: Arc<dyn Transport>, config: &Config) -> Arc<Self> {
        let step = (config.connect_timeout / STEPS_PER_CONNECT).max(STEP_MIN);
        let random = ClientRng::new(config.seed.map(|seed| !seed));
        Arc::new(Self { transport, random, step, nodes: Mutex::default() })
    }

    /// How long a probe, or a write that cannot be repeated, waits for a silent node.
    pub(crate) fn silent_node_timeout(&self) -> Duration {
        self.step * GIVE_UP_STEPS
    }

    /// Tracks the node at `address` for as long as the result lives.
    pub(crate) fn track_node(self: &Arc<Self>, address: &str) -> Arc<NodeHealth> {
        let (address, detector) = (address.to_owned(), self.clone());
        let node = Arc::new(NodeHealth { address, detector, state: Mutex::default() });
        let mut nodes = lock_ignoring_poison(&self.nodes);
        nodes.retain(|node| node.strong_count() > 0);
        nodes.push(Arc::downgrade(&node));
        node
    }
}

impl NodeHealth {
    /// Records a response.
    pub(crate) fn record_answer(&self) {
        let mut state = lock_ignoring_poison(&self.state);
        (state.answered_at, state.is_unreachable) = (Some(Instant::now()), false);
    }

    /// Records a keep-alive of a long poll.
    pub(crate) fn record_keep_alive(&self, wait: Option<&ResponseWaitKind>) {
        self.record_answer();
        if let Some(ResponseWaitKind::LongPoll { keep_alive_at }) = wait {
            *lock_ignoring_poison(keep_alive_at) = Some(Instant::now());
        }
    }

    /// Records that a request from `began` got no response. A deadline may have ended it before the detector could.
    pub(crate) fn record_unanswered_request(&self, began: Instant) {
        let mut state = lock_ignoring_poison(&self.state);
        state.is_unreachable = true;
        state.is_silent |= began.elapsed() >= self.detector.step && state.answered_at < Some(began);
    }

    /// Whether to avoid the node. The call also starts a probe, which may find that the node has recovered.
    pub(crate) fn check_silent_and_probe(self: &Arc<Self>) -> bool {
        let is_silent = self.state_snapshot().is_silent;
        if is_silent {
            self.start_probe();
        }
        is_silent
    }

    /// Whether the node can take the requests of a silent one.
    pub(crate) fn is_responsive(&self) -> bool {
        let state = self.state_snapshot();
        !state.is_silent && !state.is_unreachable
    }

    /// Whether the node may hang unnoticed, and another could take its place.
    pub(crate) fn may_hang_unnoticed(&self) -> bool {
        let recent = self.detector.step * (PROBE_STEPS + 1);
        self.state_snapshot().answered_at.is_none_or(|at| at.elapsed() > recent)
            && !self.other_nodes().is_empty()
    }

    /// Awaits `answer`, unless the detector finds the node silent first.
    pub(crate) async fn await_unless_silent<T, E: From<TransportError>>(
        self: &Arc<Self>,
        answer: impl Future<Output = Result<T, E>>,
        began: Instant,
        wait: Option<&ResponseWaitKind>,
    ) -> Result<T, E> {
        let Some(wait) = wait else { return answer.await };
        tokio::select! {
            biased;
            answer = answer => answer,
            error = self.wait_until_silent(began, wait) => Err(error.into()),
        }
    }

    /// Resolves once the node is found silent; races a request that started at `began`.
    pub(crate) async fn wait_until_silent(
        self: &Arc<Self>,
        began: Instant,
        wait: &ResponseWaitKind,
    ) -> TransportError {
        let (quiet_max, at_least) = match wait {
            ResponseWaitKind::Reply { at_least } => (self.detector.step, *at_least),
            ResponseWaitKind::Event | ResponseWaitKind::LongPoll { .. } => {
                (KEEP_ALIVE_INTERVAL + self.detector.step, Duration::ZERO)
            }
        };
        loop {
            let quiet_since = self.last_heartbeat(wait).map_or(began, |sign| sign.max(began));
            sleep_until(quiet_since + quiet_max).await;
            if self.probe_for_silence(wait, quiet_since, quiet_since + at_least).await {
                lock_ignoring_poison(&self.state).is_silent = true;
                tracing::debug!(address = %self.address, "node is silent; avoiding it until it is ready");
                return TransportError::NoAnswer(format!(
                    "node was silent for {:.1?}",
                    quiet_since.elapsed()
                ));
            }
        }
    }

    /// Probes until the node responds after `since` (false), or has not by `earliest` while another node has (true).
    async fn probe_for_silence(
        self: &Arc<Self>,
        wait: &ResponseWaitKind,
        since: Instant,
        earliest: Instant,
    ) -> bool {
        let (probed_at, step) = (Instant::now(), self.detector.step);
        let mut verdict_at = None;
        while self.last_heartbeat(wait) <= Some(since) {
            let now = Instant::now();
            match verdict_at {
                Some(at) if now >= at => return true,
                // The node gets one more step: if this process was paused, its answer may be unread.
                None if self.has_responsive_alternative(wait, probed_at) => {
                    verdict_at = Some((now + step).max(probed_at + step * PROBE_STEPS).max(earliest));
                }
                None if now >= probed_at + step => self.probe_other_nodes(),
                _ => {}
            }
            self.start_probe();
            sleep(step / 2).await;
        }
        false
    }

    fn last_heartbeat(&self, wait: &ResponseWaitKind) -> Option<Instant> {
        match wait {
            ResponseWaitKind::LongPoll { keep_alive_at } => {
                lock_ignoring_poison(keep_alive_at).or_else(|| self.state_snapshot().last_sign_of_life(wait))
            }
            ResponseWaitKind::Reply { .. } | ResponseWaitKind::Event => {
                self.state_snapshot().last_sign_of_life(wait)
            }
        }
    }

    /// Whether another node could serve the request, by a probe that began no earlier than `since`. A late answer to an older
    /// request would not show that this node is the slower one.
    fn has_responsive_alternative(&self, wait: &ResponseWaitKind, since: Instant) -> bool {
        let mut others = self.other_nodes().into_iter().map(|other| other.state_snapshot());
        others.any(|other| other.answered_probe_began.min(other.last_sign_of_life(wait)) >= Some(since))
    }

    fn probe_other_nodes(&self) {
        let mut others = self.other_nodes();
        others.sort_by_cached_key(|other| !other.is_responsive());
        others.iter().take(WITNESSES_MAX).for_each(Self::start_probe);
    }

    fn other_nodes(&self) -> Vec<Arc<Self>> {
        let nodes = lock_ignoring_poison(&self.detector.nodes);
        nodes.iter().filter_map(Weak::upgrade).filter(|node| node.address != self.address).collect()
    }

    /// Starts a probe, unless one is in flight or began less than a step ago.
    fn start_probe(self: &Arc<Self>) {
        let (began, time_max) = (Instant::now(), self.detector.silent_node_timeout());
        {
            let mut state = lock_ignoring_poison(&self.state);
            if state.next_probe_at > Some(began) {
                return;
            }
            state.next_probe_at = Some(began + time_max);
        }
        common::task::spawn(self.clone().run_probe(began, time_max));
    }

    async fn run_probe(self: Arc<Self>, began: Instant, time_max: Duration) {
        let FailureDetector { transport, random, step, .. } = &*self.detector;
        let (address, request_id) = (&self.address, random.new_request_id());
        let request = Request { address, path: PROBE_PATH, body: None, request_id, timeout: time_max };
        let response = timeout(time_max, transport.send(request)).await;
        let (mut state, now) = (lock_ignoring_poison(&self.state), Some(Instant::now()));
        state.next_probe_at = Some(began + *step);
        match response {
            Ok(Ok(response)) => {
                (state.answered_at, state.is_unreachable) = (now, false);
                state.answered_probe_began = Some(began);
                if response.status < 500 {
                    (state.ready_at, state.is_silent) = (now, false);
                }
            }
            Ok(Err(_)) | Err(_) => state.is_unreachable = true,
        }
    }

    fn state_snapshot(&self) -> NodeHealthState {
        *lock_ignoring_poison(&self.state)
    }
}

impl NodeHealthState {
    fn last_sign_of_life(&self, wait: &ResponseWaitKind) -> Option<Instant> {
        match wait {
            ResponseWaitKind::Reply { .. } | ResponseWaitKind::Event => self.answered_at,
            ResponseWaitKind::LongPoll { .. } => self.ready_at,
        }
    }
}

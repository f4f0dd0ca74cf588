//! Reports why a node is not ready: continuously at `/readyz`, and in the log once a minute.

use crate::server::peer_check::{PeerCheckContext, PeerCheckFindings, PeerProber, UnreadyCause};
use crate::server::readiness::ReadinessProbeState;
use kvserver::Node;
use std::convert::Infallible;
use std::time::Duration;
use tls::Tls;
use tokio::time::Instant;

/// How often readiness is checked and, while unready, peers are probed.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Delay before an unready node logs it; elections and ordinary starts take less.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(5);

/// How often the message repeats.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The most mistakes that are reported ahead of the interval, for one wait.
const EARLY_MISTAKES_MAX: usize = 16;

/// What a node on a new data directory waits for.
const AWAITED: &str = "the data directory is new, so this node waits for its cluster or for `flotilla cluster create`. If it should \
                       have data, mount its volume instead";

/// Runs as long as the node does.
pub(crate) async fn log_unreadiness_loop(
    node: &Node,
    readiness: &ReadinessProbeState,
    check: &PeerProber,
    tls: &Tls,
) -> Infallible {
    if node.peer_addresses().is_none() {
        readiness.override_unready_reason(Some(format!("{} yet: {AWAITED}", UnreadyCause::NotFormed)));
    }
    let mut schedule = UnreadyLogSchedule::default();
    loop {
        raftstore::sleep_aligned(CHECK_INTERVAL).await;
        let (mut diagnosis, mut replicas) = (PeerCheckFindings::default(), node.replica_readiness());
        if replicas.is_err() {
            let situation = PeerCheckContext { is_running: true, uses_tls: tls.mode().connects_securely() };
            diagnosis = check.diagnose_peers(&check.probe_peers(node.peer_addresses()).await, situation);
            // The state may have changed during the probes.
            replicas = node.replica_readiness();
        }
        let explanation = replicas.clone().err().map(|missing| match node.peer_addresses() {
            Some(_) => diagnosis.describe_with_state(&missing),
            None => format!("{}; {AWAITED}", diagnosis.describe_with_state(UnreadyCause::NotFormed.phrase())),
        });
        readiness.override_unready_reason(explanation);
        match readiness.combine_readiness(replicas) {
            Ok(()) => schedule = UnreadyLogSchedule::default(),
            Err(missing) if schedule.should_log_now(&diagnosis.mistakes) => {
                tracing::warn!(node = %node.node(), "node is not ready: {missing}");
            }
            Err(_) => {}
        }
    }
}

/// Decides when to log that the node is not ready.
#[derive(Default)]
struct UnreadyLogSchedule {
    began: Option<Instant>,
    reported: Option<Instant>,
    mistakes: Vec<String>,
}

impl UnreadyLogSchedule {
    /// Whether to log now: after the first delay, once an interval, and when a mistake shows for the first time.
    fn should_log_now(&mut self, mistakes: &[String]) -> bool {
        if self.began.get_or_insert_with(Instant::now).elapsed() + CHECK_INTERVAL < FIRST_REPORT_DELAY {
            return false;
        }
        let known = self.mistakes.len();
        for mistake in mistakes {
            if self.mistakes.len() < EARLY_MISTAKES_MAX && !self.mistakes.contains(mistake) {
                self.mistakes.push(mistake.clone());
            }
        }
        let is_due =
            self.mistakes.len() > known || self.reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
        if is_due {
            self.reported = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A wait is logged after a few seconds, then once a minute, and in between only for a new mistake.
    #[tokio::test(start_paused = true)]
    async fn a_wait_is_logged_once_a_minute() {
        let (began, mut schedule, mut logged) = (Instant::now(), UnreadyLogSchedule::default(), Vec::new());
        while began.elapsed().as_secs() < 170 {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let seconds = began.elapsed().as_secs();
            let mistakes = Vec::from_iter((seconds >= 100).then(|| "wrong id".to_owned()));
            if schedule.should_log_now(&mistakes) {
                logged.push(seconds);
            }
        }
        assert_eq!(logged, [6, 66, 100, 160]);
    }
}

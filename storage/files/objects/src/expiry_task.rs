//! Decides when a node applies each bucket's lifecycle rules.
//!
//! Every node does so on its own, because electing one would write keys in clusters that have no files. Random pauses spread the
//! nodes' passes over the day. Each round gives every bucket that is due one turn, so a backlog delays the others by one turn.

use crate::restore::LIFECYCLE_RULES;
use crate::{Bucket, Error, ExpiryProgress, Objects};
use common::backoff::Backoff;
use proto::Code;
use service_host::prometheus_client::metrics::counter::Counter;
use service_host::{Host, Task};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

/// Each pause lasts one to two such parts of a day.
const PAUSES_PER_DAY_MAX: u64 = 24;

/// How often a node looks for rules that were set at another node.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The least time between rounds, however often rules are set.
const ROUND_PAUSE: Duration = Duration::from_millis(300);

/// How long one bucket's pass runs before the next bucket's. Each round also scans the list of buckets.
const TURN: Duration = Duration::from_secs(5);

#[derive(Default)]
struct RuleChanges(Notify);

#[derive(Clone, Default)]
struct ExpiryMetrics {
    expired: Counter,
    failures: Counter,
}

/// One edition of a bucket's rules.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct RulesId {
    bucket: String,
    set_ms: u64,
    day_ms: u64,
}

/// The next turn of a bucket's rules.
struct ScheduledExpiryTurn {
    due_at: Instant,
    progress: ExpiryProgress,
}

type Schedule = BTreeMap<RulesId, ScheduledExpiryTurn>;

impl Objects {
    /// The task that applies lifecycle rules.
    pub fn lifecycle_task(host: &Host) -> Task {
        let metrics = ExpiryMetrics::default();
        let help = "Objects, versions, delete markers and uploads that lifecycle rules expired at this node";
        host.register_metric("lifecycle_expired", help, metrics.expired.clone());
        host.register_metric(
            "lifecycle_failures",
            "Passes of lifecycle rules that failed",
            metrics.failures.clone(),
        );
        Task::on_every_node("lifecycle", move |host: Host| {
            let metrics = metrics.clone();
            async move {
                let Ok(objects) = Self::existing(&host) else { return Ok(()) };
                match objects.run_expiry(&host, &metrics).await {}
            }
        })
        .for_automation(LIFECYCLE_RULES)
    }

    /// Makes this node's task apply new rules now.
    pub fn wake_lifecycle_task(host: &Host) {
        host.shared::<RuleChanges>().0.notify_one();
    }

    async fn run_expiry(&self, host: &Host, metrics: &ExpiryMetrics) -> Infallible {
        let changes = host.shared::<RuleChanges>();
        let new_backoff = || Backoff::new(Duration::from_secs(1), POLL_INTERVAL);
        let (mut schedule, mut backoff, mut delay) = (Schedule::new(), new_backoff(), POLL_INTERVAL);
        loop {
            let next_round =
                schedule.values().map(|turn| turn.due_at).fold(Instant::now() + delay, Instant::min);
            tokio::select! {
                biased;
                () = changes.0.notified() => {}
                () = sleep_until(next_round) => {}
            }
            sleep(ROUND_PAUSE).await;
            if self.run_round(host, &mut schedule, metrics).await {
                (backoff, delay) = (new_backoff(), POLL_INTERVAL);
            } else {
                delay = backoff.next_delay();
            }
        }
    }

    /// Runs the turns that are due; returns whether all have succeeded. A pass that fails starts again.
    async fn run_round(&self, host: &Host, schedule: &mut Schedule, metrics: &ExpiryMetrics) -> bool {
        let check = host.automation_pauses().begin_check(&LIFECYCLE_RULES);
        let all_rules = match self.find_rules().await {
            Ok(all_rules) => all_rules,
            Err(Error::Store(proto::Error { code: Code::UnknownSpace, .. })) => Vec::new(),
            Err(error) => {
                metrics.failures.inc();
                tracing::warn!(%error, "cannot read the lifecycle rules; retrying");
                // Turns that stayed due would cut the backoff short.
                schedule.retain(|_, turn| turn.due_at > Instant::now());
                return false;
            }
        };
        // Also without rules: those that were removed must count as new if they return.
        if !check.for_rules(&all_rules).may_act().await {
            return true;
        }
        let (mut earlier, mut has_succeeded) = (std::mem::take(schedule), true);
        for rules in all_rules {
            let next = match earlier.remove(&rules) {
                Some(turn) if turn.due_at > Instant::now() => Some(turn),
                due => {
                    self.run_turn(&rules, due.map(|turn| turn.progress).unwrap_or_default(), metrics).await
                }
            };
            has_succeeded &= next.is_some();
            schedule.extend(next.map(|next| (rules, next)));
        }
        has_succeeded
    }

    /// None during a restore, of which this node's map may not know yet.
    async fn find_rules(&self) -> Result<Vec<RulesId>, Error> {
        let select = |bucket: Bucket| {
            // The pass reports rules that cannot be read.
            let (set_ms, day_ms) =
                bucket.lifecycle().transpose()?.map_or((0, 0), |rules| (rules.set_ms, rules.day_ms.get()));
            Some(RulesId { bucket: bucket.name, set_ms, day_ms })
        };
        let found = self.find_buckets("", usize::MAX, select).await?;
        if found.is_empty() {
            return Ok(found);
        }
        match self.client.space(chunks::RESTORE_SPACE).get("note").await {
            Ok(_) => Ok(Vec::new()),
            Err(client::Error::Rejected { code: Code::UnknownSpace, .. }) => Ok(found),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the turn after this one; `None` if this one has failed.
    async fn run_turn(
        &self,
        rules: &RulesId,
        progress: ExpiryProgress,
        metrics: &ExpiryMetrics,
    ) -> Option<ScheduledExpiryTurn> {
        let (bucket, expired_before) = (rules.bucket.as_str(), metrics.expired.get());
        let result = self.apply_lifecycle(bucket, progress, TURN, metrics.expired.inner()).await;
        let expired = metrics.expired.get() - expired_before;
        if expired > 0 {
            tracing::info!(bucket, expired, "lifecycle rules have expired objects, versions or uploads");
        }
        match result {
            Ok(Some(progress)) => Some(ScheduledExpiryTurn { due_at: Instant::now(), progress }),
            Ok(None) => {
                let pause = Duration::from_millis(rules.day_ms / PAUSES_PER_DAY_MAX);
                let due_at = Instant::now() + pause.mul_f64(1.0 + self.random::<f64>());
                Some(ScheduledExpiryTurn { due_at, progress: ExpiryProgress::default() })
            }
            Err(Error::NoSuchBucket | Error::Store(proto::Error { code: Code::Contended, .. })) => None,
            Err(error) => {
                metrics.failures.inc();
                tracing::warn!(bucket, %error, "cannot apply the lifecycle rules; retrying");
                None
            }
        }
    }
}

//! The evaluation of one rule: it runs the query, steps the state machine, and commits the new state together with the
//! notifications. Each round starts from the cluster's keys, so any node can run the next one.

use super::machine::{AlertEventBatch, Observation, ResolveReason, RuleState};
use super::outbox::{Notification, Outbox};
use super::records::{RULES, STATES, StoredRecord, existing_space, outbox_key};
use super::rule::{Destination, Rule};
use crate::slot::BlockingWorkPermit;
use client::{Client, ClusterTime};
use parking_lot::Mutex;
use service_host::{Failure, Host, MemoryClass};
use service_promql::{QUERY_TIMEOUT, Query, QueryError, QueryResult};
use service_recipes::to_json;
use service_series::{Labels, MemoryMeter, SeriesStore};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The delay after a round that could not read or write its keys.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// How often a commit is tried while deliveries change the outboxes. After that, the next round finds the same change.
const COMMIT_ATTEMPTS_MAX: usize = 4;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// A series store that does not answer within this time has an outage.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// One permit for each rule whose query may be compiled and run at once. Drafts take at most one.
static RULE_SLOTS: Semaphore = Semaphore::const_new(4);

/// Since when the series store has answered this node without a break. Before that, samples may be missing through no fault of
/// their senders.
#[derive(Default)]
pub(super) struct StoreAvailability(Mutex<Option<Instant>>);

/// One evaluation, with the keys that it rests on.
struct EvaluationRound<'a> {
    host: &'a Host,
    space: Client,
    name: &'a str,
    rule: StoredRecord<Rule>,
    state: StoredRecord<RuleState>,
    time: ClusterTime,
}

impl StoreAvailability {
    /// Probes the store while `is_needed`.
    pub(super) async fn probe(&self, host: &Host, is_needed: impl Fn() -> bool) -> Infallible {
        let store = SeriesStore::of(host);
        loop {
            let is_up = is_needed() && matches!(timeout(PROBE_TIMEOUT, store.reader()).await, Ok(Ok(_)));
            let since = *self.0.lock();
            *self.0.lock() = is_up.then(|| since.unwrap_or_else(Instant::now));
            sleep(PROBE_INTERVAL).await;
        }
    }

    fn available_ms(&self) -> u64 {
        self.0.lock().map_or(0, |since| service_cli::arguments::to_millis(since.elapsed()))
    }
}

/// Evaluates the rule at its interval, until neither it nor its state exists.
pub(super) async fn evaluate_rule(host: &Host, name: &str, availability: &StoreAvailability) {
    let mut is_failing = false;
    loop {
        let began = Instant::now();
        let result = async { EvaluationRound::read(host, name).await?.run(availability).await }.await;
        if let (Err(error), false) = (&result, is_failing) {
            tracing::warn!(node = %host.node(), rule = name, %error, "cannot evaluate an alert rule; retrying");
        }
        is_failing = result.is_err();
        match result {
            Ok(Some(interval)) => sleep_until(began + interval).await,
            Ok(None) => return,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// A rule's query, and whether it [covers `absent_for`](Observation::covers_absent_for).
fn parse_query(rule: &Rule) -> Result<(Query, bool), QueryError> {
    // An instant query returns a series for five minutes after its last sample. Only a selector can be given another window.
    let with_window = |ms| Query::parse(&format!("last_over_time({}\n[{ms}ms])", rule.query)).ok();
    let query = Query::parse(&rule.query)?;
    let windowed = query.as_selector().and(rule.absent_for).and_then(|absent_for| with_window(absent_for.ms));
    let covers_absent_for = windowed.is_some();
    Ok((windowed.unwrap_or(query).in_alert_slots(), covers_absent_for))
}

/// The series that a rule's query gives at a time, and whether the query covers `absent_for`.
pub(super) async fn run_query(
    host: &Host,
    rule: &Rule,
    unix_ms: u64,
) -> Result<(Vec<(Labels, f64)>, bool), Failure> {
    let reader = &SeriesStore::of(host).reader().await?;
    let acquiring = timeout(QUERY_TIMEOUT, BlockingWorkPermit::acquire(&RULE_SLOTS));
    let (rule, slot) =
        (rule.clone(), acquiring.await.map_err(|_| "the queries of other rules take too long")?);
    let (query, covers_absent_for) = slot.run_blocking(move || parse_query(&rule)).await??;
    let query = &query;
    // As a writer: dashboards can neither take the writers' share of the memory nor stand in their queue.
    let account = host.memory().account("metrics alerts", MemoryClass::Write);
    let run =
        |meter| async move { query.instant(&reader.clone().with_meter(&meter), unix_ms.cast_signed()).await };
    match MemoryMeter::run(&account, run).await? {
        QueryResult::Vector(series) => Ok((series, covers_absent_for)),
        QueryResult::Scalar(value) => Ok((vec![(Labels::from_pairs([]), value)], false)),
        _ => Err("the query gives neither an instant vector nor a scalar".into()),
    }
}

impl<'a> EvaluationRound<'a> {
    async fn read(host: &'a Host, name: &'a str) -> Result<Self, Failure> {
        let space = existing_space(host);
        let (rule, state) = tokio::try_join!(
            StoredRecord::read(&space, format!("{RULES}{name}")),
            StoredRecord::read(&space, format!("{STATES}{name}")),
        )?;
        // Read last: whoever wrote this state evaluated an earlier time, and whoever writes later fails our condition.
        let time = host.cluster_time().await?;
        Ok(Self { host, space, name, rule, state, time })
    }

    /// Returns the time from this round to the next; `None` if the rule is gone.
    async fn run(&self, availability: &StoreAvailability) -> Result<Option<Duration>, Failure> {
        let Some(digest) = self.rule.digest else {
            return Ok(self.replace_rule(None).await?.then_some(Duration::ZERO));
        };
        // An admin may have written the key directly. The old alerts then stay as they are.
        let rule = self.rule.value.as_ref().ok_or("its key does not hold a rule")?;
        let is_known = self.state.value.as_ref().is_some_and(|state| state.rule_digest == digest);
        if !is_known && let Some(why) = rule.find_mistake().await? {
            return Err(why.into());
        }
        match &self.state.value {
            Some(state) if is_known => self.evaluate(state.clone(), availability).await?,
            Some(state) => {
                self.replace_rule(Some(RuleState::new(rule.clone(), digest, state.last_number))).await?;
                return Ok(Some(Duration::ZERO));
            }
            None => self.evaluate(RuleState::new(rule.clone(), digest, 0), availability).await?,
        }
        Ok(Some(Duration::from_millis(rule.interval().ms)))
    }

    async fn evaluate(&self, mut state: RuleState, availability: &StoreAvailability) -> Result<(), Failure> {
        let (time, available_ms) = (self.time, availability.available_ms());
        let events = match run_query(self.host, &state.rule, time.agreed_unix_ms()).await {
            Ok((series, covers_absent_for)) => {
                state.observe(&Observation { series, covers_absent_for, time, available_ms })
            }
            Err(error) => {
                if state.failure.is_none() {
                    tracing::warn!(rule = self.name, %error, "the query of an alert rule failed; its alerts stay as they are");
                }
                state.fail(&error.to_string(), time);
                AlertEventBatch::default()
            }
        };
        let notifications = Notification::from_events(self.name, &mut state, &events.events, time);
        if self.state.value.as_ref() != Some(&state) {
            let destinations = if notifications.is_empty() { Vec::new() } else { state.rule.destinations() };
            self.commit(Some(&state), &destinations, |outbox| outbox.push(&notifications, &events)).await?;
        }
        Ok(())
    }

    /// Resolves the stored alerts towards their rule's destinations, and leaves `next` as the state. False if there was no state.
    async fn replace_rule(&self, mut next: Option<RuleState>) -> Result<bool, Failure> {
        let Some(mut old) = self.state.value.clone() else {
            if self.state.digest.is_some() {
                self.commit(None, &[], |_| 0).await?;
            }
            return Ok(false);
        };
        let events = old.resolve_all(if next.is_some() {
            ResolveReason::RuleChanged
        } else {
            ResolveReason::RuleDeleted
        });
        let notifications = Notification::from_events(self.name, &mut old, &events.events, self.time);
        if let Some(next) = &mut next {
            next.last_number = old.last_number;
        }
        let kept = next.as_ref().map(|next| next.rule.destinations()).unwrap_or_default();
        let update = |outbox: &mut Outbox| {
            let dropped = outbox.push(&notifications, &events);
            if !kept.contains(&outbox.destination) {
                outbox.retire(self.time);
            }
            dropped
        };
        self.commit(next.as_ref(), &old.rule.destinations(), update).await?;
        Ok(true)
    }

    /// Writes the state and the outboxes of `destinations` atomically, unless the rule or the state has changed since they were
    /// read. `update` returns how many notifications it has dropped.
    async fn commit(
        &self,
        state: Option<&RuleState>,
        destinations: &[Destination],
        update: impl Fn(&mut Outbox) -> u64,
    ) -> Result<(), client::Error> {
        let guarded = self.state.guard(self.rule.guard(self.space.transaction()));
        let state_write = match state {
            Some(state) => guarded.put(&self.state.key, to_json(state)),
            None => guarded.delete(&self.state.key),
        };
        for _ in 0..COMMIT_ATTEMPTS_MAX {
            let (mut transaction, mut dropped) = (state_write.clone(), 0);
            for destination in destinations {
                let mut stored = StoredRecord::read(&self.space, outbox_key(self.name, destination)).await?;
                let mut outbox =
                    stored.value.take().unwrap_or_else(|| Outbox::new(self.name, destination.clone()));
                dropped += update(&mut outbox);
                transaction = stored.replace(transaction, &outbox);
            }
            if transaction.commit().await?.held {
                if dropped > 0 {
                    tracing::warn!(
                        rule = self.name,
                        dropped,
                        "an alert rule's outbox is full; its oldest notifications were dropped"
                    );
                }
                break;
            }
        }
        Ok(())
    }
}

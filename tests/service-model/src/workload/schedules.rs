//! A cron schedule that publishes a message every few seconds. Clients read its runs and count its messages.

use super::topics::subscribe;
use crate::cluster::Port;
use crate::context::Context;
use crate::model::schedule::{self, History, Run};
use crate::model::{LIVENESS_TIMEOUT, Span};
use crate::protocol::unexpected;
use crate::report::Report;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const SCHEDULE: &str = "/v1/schedule/ticks";

/// A live topic: a persistent one would drop the second message of a time that runs twice.
const TOPIC: &str = "ticks";

/// The periods that a cron expression can have, in seconds.
const PERIODS_S: [u64; 5] = [2, 5, 10, 30, 60];

/// A long run uses a longer period, so that all runs fit into the schedule's record of 1,000.
const RUNS_MAX: u64 = 300;

pub(super) async fn prepare(context: &Context) -> io::Result<()> {
    let seconds = match period_s(context) {
        60 => "0".to_owned(),
        period_s => format!("*/{period_s}"),
    };
    let when = json!({"cron": format!("{seconds} * * * * *")});
    let schedule =
        json!({"when": when, "do": {"message": {"topic": TOPIC}}, "overlap": "allow", "keep": 1_000});
    context.retry_http("PUT", SCHEDULE, &schedule.to_string()).await?;
    let has_run = |node| async move {
        list_runs(context, node)
            .await?
            .pop()
            .map(drop)
            .ok_or_else(|| io::Error::other("the schedule has not run yet"))
    };
    // A short run may be over before another node has taken the schedule from a paused one, so it begins with a run to check.
    if period_s(context) == PERIODS_S[0] { context.retry(has_run).await } else { Ok(()) }
}

pub(super) async fn run(context: &Context) -> Report {
    let origin_wall_ms = context.cluster.true_wall_ms() - context.now().as_millis() as u64;
    let mut history = History { period_ms: period_s(context) * 1_000, origin_wall_ms, ..History::default() };
    let counts: Vec<AtomicU64> = (0..context.node_count).map(|_| AtomicU64::new(0)).collect();
    let subscribers =
        join_all((0..context.node_count).map(|node| count_messages(context, node, &counts[node])));
    tokio::select! {
        biased;
        () = observe(context, &mut history) => {}
        _ = subscribers => unreachable!("subscribers run until they are dropped"),
    }
    history.messages = counts.iter().map(|count| count.load(Ordering::Relaxed)).max().unwrap_or(0);
    let failure = finish(context, &mut history).await.err();
    let mut verdict = schedule::check(&history, &context.timeline(), context.duration);
    verdict.violations.extend(failure.map(|error| format!("the last runs do not end: {error}")));
    Report::of("schedule", verdict)
}

fn period_s(context: &Context) -> u64 {
    PERIODS_S.into_iter().find(|period_s| context.duration.as_secs() / period_s <= RUNS_MAX).unwrap_or(60)
}

/// Reads the runs until one has followed the last fault.
async fn observe(context: &Context, history: &mut History) {
    let timeout = Duration::from_millis(history.period_ms) + LIVENESS_TIMEOUT;
    while context.is_running()
        || !(history.has_recovered(context.duration) || context.now() > context.duration + timeout)
    {
        let node = context.pick_node();
        if let (span, Some(runs)) = context.call(node, list_runs(context, node)).await {
            history.listings.push((span, runs));
        }
        context.sleep_ms(history.period_ms / 3..=history.period_ms / 2).await;
    }
}

/// Pauses the schedule and reads its runs after the last has ended, so that the history has a run for each message.
async fn finish(context: &Context, history: &mut History) -> io::Result<()> {
    context.retry_http("POST", &format!("{SCHEDULE}/pause"), "").await?;
    let sent = context.now();
    let list_when_idle = |node| async move {
        let schedule = context.http(node, Port::Http, "GET", SCHEDULE, "").await?.json()?;
        match schedule["state"]["runs"].as_array().is_some_and(Vec::is_empty) {
            true => list_runs(context, node).await,
            false => Err(unexpected(&schedule["state"]["runs"])),
        }
    };
    let runs = context.retry(list_when_idle).await?;
    history.listings.push((Span { sent, received: context.now() }, runs));
    Ok(())
}

async fn list_runs(context: &Context, node: usize) -> io::Result<Vec<Run>> {
    let runs = context.http(node, Port::Http, "GET", &format!("{SCHEDULE}/runs"), "").await?.json_list()?;
    let parse = |run: &Value| {
        let outcome = run["outcome"].as_str()?.to_owned();
        Some(Run { due_ms: run["at_ms"].as_u64()?, outcome, attempts: run["attempts"].as_u64()? })
    };
    runs.iter().map(|run| parse(run).ok_or_else(|| unexpected(run))).collect()
}

async fn count_messages(context: &Context, node: usize, count: &AtomicU64) {
    loop {
        context.ok(node, receive_messages(context, node, count).await);
        context.sleep_ms(100..=300).await;
    }
}

async fn receive_messages(context: &Context, node: usize, count: &AtomicU64) -> io::Result<()> {
    let mut connection = subscribe(context, node, TOPIC).await?;
    loop {
        let is_message = connection.read_line().await?.starts_with("MSG ");
        count.fetch_add(is_message.into(), Ordering::Relaxed);
    }
}

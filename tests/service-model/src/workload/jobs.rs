//! What workers do: orders, MapReduce jobs, and a stream job that counts the messages of a topic.

use super::topics::make_persistent;
use crate::cluster::Port;
use crate::context::Context;
use crate::model::Verdict;
use crate::model::orders::{self, Order, OrderEnd};
use crate::protocol::unexpected;
use crate::report::Report;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::io;
use std::time::Duration;

const ORDER_CLIENTS: usize = 2;

/// Each attempt has this time limit. No attempt comes near it, unless a wrong clock measures it.
const ATTEMPT_MS_MAX: u64 = 600_000;

const STREAM_TOPIC: &str = "events";
const STREAM_RETENTION: Duration = Duration::from_secs(1_800);

/// The key to which the stream job writes its count.
const STREAM_RESULT: &str = "/v1/kv/totals/event";

pub(super) async fn run_orders(context: &Context) -> io::Result<Report> {
    let orders = join_all((0..ORDER_CLIENTS).map(|client| submit_orders(context, client))).await;
    let Some(orders) = orders.into_iter().collect::<Option<Vec<_>>>() else { return Ok(Report::default()) };
    Ok(Report::of("work orders", orders::check(&orders.concat(), &context.cluster.executions()?)))
}

/// Submits one order after another; `None` if the driver has no workers.
async fn submit_orders(context: &Context, client: usize) -> Option<Vec<Order>> {
    let mut orders = Vec::new();
    while context.is_running() {
        let (name, attempts_max) = (format!("order-{client}-{}", orders.len()), context.random(1..=3));
        let mut order = context.cluster.work_order(&name)?;
        order["name"] = json!(name);
        order["attempts_max"] = json!(attempts_max);
        order["time_max_ms"] = json!(ATTEMPT_MS_MAX);
        let job = format!("/v1/work/jobs/{name}");
        let ended = async {
            context.retry_http("POST", &job, &json!([order]).to_string()).await?;
            await_end(context, &format!("{job}/tasks/{name}")).await
        };
        let end = ended.await.ok().and_then(|task| {
            Some(OrderEnd { is_done: task["state"] == "done", attempts: task["attempt"].as_u64()? })
        });
        orders.push(Order { name, attempts_max, end });
        context.sleep_ms(500..=2_500).await;
    }
    Some(orders)
}

/// Polls a task or a job until it has ended. It may take until the faults are over.
async fn await_end(context: &Context, path: &str) -> io::Result<Value> {
    loop {
        context.sleep_ms(600..=1_200).await;
        let state = context.retry_http("GET", path, "").await?.json()?;
        if ["done", "failed", "cancelled"].iter().any(|end| state["state"] == *end) {
            return Ok(state);
        }
        if context.is_overdue() {
            return Err(unexpected(state));
        }
    }
}

/// Counts words in one job after another. A lost worker does not fail a job, so each must succeed.
pub(super) async fn run_mapreduce(context: &Context) -> Report {
    let Some(folder) = context.cluster.output_folder() else { return Report::default() };
    let (mut violations, mut jobs) = (Vec::new(), 0);
    while context.has_time_for(Duration::from_secs(8)) {
        let (path, output) = (format!("/v1/mapreduce/jobs/count-{jobs}"), format!("{folder}/count-{jobs}"));
        let job =
            json!({"map": "words", "reduce": "count", "input": ["space:default/text/"], "output": output});
        let ended = async {
            context.retry_http("PUT", "/v1/kv/text/1", "to be or not to be").await?;
            context.retry_http("PUT", &path, &job.to_string()).await?;
            await_end(context, &path).await
        };
        match ended.await {
            Ok(job) if job["state"] == "done" => {}
            Ok(job) => violations.push(format!("a job failed: {job}")),
            Err(error) => violations.push(format!("a job never ended: {error}")),
        }
        jobs += 1;
        context.sleep_ms(4_000..=12_000).await;
    }
    Report::of("MapReduce", Verdict::from_iter(violations).with_count("jobs", jobs, 1))
}

pub(super) async fn prepare_stream(context: &Context) -> io::Result<()> {
    make_persistent(context, STREAM_TOPIC, STREAM_RETENTION).await?;
    let job = json!({
        "name": "totals",
        "key": "kind",
        "source": {"topic": STREAM_TOPIC},
        "aggregate": {"count": "count"},
        "sink": {"keys": "totals/"},
    });
    let job = &job.to_string();
    // The service refuses a job that runs already, as it does after a lost reply.
    let start = |node| async move {
        match context.http(node, Port::Http, "GET", "/v1/stream/jobs/totals", "").await?.found()? {
            true => Ok(()),
            false => {
                context.http(node, Port::Http, "POST", "/v1/stream/jobs", job).await?.success().map(drop)
            }
        }
    };
    context.retry(start).await
}

/// Publishes records, each under a stamp and until a node acknowledges it. The job must count each exactly once.
pub(super) async fn run_stream(context: &Context) -> Report {
    let mut published = 0;
    let counted = async {
        while context.is_running() {
            let path = format!("/v1/pubsub/topics/{STREAM_TOPIC}?stamp={published}");
            context.retry_http("POST", &path, r#"{"kind":"event"}"#).await?;
            published += 1;
            context.sleep_ms(1_000..=2_000).await;
        }
        context.retry(|node| read_final_count(context, node, published)).await
    };
    let violation = match counted.await {
        Ok(counted) => {
            (counted != published).then(|| format!("the job counted {counted} of {published} records"))
        }
        Err(error) => Some(format!("the job has not counted {published} records: {error}")),
    };
    Report::of("stream job", Verdict::from_iter(violation).with_count("records", published as usize, 2))
}

/// The job's count, once it has reached the number of published records.
async fn read_final_count(context: &Context, node: usize, published: u64) -> io::Result<u64> {
    let result = context.http(node, Port::Http, "GET", STREAM_RESULT, "").await?.json()?;
    result["count"].as_u64().filter(|count| *count >= published).ok_or_else(|| unexpected(&result))
}

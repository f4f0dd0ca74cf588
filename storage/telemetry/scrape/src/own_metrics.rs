//! Stores this node's own `/metrics`, and how many log lines and samples it has accepted and dropped.
//!
//! The node needs no quorum to read them. They wait in a queue of their own while the cluster is unavailable.

use crate::exposition::ExpositionFormat;
use crate::fetch::FetchedPage;
use crate::recorder::ScrapeRecorder;
use crate::schedule::ScrapeSchedule;
use service_host::{Failure, Host};
use service_lines::LineStore;
use service_metrics_definitions::has_level_4;
use service_segments::SenderReport;
use service_series::intake::SampleQueue;
use service_series::{Labels, SeriesStore};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const JOB: &str = "flotilla";

/// How often a node that cannot record yet tries again.
const START_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Records for ever. `queue` outlives the task, which restarts after a pause of the process.
pub async fn record_own_metrics(queue: SampleQueue, host: Host, interval_ms: u64) -> Result<(), Failure> {
    let instance = format!("node-{}", host.node().0);
    let labels = Labels::from_pairs([("job", JOB), ("instance", &instance)]);
    let sender = format!("{JOB}@{instance}");
    // All nodes record at the same times, so that their series can be compared sample by sample.
    let mut schedule = ScrapeSchedule::new(0);
    let mut recorder = ScrapeRecorder::new(labels);
    let address = wait_until_recordable(&host).await;
    loop {
        let (time_ms, began) = (schedule.wait_until_due(&queue, interval_ms).await, Instant::now());
        let page = read_page(&host, &address).await;
        recorder.set_normalizes_bounds(has_level_4(&host));
        let scrape = recorder.record(time_ms, began.elapsed(), page).await?;
        if let Some(error) = scrape.error {
            tracing::debug!(node = %host.node(), error, "cannot read this node's metrics");
        }
        queue.push_within(Duration::from_millis(interval_ms / 2), &sender, time_ms, scrape.batch).await;
    }
}

/// Returns this node's address, once it answers there and the cluster's level has the store.
async fn wait_until_recordable(host: &Host) -> String {
    loop {
        if SeriesStore::of(host).check_supported().is_ok()
            && let Ok(Some(node)) = host.listed().await
            && host.look(&node.http, "/metrics").await.is_ok()
        {
            return node.http;
        }
        sleep(START_RETRY_DELAY).await;
    }
}

async fn read_page(host: &Host, address: &str) -> Result<FetchedPage, String> {
    let mut body = Vec::from(host.look(address, "/metrics").await.map_err(|error| error.to_string())?);
    body.extend(format_totals("logs", &LineStore::of(host).senders().totals()).bytes());
    body.extend(format_totals("metrics", &SeriesStore::of(host).senders().totals()).bytes());
    Ok(FetchedPage::plain(body, ExpositionFormat::Prometheus))
}

fn format_totals(store: &str, totals: &SenderReport) -> String {
    let accepted = format!("flotilla_telemetry_accepted_total{{store=\"{store}\"}} {}\n", totals.accepted);
    let dropped = totals.dropped.iter().map(|(reason, items)| {
        format!("flotilla_telemetry_dropped_total{{store=\"{store}\",reason=\"{reason}\"}} {items}\n")
    });
    std::iter::once(accepted).chain(dropped).collect()
}

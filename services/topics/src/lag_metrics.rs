//! Exports the lag of consumer groups as metrics. They name topics and groups, so only a caller that reads all topics gets them.
//!
//! A scrape cannot wait for the cluster, so it reports the last measurement. A node measures only while it is being scraped.

use crate::lag::{GroupLag, LagByTopic, measure_lag, scan_positions};
use crate::lookup::to_problem;
use common::sort::SortIndirect;
use futures_util::FutureExt;
use parking_lot::Mutex;
use service_host::prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use service_host::prometheus_client::metrics::MetricType;
use service_host::{Caller, Failure, Host, MemoryClass, Problem, Right, Task, count_scans, with_state};
use service_partitions::Log;
use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The pause between two measurements, and the time limit of each.
const INTERVAL: Duration = Duration::from_secs(15);

/// How many measurements follow a scrape. They outlast the five minutes after which Prometheus drops a series.
const MEASUREMENTS_PER_SCRAPE: usize = 24;

/// The most pairs of a group and a topic that are exported.
const SERIES_MAX: usize = 2_000;

/// Registers the gauges, and returns the task that measures them.
pub(crate) fn register(host: &Host) -> Task {
    let state = Arc::new(LagExport::default());
    for (figure, name, help) in [
        (
            LagFigure::Records,
            "consumer_lag_records",
            "Offsets between a group's commits and the end of a topic",
        ),
        (
            LagFigure::Seconds,
            "consumer_lag_seconds",
            "Age of the oldest record that a group has not committed",
        ),
        (LagFigure::IsComplete, "consumer_lag_complete", "Whether the lag of every group is reported"),
    ] {
        let may_see = |caller: &Caller| caller.may_access_topic(Right::Read, "").is_ok();
        host.register_cluster_metric(name, help, LagGauge { state: state.clone(), figure }, may_see);
    }
    Task::on_every_node("measure-lag", with_state(&state, measure_while_scraped))
}

#[derive(Debug, Default)]
struct LagExport {
    latest: Mutex<LagMeasurement>,
    scraped: Notify,
}

#[derive(Debug, Default)]
struct LagMeasurement {
    series: Vec<LagSeries>,
    is_complete: bool,
}

#[derive(Debug)]
struct LagSeries {
    topic: String,
    group: String,
    lag: GroupLag,
}

#[derive(Debug, PartialEq, Eq)]
enum LagFigure {
    Records,
    Seconds,
    IsComplete,
}

#[derive(Debug)]
struct LagGauge {
    state: Arc<LagExport>,
    figure: LagFigure,
}

impl EncodeMetric for LagGauge {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let latest = self.state.latest.lock();
        if self.figure == LagFigure::IsComplete {
            self.state.scraped.notify_one();
            return encoder.encode_gauge(&u32::from(latest.is_complete));
        }
        for LagSeries { topic, group, lag } in &latest.series {
            let value = if self.figure == LagFigure::Records { lag.offsets } else { lag.age_ms / 1_000 };
            let labels = [("topic", topic.as_str()), ("consumer_group", group.as_str())];
            encoder.encode_family(&labels)?.encode_gauge(&value)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}

impl LagMeasurement {
    /// Keeps the groups that are furthest behind. A sum that lacks a partition would be too low, so it is left out.
    fn new(lags: LagByTopic, is_truncated: bool) -> Self {
        let mut series = Vec::new();
        for (topic, groups) in lags {
            series.extend(groups.into_iter().map(|(group, lag)| LagSeries {
                topic: topic.clone(),
                group,
                lag,
            }));
        }
        let measured = series.len();
        series.retain(|series| !series.lag.is_partial);
        series.sort_indirect_by_key(|series| Reverse(series.lag.offsets));
        series.truncate(SERIES_MAX);
        Self { is_complete: !is_truncated && series.len() == measured, series }
    }
}

async fn measure_while_scraped(state: Arc<LagExport>, host: Host) -> Result<(), Failure> {
    loop {
        if state.scraped.notified().now_or_never().is_none() {
            *state.latest.lock() = LagMeasurement::default();
            state.scraped.notified().await;
        }
        for _ in 0..MEASUREMENTS_PER_SCRAPE {
            let measurement = match timeout(INTERVAL, measure(&host)).await {
                Ok(Ok(measurement)) => measurement,
                failure => {
                    tracing::debug!(?failure, "the lag of consumer groups was not measured");
                    LagMeasurement::default()
                }
            };
            *state.latest.lock() = measurement;
            sleep(INTERVAL).await;
        }
    }
}

async fn measure(host: &Host) -> Result<LagMeasurement, Problem> {
    let (log, account) = (Log::of(host), host.memory().account("topics reads", MemoryClass::Read));
    let (topics, _memory) = count_scans(&account, log.list_topics()).await;
    let topics = topics.map_err(to_problem)?;
    if topics.is_empty() {
        return Ok(LagMeasurement { series: Vec::new(), is_complete: true });
    }
    let (positions, is_truncated) = scan_positions(host, &topics).await?;
    Ok(LagMeasurement::new(measure_lag(host, positions).await?, is_truncated))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The largest lags are exported, and a measurement that leaves any out says so.
    #[test]
    fn omissions_are_reported() {
        let measure = |groups: usize, is_partial| {
            let lags = (0..groups as u64)
                .map(|offsets| (offsets.to_string(), GroupLag { offsets, age_ms: 0, is_partial }));
            let measurement = LagMeasurement::new([("topic".to_owned(), lags.collect())].into(), false);
            (measurement.series.last().map(|series| series.lag.offsets), measurement.is_complete)
        };
        assert_eq!(measure(SERIES_MAX, false), (Some(0), true));
        assert_eq!(measure(SERIES_MAX + 5, false), (Some(5), false));
        assert_eq!(measure(1, true), (None, false));
    }
}

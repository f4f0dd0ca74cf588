//! Samples that a full cluster refuses.

use super::{MINUTE, START_MS, SeriesNodes, labels};
use proto::Code;
use service_series::{OverflowLane, Sample, SampleBatch, Selection, SeriesStoreConfig};
use std::time::Duration;
use tokio::time::sleep;

/// Every node sees the newest refused samples of the others, and that data is missing. They take bounded room, and leave nothing behind.
#[tokio::test(start_paused = true)]
async fn a_full_cluster_shows_its_newest_samples() {
    let mut nodes = SeriesNodes::new(1, SeriesStoreConfig::default());
    let incomplete_until_ms =
        async |nodes: &SeriesNodes| nodes.engine(3).reader().await.unwrap().incomplete_until_ms();
    nodes.cluster.refuse_journals(true);
    for second in 0..150_u32 {
        let sample = Sample { time_ms: START_MS + 1_000 * i64::from(second), value: second.into() };
        let mut batch = SampleBatch::new().with_overflow(OverflowLane::Nodes);
        batch.push(&labels(0), sample);
        let result = nodes.engine(u64::from(1 + second % 2)).append("test", START_MS as u64, batch).await;
        assert_eq!(result.unwrap_err().code, Code::InsufficientStorage);
        assert_eq!(nodes.select(Selection::default()).await[0].samples.last(), Some(&sample));
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!((nodes.count_keys("/overflow/"), incomplete_until_ms(&nodes).await), (128, u64::MAX));

    nodes.cluster.refuse_journals(false);
    nodes.append(vec![(labels(1), Sample { time_ms: START_MS, value: 1.0 })]).await;
    assert!((1..u64::MAX).contains(&incomplete_until_ms(&nodes).await));
    sleep(11 * MINUTE).await;
    assert_eq!((incomplete_until_ms(&nodes).await, nodes.count_keys("overflow")), (0, 0));
    assert_eq!(nodes.select(Selection::default()).await.len(), 1);
}

/// A refused sample hides none that was acknowledged, before or after it.
#[tokio::test(start_paused = true)]
async fn refused_samples_replace_nothing() {
    let mut nodes = SeriesNodes::new(1, SeriesStoreConfig::default());
    let sample = |offset_ms: i64, value: f64| Sample { time_ms: START_MS + offset_ms, value };
    nodes.append(vec![(labels(0), sample(0, 1.0))]).await;
    nodes.cluster.refuse_journals(true);
    let mut batch = SampleBatch::new().with_overflow(OverflowLane::Pushed);
    (0..3).for_each(|offset_ms| batch.push(&labels(0), sample(offset_ms, 9.0)));
    let result = nodes.engine(1).append("test", START_MS as u64, batch).await;
    assert_eq!(result.unwrap_err().code, Code::InsufficientStorage);
    nodes.cluster.refuse_journals(false);
    nodes.append(vec![(labels(0), sample(1, 2.0))]).await;
    assert_eq!(
        nodes.select(Selection::default()).await[0].samples,
        [sample(0, 1.0), sample(1, 2.0), sample(2, 9.0)]
    );
}

//! Deleting series while nodes die, replies are lost and maintainers merge the same blocks.

use super::{DAY_MS, MINUTE, START_MS, SeriesNodes, labels};
use crate::{Victims, run, seeds};
use service_series::{MatchOp, Matcher, Sample, Selection, SeriesStoreConfig};
use std::ops::RangeInclusive;
use std::time::Duration;
use test_support::rounds;
use tokio::time::sleep;

impl SeriesNodes {
    /// `times` must not divide a rollup.
    async fn delete(&mut self, hosts: &[usize], times: RangeInclusive<i64>) {
        let selector = |host: &usize| vec![Matcher::new("host", MatchOp::Equal, &host.to_string()).unwrap()];
        self.retry(async |store| store.delete(hosts.iter().map(selector).collect(), times.clone()).await)
            .await;
        self.expected.retain(|(of, time_ms), _| {
            !(times.contains(time_ms) && hosts.iter().any(|it| labels(*it) == *of))
        });
    }
}

/// Exactly the named samples go, from the journal, from samples and from rollups. What is sent afterwards stays.
#[test]
fn deleted_samples_never_return() {
    for seed in seeds(1, 1) {
        run(async {
            let config =
                SeriesStoreConfig { seal_age: Duration::from_secs(20), ..SeriesStoreConfig::default() };
            let (mut nodes, days_ago) = (SeriesNodes::new(seed, config), [0, 1, 20, 21]);
            nodes.cluster.lose_replies(10);
            nodes.cluster.apply_lost_transactions_late();
            for round in 0..rounds(40, 10) {
                nodes.append_random(60, &days_ago).await;
                sleep([Duration::ZERO, MINUTE, 17 * MINUTE][round % 3]).await;
                nodes.append_random(60, &days_ago).await;
                if nodes.cluster.cancel_kill().is_none() {
                    nodes.cluster.kill_after_steps(nodes.cluster.below(100) as u64, Victims::Actor);
                }
                let edge_ms = (START_MS - days_ago[nodes.cluster.below(4)] * DAY_MS) / 3_600_000 * 3_600_000;
                let times = [i64::MIN..=i64::MAX, i64::MIN..=edge_ms, edge_ms + 1..=i64::MAX];
                let (hosts, times) =
                    ([nodes.cluster.below(5), nodes.cluster.below(5)], times[nodes.cluster.below(3)].clone());
                nodes.delete(&hosts, times).await;
                nodes.check_totals().await;
            }
            nodes.delete(&[0, 1, 2, 3, 4], i64::MIN..=i64::MAX).await;
            nodes.settle(0).await;
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_rollup_that_reaches_into_the_range_is_deleted_whole() {
    let mut nodes = SeriesNodes::new(1, SeriesStoreConfig::default());
    let minute_ms = (START_MS / DAY_MS - 20) * DAY_MS;
    let samples = [10, 20, 30, 70].map(|seconds| Sample { time_ms: minute_ms + seconds * 1000, value: 1.0 });
    nodes.append(samples.map(|sample| (labels(0), sample)).into()).await;
    nodes.settle(1).await;
    nodes.delete(&[0], minute_ms + 15_000..=minute_ms + 25_000).await;
    let rollups = nodes.select(Selection::default()).await.remove(0).rollups;
    assert_eq!(Vec::from_iter(rollups.iter().map(|rollup| rollup.last_ms)), [minute_ms + 70_000]);
}

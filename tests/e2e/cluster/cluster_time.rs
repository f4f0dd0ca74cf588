//! The cluster's clock on real nodes, under wrong wall clocks, restarts, restores and callers who disturb its lease.

use crate::support::{ClusterExt, RunExt, until, until_some};
use client::{ClusterTime, LeaseId};
use serde_json::Value;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tests::{Cluster, Shape, WallClock};
use tokio::time::Instant;

const HOUR_MS: i64 = 3_600_000;

/// Far more than a busy machine makes of a round trip, and far less than any offset in these tests.
const SLACK_MS: u64 = 30_000;

/// A cluster whose nodes' clocks are so far ahead from their start.
async fn skewed(offsets_ms: &[i64]) -> (Cluster, Vec<WallClock>) {
    let nodes = u16::try_from(offsets_ms.len()).expect("a few nodes");
    let mut cluster = Cluster::prepare(&Shape { nodes, groups: 1, ..Shape::default() });
    let clocks = (1..).zip(offsets_ms).map(|(id, offset_ms)| cluster.shift_clock(id, *offset_ms)).collect();
    cluster.start_all().await;
    (cluster, clocks)
}

async fn time_at(cluster: &Cluster, id: usize) -> ClusterTime {
    let answer =
        until_some("the node tells the time", || cluster.nodes()[id - 1].get_json("/v1/services/time"));
    serde_json::from_value(answer.await).expect("a cluster time")
}

#[expect(clippy::disallowed_methods, reason = "the test's own clock is the true time")]
fn true_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis())
        .expect("a time")
}

#[track_caller]
fn assert_near(ms: u64, expected_ms: u64) {
    assert!(ms.abs_diff(expected_ms) < SLACK_MS, "{ms} is not near {expected_ms}");
}

/// A node whose clock is 12 hours ahead reports it in its log, `status`, `doctor` and metrics. It still returns the true
/// time: when queried first, when another node is down, and when it restarts during that outage.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_clock_is_outvoted_and_reported() {
    let (mut cluster, clocks) = skewed(&[0, 12 * HOUR_MS, 0]).await;
    assert_near(time_at(&cluster, 2).await.earliest_ms(), true_ms());
    let status = until_some("status names the node", || async {
        Some(cluster.cli().run("status").await.text()).filter(|status| status.contains("n2: clock is 43"))
    });
    let status = status.await;
    assert!(
        status.contains("s ahead of most nodes'") && status.matches(": clock is").count() == 1,
        "{status}"
    );
    let doctor = cluster.cli().run("doctor").await.text();
    assert!(doctor.contains("n2's clock is 43"), "{doctor}");
    assert!(cluster.api(2).page("/metrics").await.contains("\nflotilla_clock_skew_seconds 43"));
    let warns: Vec<bool> =
        cluster.nodes().iter().map(|node| node.log().contains("this node's clock is")).collect();
    assert_eq!(warns, [false, true, false]);

    cluster.node(3).stop().await;
    assert_near(time_at(&cluster, 2).await.agreed_unix_ms(), true_ms());
    cluster.node(2).stop().await;
    cluster.node(2).start();
    for id in [2, 1] {
        let time = time_at(&cluster, id).await;
        assert_near(time.earliest_ms(), true_ms());
        assert_near(time.agreed_unix_ms(), true_ms());
    }
    cluster.start_all().await;
    let says = async |words: &str| cluster.nodes()[1].log().matches(words).count();
    until("n2 warns again", async || says("this node's clock is").await >= 2).await;
    clocks[1].set(0);
    until("n2 is content", async || says("clock agrees with most").await > 0).await;
}

/// Cluster time neither follows a single node's only clock nor a caller who revokes its lease. It stands still while the
/// cluster is down, where the time of day goes on, and a restored cluster keeps that lag.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_time_is_continuous() {
    let (mut cluster, clocks) = skewed(&[-24 * HOUR_MS]).await;
    let (started, first) = (Instant::now(), time_at(&cluster, 1).await);
    let expected_ms = || first.advanced_by(started.elapsed()).latest_ms();
    clocks[0].set(365 * 24 * HOUR_MS);
    until("the step is noticed", async || cluster.nodes()[0].log().contains("was paused")).await;
    let time = time_at(&cluster, 1).await;
    assert!((first.earliest_ms()..=expected_ms()).contains(&time.earliest_ms()), "{first:?} {time:?}");

    // A day passes while the node is down.
    cluster.node(1).kill().await;
    clocks[0].set(0);
    cluster.start_all().await;
    let time = time_at(&cluster, 1).await;
    assert!((first.earliest_ms()..=expected_ms()).contains(&time.earliest_ms()), "{first:?} {time:?}");
    assert_near(time.agreed_unix_ms(), true_ms());

    let client = cluster.client().await;
    let lease = async || {
        let anchor = client.space("flotilla-clock").get("clock").await.unwrap().unwrap();
        LeaseId(serde_json::from_slice::<Value>(&anchor.bytes).unwrap()["lease"].as_u64().unwrap())
    };
    let revoked = lease().await;
    client.resume_lease(revoked).await.unwrap().revoke().await.unwrap();
    until("the clock has another lease", async || {
        assert_near(client.time().await.unwrap().earliest_ms(), expected_ms());
        lease().await != revoked
    })
    .await;

    let backup = cluster.path("backup");
    cluster.flotilla(0, &["backup", &backup]).await;
    let (new, _clocks) = skewed(&[0]).await;
    assert_near(time_at(&new, 1).await.earliest_ms(), true_ms());
    // Leases of the same numbers as the old cluster's are not taken for its clock.
    let other = new.client().await;
    other.lease_near("clock", Duration::from_secs(3_600)).await.unwrap();
    new.flotilla(0, &["restore", &backup]).await;
    let restored = until_some("the restored clock is read", || async {
        Some(time_at(&new, 1).await).filter(|time| time.earliest_ms().abs_diff(expected_ms()) < SLACK_MS)
    });
    assert_near(restored.await.agreed_unix_ms(), true_ms());
}

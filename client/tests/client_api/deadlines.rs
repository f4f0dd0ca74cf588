//! Every call ends by its deadline and reports accurately whether it may have taken effect.

use crate::network::{Faults, Network};
use flotilla_client::{Client, Config, Error, FailureOutcome};
use futures_util::FutureExt;
use std::time::Duration;
use tokio::time::Instant;

async fn with_deadline(network: &Network, deadline: Duration) -> Client {
    network.builder(Config { deadline, ..Config::default() }).connect().await.expect("a calm network answers")
}

/// A write to unresponsive nodes ends at its deadline with an unknown outcome; a read never has one.
#[tokio::test(start_paused = true)]
async fn unanswered_calls_end_at_the_deadline() {
    let network = Network::calm();
    let client = with_deadline(&network, Duration::from_secs(7)).await;
    network.state().hung.extend([1, 2, 3]);
    let begun = Instant::now();
    let write = client.put("k", "v").await.unwrap_err();
    assert_eq!(begun.elapsed(), Duration::from_secs(7));
    assert_eq!(write.outcome(), FailureOutcome::Unknown, "{write}");
    let read = client.get("k").await.unwrap_err();
    assert_eq!(begun.elapsed(), Duration::from_secs(14));
    assert_eq!((read.outcome(), read.retryable()), (FailureOutcome::None, true), "{read}");
}

/// A read that fails inside the nodes says why, even if its last attempts time out.
#[tokio::test(start_paused = true)]
async fn a_timeout_hides_no_cause() {
    let network = Network::calm();
    let client = with_deadline(&network, Duration::from_secs(30)).await;
    network.state().lost.insert(b"k");
    let stall = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut state = network.state();
        let groups = state.owners;
        state.stalled.extend(groups);
    };
    let (read, ()) = tokio::join!(client.get("k"), stall);
    let error = read.unwrap_err().to_string();
    assert!(error.contains("value cannot be read from disk"), "{error}");
}

/// An idempotent write has an unknown outcome if every reply was lost, and no effect if no node was reached; a read never
/// has an effect.
#[tokio::test(start_paused = true)]
async fn lost_replies_leave_changes_unsettled() {
    let network = Network::calm();
    let client = with_deadline(&network, Duration::from_secs(7)).await;
    let lease = client.lease(Duration::from_secs(60)).await.unwrap();
    network.state().faults.drop_reply = 1.0;
    let raised = client.raise_sequence("jobs/", 7).await.unwrap_err();
    let revoked = lease.revoke().await.unwrap_err();
    assert_eq!([raised.outcome(), revoked.outcome()], [FailureOutcome::Unknown; 2], "{raised}; {revoked}");
    let read = client.transaction().get("k").commit().await.unwrap_err();
    assert_eq!(read.outcome(), FailureOutcome::None, "{read}");
    network.state().down.extend([1, 2, 3]);
    let raised = client.raise_sequence("jobs/", 7).await.unwrap_err();
    assert_eq!((raised.outcome(), raised.retryable()), (FailureOutcome::None, true), "{raised}");
}

/// Calls succeed and leases are renewed however short the per-attempt timeout is.
#[tokio::test(start_paused = true)]
async fn attempts_may_be_short() {
    let network = Network::new(1, Faults::default());
    for attempt_timeout in [Duration::from_millis(20), Duration::from_micros(500)] {
        let config = Config { attempt_timeout, connect_timeout: attempt_timeout, ..Config::default() };
        let client = network.builder(config).connect().await.unwrap();
        client.put("k", "v").await.unwrap();
        let mut lease = client.lease(Duration::from_secs(10)).await.unwrap();
        network.state().faults.item_refused = 1.0;
        lease.keep_alive().await.unwrap();
        network.state().faults.item_refused = 0.0;
    }
}

/// If no node accepts a connection, the write has no effect.
#[tokio::test(start_paused = true)]
async fn refused_connections_have_no_effect() {
    let network = Network::calm();
    let client = with_deadline(&network, Duration::from_secs(2)).await;
    network.state().down.extend([1, 2, 3]);
    let begun = Instant::now();
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!(begun.elapsed(), Duration::from_secs(2));
    assert!(matches!(error, Error::Unavailable { attempts, .. } if attempts > 3), "{error}");
    network.state().down.clear();
    client.put("k", "v").await.unwrap();
}

/// A call that timed out in the queue, before it was sent, has no effect.
#[tokio::test(start_paused = true)]
async fn what_was_never_sent_has_no_effect() {
    let network = Network::calm();
    let config = Config { batches_per_node: 1, ..Config::default() };
    let client = network.builder(config).connect().await.unwrap();
    network.state().hung.insert(1);
    let ahead = common::task::spawn({
        let client = client.clone();
        async move { client.put("a", "v").await }
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    let hasty = client.with_deadline(Duration::from_millis(100)).unwrap();
    let error = hasty.put("b", "v").await.unwrap_err();
    assert_eq!(error.outcome(), FailureOutcome::None, "{error}");
    network.state().hung.clear();
    ahead.await.unwrap().unwrap();
    assert_eq!((network.value("a"), network.value("b")), ("v".into(), String::new()));
}

/// A queued call is not sent after its deadline, even if its caller has not polled it since.
#[tokio::test(start_paused = true)]
async fn nothing_is_sent_after_its_deadline() {
    let network = Network::calm();
    let config = Config { batches_per_node: 1, ..Config::default() };
    let client = network.builder(config).connect().await.unwrap();
    network.state().faults.delay_max = Duration::from_secs(1);
    let ahead = common::task::spawn({
        let client = client.clone();
        async move { client.put("a", "v").await }
    });
    while network.state().under_way.is_empty() {
        tokio::task::yield_now().await;
    }
    let hasty = client.with_deadline(Duration::from_millis(1)).unwrap();
    let mut late = std::pin::pin!(hasty.put("b", "v"));
    assert!(late.as_mut().now_or_never().is_none());
    ahead.await.unwrap().unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(network.state().batches.len(), 1);
    assert_eq!(late.await.unwrap_err().outcome(), FailureOutcome::None);
}

/// Connecting ends at the deadline too, and a deadline beyond the bound is refused.
#[tokio::test(start_paused = true)]
async fn connecting_has_a_deadline() {
    let network = Network::calm();
    network.state().hung.insert(1);
    let begun = Instant::now();
    let config = Config { deadline: Duration::from_secs(3), ..Config::default() };
    let error = network.builder(config).connect().await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    assert_eq!(begun.elapsed(), Duration::from_secs(3));
    network.state().hung.clear();
    let client = network.client().await;
    let error = client.with_deadline(Duration::from_secs(301)).unwrap_err();
    assert!(matches!(error, Error::Config { field: "deadline", .. }), "{error}");
}

/// Unresponsive seeds are not tried one after another: the client finds the last of three in a fraction of one attempt's
/// timeout.
#[tokio::test(start_paused = true)]
async fn silent_seeds_are_not_waited_for() {
    let network = Network::calm();
    network.state().hung.extend([1, 2]);
    let begun = Instant::now();
    let builder = network.builder(Config::default()).seeds(["n1:1", "n2:1", "n3:1"]);
    builder.connect().await.unwrap();
    assert!(begun.elapsed() < Duration::from_millis(500), "{:?}", begun.elapsed());
    assert_eq!(network.state().view_requests, 3);
}

/// An upload that outlasts the usual attempt timeout on a slow link is sent once, not aborted and retried until the
/// deadline.
#[tokio::test(start_paused = true)]
async fn a_slow_upload_is_not_cut_short() {
    let network = Network::calm();
    let client = network.client().await;
    network.state().faults.bytes_per_second = Some(300 << 10);
    let begun = Instant::now();
    client.put("k", "v".repeat(1 << 20)).await.unwrap();
    assert!(begun.elapsed() > Config::default().attempt_timeout, "{:?}", begun.elapsed());
    assert_eq!(network.state().batches.len(), 1);
}

/// The client waits as long as an overloaded node asks it to.
#[tokio::test(start_paused = true)]
async fn client_backs_off_from_an_overloaded_node() {
    let network = Network::calm();
    let client = network.client().await;
    let body = r#"{"code":"overloaded","detail":"full","retryable":true,"outcome":"none"}"#;
    network.state().refusals.push((429, Some(Duration::from_secs(3)), body));
    let begun = Instant::now();
    client.put("k", "v").await.unwrap();
    assert!(begun.elapsed() >= Duration::from_secs(3), "{:?}", begun.elapsed());
    assert_eq!(network.state().batches.len(), 2);
}

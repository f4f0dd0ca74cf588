//! The writes of many callers in one call: each takes effect as reported, and none is sent for a caller that has left.

use crate::exactly_once::{LATE_MAX, run, stormy};
use crate::network::Network;
use flotilla_client::{Client, Config, SharedWrite, SharedWriteReply};
use futures_util::future::{join, join_all};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

fn put(key: &str) -> SharedWrite {
    SharedWrite::Put(key.to_owned().into(), "v".into())
}

/// How often `key` has been written.
fn writes_of(network: &Network, key: &str) -> u64 {
    network.state().machine.data.get(key.as_bytes()).map_or(0, |(_, version)| *version)
}

/// With lost, repeated and late messages, a write takes effect once if it is reported so, and never if it is returned.
#[test]
fn storms_do_not_repeat_or_lose_shared_writes() {
    let (mut settled, mut returned) = (0, 0);
    for seed in (0..400).step_by(test_support::rounds(1, 3)) {
        run(async {
            let network = stormy(seed);
            let config = Config { seed: Some(seed), deadline: Duration::from_secs(4), ..Config::default() };
            let Ok(client) = network.builder(config).connect().await else { return };
            let mut outcomes = Vec::new();
            for round in 0..4 {
                let keys = Vec::from_iter((0..5).map(|writer| format!("{{k}}{round}{writer}")));
                let replies =
                    client.try_write_together(keys.iter().map(|key| put(key)).collect(), Vec::new()).await;
                settled +=
                    replies.iter().filter(|reply| matches!(reply, SharedWriteReply::Unsettled(_))).count();
                outcomes.extend(
                    keys.into_iter().zip(join_all(replies.into_iter().map(|it| it.settle(None))).await),
                );
            }
            sleep(LATE_MAX * 2).await;
            for (key, reply) in outcomes {
                let allowed = match reply {
                    SharedWriteReply::Written => 1..=1,
                    SharedWriteReply::NotExecuted => 0..=0,
                    SharedWriteReply::Unknown(_) => 0..=1,
                    other => panic!("seed {seed}: {other:?}"),
                };
                returned += usize::from(*allowed.end() == 0);
                assert!(
                    allowed.contains(&writes_of(&network, &key)),
                    "seed {seed}: {key} may have {allowed:?} writes"
                );
            }
        });
    }
    assert!(settled > 50 && returned > 50, "{settled} writes were unsettled, {returned} returned");
}

/// A client that has one call in flight at most.
async fn connect_narrow(network: &Network) -> Client {
    network
        .builder(Config { in_flight_max: 1, ..Config::default() })
        .connect()
        .await
        .expect("a calm network answers")
}

/// A call that waits behind another is not sent if a caller leaves meanwhile, or if it has waited long.
#[tokio::test(start_paused = true)]
async fn a_waiting_call_is_withdrawn() {
    for (wait_ms, departs, is_sent) in [(100, false, true), (100, true, false), (900, false, false)] {
        let (network, flag) = (Network::calm(), Arc::new(AtomicBool::new(false)));
        let client = connect_narrow(&network).await;
        network.state().faults.bytes_per_second = Some(100_000);
        let (earlier, (replies, ())) = join(
            client.put("earlier", vec![0; wait_ms * 100]),
            join(client.try_write_together(vec![put("k")], vec![Arc::default(), flag.clone()]), async {
                sleep(Duration::from_millis(50)).await;
                flag.store(departs, Ordering::Release);
            }),
        )
        .await;
        earlier.expect("the node is only slow");
        assert_eq!(writes_of(&network, "k"), u64::from(is_sent), "{wait_ms} ms");
        assert!(matches!(
            (&replies[0], is_sent),
            (SharedWriteReply::Written, true) | (SharedWriteReply::NotExecuted, false)
        ));
    }
}

/// A write whose attempt got no reply is sent again, unless its caller has left. Its outcome then stays unknown.
#[tokio::test(start_paused = true)]
async fn retries_end_with_their_caller() {
    for departs in [false, true] {
        let (network, flag) = (Network::calm(), Arc::new(AtomicBool::new(false)));
        let client = network.client().await;
        network.state().faults.drop_request = 1.0;
        let reply = client.try_write_together(vec![put("k")], Vec::new()).await.remove(0);
        assert!(matches!(reply, SharedWriteReply::Unsettled(_)), "{reply:?}");
        let (reply, ()) = join(reply.settle(Some(flag.clone())), async {
            sleep(Duration::from_millis(100)).await;
            flag.store(departs, Ordering::Release);
            network.state().faults.drop_request = 0.0;
        })
        .await;
        assert_eq!(writes_of(&network, "k"), u64::from(!departs), "{reply:?}");
        assert!(matches!(
            (&reply, departs),
            (SharedWriteReply::Written, false) | (SharedWriteReply::Unknown(_), true)
        ));
    }
}

/// A write waits out a brief lock. A longer one returns it long before its deadline, unless its outcome has become unknown.
#[tokio::test(start_paused = true)]
async fn a_lock_holds_a_shared_write_only_briefly() {
    for (lock_ms, loses_replies, is_written) in
        [(200, false, true), (2_000, false, false), (2_000, true, true)]
    {
        let network = Network::calm();
        let client = network.client().await;
        network.state().forwarding = true;
        network.state().locked.insert(b"k");
        let reply = client.try_write_together(vec![put("k")], Vec::new()).await.remove(0);
        assert!(matches!(reply, SharedWriteReply::Unsettled(_)), "{reply:?}");
        network.state().faults.drop_reply = f64::from(loses_replies);
        let (reply, ()) = join(reply.settle(None), async {
            sleep(Duration::from_millis(lock_ms)).await;
            network.state().locked.clear();
            network.state().faults.drop_reply = 0.0;
        })
        .await;
        assert_eq!(writes_of(&network, "k"), u64::from(is_written), "{lock_ms} ms: {reply:?}");
        assert!(matches!(
            (&reply, is_written),
            (SharedWriteReply::Written, true) | (SharedWriteReply::Stalled, false)
        ));
    }
}

/// A write that ends because its caller has left or its session is lost reports no stall, although it has met a lock.
#[tokio::test(start_paused = true)]
async fn only_a_lasting_lock_is_a_stall() {
    for departs in [true, false] {
        let (network, flag) = (Network::calm(), Arc::new(AtomicBool::new(false)));
        let client = network.client().await;
        client.put("k", "first").await.expect("the network is calm");
        network.state().locked.insert(b"k");
        let reply = client.try_write_together(vec![put("k")], Vec::new()).await.remove(0);
        assert!(matches!(reply, SharedWriteReply::Unsettled(_)), "{reply:?}");
        let (reply, ()) = join(reply.settle(Some(flag.clone())), async {
            sleep(Duration::from_millis(100)).await;
            flag.store(departs, Ordering::Release);
            network.state().machine.forget_sessions();
            network.state().locked.clear();
        })
        .await;
        assert!(matches!(reply, SharedWriteReply::NotExecuted), "{departs}: {reply:?}");
        assert_eq!(network.value("k"), "first");
    }
}

/// Callers that leave do not make the client doubt the leader.
#[tokio::test(start_paused = true)]
async fn a_cancelled_call_keeps_the_view() {
    let network = Network::calm();
    let client = network.client().await;
    client.put("k", "v").await.expect("a calm network answers");
    let views = network.state().views;
    for _ in 0..3 {
        sleep(Duration::from_millis(300)).await;
        let replies = client.try_write_together(vec![put("k")], vec![Arc::new(AtomicBool::new(true))]).await;
        assert!(matches!(replies[..], [SharedWriteReply::NotExecuted]), "{replies:?}");
        client.put("k", "v").await.expect("a calm network answers");
    }
    assert_eq!((writes_of(&network, "k"), network.state().views), (4, views));
}

//! How fresh reads are, and when they are refused.

use crate::fleet::{Fleet, eventually};
use crate::http_client::Answer;
use crate::settings::{Settings, others};
use reqwest::Method;

fn lag_ms(answer: &Answer) -> u64 {
    answer.header("flotilla-lag-ms").unwrap_or_else(|| panic!("{answer:?}")).parse().unwrap()
}

/// A follower's own read sees whatever was acknowledged before it began, round after round, and says who answered.
#[tokio::test(flavor = "multi_thread")]
async fn follower_reads_see_what_was_acknowledged() {
    let fleet = Fleet::start(Settings::default()).await;
    let leader = fleet.leader(1).await;
    for round in 0..30 {
        assert!(fleet.http_client(leader).put("k", round.to_string()).await.is_done());
        for node in others(&[leader]) {
            let answer = fleet.http_client(node).get("/v1/kv/k?consistency=follower").await;
            assert_eq!((answer.status, answer.text()), (200, round.to_string().as_str()));
            assert_eq!(answer.header("flotilla-node"), Some(node.to_string().as_str()));
            assert_eq!(lag_ms(&answer), 0);
        }
    }
}

/// A partitioned follower rejects reads that promise freshness, serves stale reads with a growing lag up to the caller's
/// limit, and becomes unready; it recovers fully after healing.
#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_follower_knows_its_lag() {
    let fleet = Fleet::start(Settings::default()).await;
    let leader = fleet.leader(1).await;
    let follower = others(&[leader])[0];
    let http_client = fleet.http_client(follower);
    assert!(fleet.http_client(leader).put("k", "before").await.is_done());
    eventually("the follower holds the value", async || {
        let answer = http_client.get("/v1/kv/k?consistency=stale").await;
        (answer.status == 200 && answer.text() == "before").then_some(())
    })
    .await;
    fleet.partition(&[follower]);
    let written = fleet.http_client(leader).put("k", "after").await;
    assert!(written.is_done());
    let token = [("flotilla-token", written.header("flotilla-token").unwrap())];
    let list =
        async || http_client.ask(Method::GET, "/v1/kv?consistency=stale&timeout=500", &token, "").await;
    let listing = list().await;
    assert!([503, 504].contains(&listing.status), "a listing misses its token's write: {listing:?}");
    for consistency in ["linearizable", "follower"] {
        let answer = http_client.get(&format!("/v1/kv/k?consistency={consistency}&timeout=500")).await;
        let (status, _, outcome) = answer.said();
        assert!([503, 504].contains(&status) && outcome == "none", "{consistency}: {answer:?}");
    }
    let first = http_client.get("/v1/kv/k?consistency=stale").await;
    assert_eq!(first.text(), "before");
    eventually("the lag grows", async || {
        let answer = http_client.get("/v1/kv/k?consistency=stale").await;
        (lag_ms(&answer) > lag_ms(&first) + 100).then_some(())
    })
    .await;
    let refused = http_client.get("/v1/kv/k?consistency=stale&max-lag=100").await;
    assert_eq!(refused.said().1, "too_stale");
    assert!(lag_ms(&refused) > 100, "{refused:?}");
    eventually("the follower is not ready", async || {
        (http_client.get("/readyz").await.status == 503).then_some(())
    })
    .await;
    fleet.heal();
    eventually("the follower is fresh again", async || {
        let answer = http_client.get("/v1/kv/k?consistency=stale&max-lag=1000").await;
        (answer.status == 200 && answer.text() == "after").then_some(())
    })
    .await;
    fleet.all_ready().await;
    assert!(list().await.text().contains("after"));
}

/// A replica that was restarted refuses stale reads until it holds again what it has shown before: its reader never
/// goes back in time.
#[tokio::test(flavor = "multi_thread")]
async fn stale_reads_wait_for_recovery() {
    let fleet = Fleet::start(Settings::default()).await;
    for number in 0..40 {
        assert!(fleet.http_client(1).put("k", format!("{number:02}")).await.is_done());
    }
    eventually("n2 shows the last value", async || {
        (fleet.http_client(2).get("/v1/kv/k?consistency=stale").await.text() == "39").then_some(())
    })
    .await;
    fleet.stop_all().await;
    fleet.start_node(2).await;
    for _ in 0..20 {
        let answer = fleet.http_client(2).get("/v1/kv/k?consistency=stale&timeout=20").await;
        // The node forwards the read: to the leader that it remembers, which is down, or it remembers none.
        let (status, code, outcome) = answer.said();
        assert!(
            matches!((status, &*code, &*outcome), (503, "unavailable" | "no_leader", "none")),
            "{answer:?}"
        );
    }
    let ready = fleet.http_client(2).get("/readyz").await;
    assert_eq!(ready.status, 503, "{ready:?}");
    fleet.start_node(1).await;
    eventually("n2 shows the last value again, and never an older one", async || {
        let answer = fleet.http_client(2).get("/v1/kv/k?consistency=stale&timeout=20").await;
        match answer.status {
            200 => assert_eq!(answer.text(), "39"),
            status => assert_eq!(status, 503, "{answer:?}"),
        }
        (answer.status == 200).then_some(())
    })
    .await;
}

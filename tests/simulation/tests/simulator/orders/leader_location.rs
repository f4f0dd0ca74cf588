//! Leaders stay near their quorum, or in the zone that an operator prefers.

use super::cluster::{Cluster, ClusterShape};
use hyper::Method;
use raftstore::LinkConfig;
use std::time::Duration;
use test_support::rounds;
use tokio::time::{Instant, sleep};

/// n1, in the zone `far`, is 80 ms from the others, which are `near_ms` apart.
async fn start_sites(groups: u32, near_ms: u64) -> Cluster {
    let cluster = Cluster::start(ClusterShape {
        groups,
        shards: 6,
        peer_round_trip: Duration::from_millis(near_ms),
        configure: |config| config.zone = if config.node.0 == 1 { "far" } else { "near" }.to_owned(),
        ..ClusterShape::default()
    })
    .await;
    let (delay_min, delay_max) = (Duration::from_millis(40), Duration::from_millis(42));
    cluster.set_links(1, LinkConfig { delay_min, delay_max, ..LinkConfig::default() });
    cluster
}

/// After `seconds`: the map's epoch, and each data group's leader and term.
async fn leaders_after(cluster: &Cluster, seconds: u64) -> (u64, Vec<[u64; 2]>) {
    sleep(Duration::from_secs(seconds)).await;
    let (_, view) = cluster.ask_node(2, Method::GET, "/v1/cluster", "").await;
    let groups = view["groups"].as_array().unwrap().iter();
    let leaders = groups.map(|group| ["leader", "term"].map(|name| group[name].as_u64().unwrap()));
    (view["epoch"].as_u64().unwrap(), leaders.collect())
}

/// At 20, 80 and 80 ms, all leaders settle on the two near nodes, writes take their round trip, and nothing changes afterwards.
#[tokio::test(start_paused = true)]
async fn leaders_leave_the_distant_site() {
    let cluster = start_sites(3, 20).await;
    let settled = leaders_after(&cluster, 75).await;
    assert_eq!(
        [1, 2, 3].map(|node| settled.1.iter().any(|[leader, _]| *leader == node)),
        [false, true, true]
    );
    let (client, began) = (cluster.connect(1).await, Instant::now());
    for key in 0..30 {
        client.put(key.to_string(), "v").await.unwrap();
    }
    assert!(began.elapsed() / 30 < Duration::from_millis(35), "{:?}", began.elapsed());
    assert_eq!(leaders_after(&cluster, rounds(900, 90)).await, settled);
}

/// A preferred zone keeps its leader although its distance alone would make it step down. A slow disk there still does, once.
#[tokio::test(start_paused = true)]
async fn a_preferred_zone_leads_unless_it_is_slow() {
    let cluster = start_sites(1, 2).await;
    let prefer = async |body| cluster.ask(Method::PUT, "/v1/cluster/leader-zone", body).await.0;
    assert_eq!((prefer(r#"{"zone":"nowhere"}"#).await, prefer(r#"{"zone":"near"}"#).await), (400, 200));
    assert_ne!(leaders_after(&cluster, 9).await.1[0][0], 1);
    assert_eq!(prefer(r#"{"zone":"far"}"#).await, 200);
    let [leader, term] = leaders_after(&cluster, 80).await.1[0];
    assert_eq!((leader, leaders_after(&cluster, 40).await.1[0]), (1, [1, term]));
    cluster.disk(1).set_sync_delay(Duration::from_millis(400));
    let client = cluster.connect(1).await;
    for _ in 0..100 {
        client.put("k", "v").await.unwrap();
        sleep(Duration::from_secs(1)).await;
    }
    let [successor, last_term] = leaders_after(&cluster, 0).await.1[0];
    assert!(successor != 1 && last_term == term + 1, "n{successor} in term {last_term}, after {term}");
}

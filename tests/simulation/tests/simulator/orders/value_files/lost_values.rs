//! Values that no replica can read: which are listed, and when a loss counts as confirmed.

use super::{KEYS, NODES, TieredCluster, VALUE_BYTES};
use futures_util::future::join_all;
use proto::{Error, LostValue, LostValueQuery};
use std::time::Duration;
use test_support::{TEST_TIMEOUT, eventually_within};
use tokio::time::sleep;

const DOOMED: &[u8] = &[b'!'; VALUE_BYTES];

impl TieredCluster {
    /// The keys that `node` lists, sorted, and the number of pages that had any.
    pub(super) async fn list_lost(&self, node: u64) -> (Vec<String>, usize) {
        let (mut keys, mut pages, mut next) = (Vec::new(), 0, Some(Vec::new()));
        while let Some(cursor) = next {
            let page =
                self.cluster.node(node).api().lost_values(LostValueQuery::List { cursor }).await.unwrap();
            (pages, next) = (pages + usize::from(!page.values.is_empty()), page.cursor);
            keys.extend(page.values.into_iter().map(|value| String::from_utf8(value.key).unwrap()));
        }
        keys.sort();
        (keys, pages)
    }

    pub(super) async fn confirm(&self, node: u64, key: &str) -> Result<Option<LostValue>, Error> {
        let query = LostValueQuery::Confirm { space: "default".into(), key: key.into() };
        Ok(self.cluster.node(node).api().lost_values(query).await?.values.pop())
    }
}

/// Every node lists each lost value once, over many pages and groups. The report ends soon after the keys are deleted.
#[tokio::test(start_paused = true)]
async fn lost_values_are_listed_once() {
    let store = TieredCluster::start(2).await;
    let keys = Vec::from_iter((0..300).map(|number| format!("lost/{number:0600}")));
    join_all(keys.iter().map(async |key| store.client.put(key, DOOMED).await.unwrap())).await;
    store.evict_all(&NODES).await;
    assert_eq!(store.list_lost(1).await, (Vec::new(), 0));
    NODES.into_iter().for_each(|node| store.damage_values(node, DOOMED));
    for key in &keys {
        assert!(store.confirm(1, key).await.unwrap().is_some());
    }
    for node in NODES {
        let (listed, pages) = store.list_lost(node).await;
        assert!(listed == keys && pages > 4, "{} keys on {pages} pages", listed.len());
    }
    // By then repairs are retried at their longest interval.
    sleep(Duration::from_secs(70)).await;
    for stats in NODES.map(|node| store.stats(node)) {
        assert_eq!((stats.unreadable, stats.files_under_repair), (300, 0));
    }
    store.client.delete_prefix("lost/").await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(NODES.map(|node| store.stats(node).unreadable), [0; 3]);
    assert_eq!((store.list_lost(1).await.1, store.confirm(1, &keys[0]).await), (0, Ok(None)));
    store.verify().await;
}

/// A value is not lost while the replica with the last copy is frozen, down or starting.
#[tokio::test(start_paused = true)]
async fn a_loss_needs_every_member() {
    let store = TieredCluster::start(1).await;
    let leader = store.leader().await;
    let (holder, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    store.client.put("lost", DOOMED).await.unwrap();
    store.evict_all(&NODES).await;
    let assert_undecided = |answer: Result<_, Error>| {
        let error = answer.unwrap_err();
        assert!(error.message.contains(&format!("n{holder} may still have it")), "{error}");
    };
    store.cluster.freeze(holder);
    [leader, other].into_iter().for_each(|node| store.damage_values(node, DOOMED));
    assert_undecided(store.confirm(other, "lost").await);
    store.cluster.stop_node(holder).await;
    store.cluster.heal();
    assert_undecided(store.confirm(other, "lost").await);
    assert_eq!(store.list_lost(other).await.0, ["lost"]);
    store.cluster.start_node(holder).await;
    let answer = eventually_within(TEST_TIMEOUT, "all members answer", async || {
        store.confirm(other, "lost").await.ok()
    });
    assert_eq!(answer.await, None);
    assert_eq!(store.client.get("lost").await.unwrap().unwrap().bytes, DOOMED);
}

/// A member that has an earlier revision of a lost value gets no snapshot that would discard it. It confirms the loss only once it is
/// empty.
#[tokio::test(start_paused = true)]
async fn a_member_that_is_behind_confirms_no_loss() {
    let mut store = TieredCluster::start(1).await;
    let leader = store.leader().await;
    let (behind, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    store.client.put("lost", DOOMED).await.unwrap();
    store.verify().await;
    store.cluster.stop_node(behind).await;
    store.client.append("lost", "+").await.unwrap();
    for round in 1..3 {
        store.write(0..KEYS, round).await;
    }
    store.evict_all(&[leader, other]).await;
    [leader, other].into_iter().for_each(|node| store.damage_values(node, DOOMED));
    store.cluster.start_node(behind).await;
    sleep(Duration::from_secs(20)).await;
    let error = store.confirm(other, "lost").await.unwrap_err();
    assert!(error.message.contains(&format!("n{behind} may still have it")), "{error}");
    store.cluster.replace_disk(behind).await;
    sleep(Duration::from_secs(90)).await;
    let lost = eventually_within(TEST_TIMEOUT, "all members answer", async || {
        store.confirm(other, "lost").await.ok()
    });
    let deletion = store.client.transaction().when("lost", lost.await.unwrap().unchanged).delete("lost");
    assert!(deletion.commit().await.unwrap().held);
    store.verify().await;
}

/// A snapshot brings all else, and a marker. The receiver survives a restart with it, and repairs it when the last copy returns.
#[tokio::test(start_paused = true)]
async fn a_snapshot_marks_what_it_cannot_send() {
    let mut store = TieredCluster::start(1).await;
    let leader = store.leader().await;
    let (emptied, holder) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    store.client.put("lost", DOOMED).await.unwrap();
    store.write(0..KEYS, 1).await;
    store.evict_all(&NODES).await;
    NODES.into_iter().for_each(|node| store.damage_values(node, DOOMED));
    store.cluster.replace_disk(emptied).await;
    // By then the controller has given up the old disk.
    sleep(Duration::from_secs(60)).await;
    for round in 2..4 {
        store.until("the receiver reports the loss", || store.stats(emptied).unreadable == 1).await;
        store.write(0..KEYS, round).await;
        store.cluster.restart_node(emptied).await;
    }
    store.until("the receiver reports the loss", || store.stats(emptied).unreadable == 1).await;
    assert!(store.confirm(emptied, "lost").await.unwrap().is_some());

    // The same damage again undoes it.
    store.damage_values(holder, &[&[!DOOMED[0]], &DOOMED[1..]].concat());
    store.verify().await;
    assert_eq!(store.client.get("lost").await.unwrap().unwrap().bytes, DOOMED);
    store.until("no damage is left", || NODES.iter().all(|node| store.stats(*node).damaged_files == 0)).await;
}

/// A member that needs a snapshot keeps its copy of a value that the others have lost, and so heals them.
#[tokio::test(start_paused = true)]
async fn a_snapshot_discards_no_last_copy() {
    let mut store = TieredCluster::start(1).await;
    let leader = store.leader().await;
    let (behind, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    store.client.put("lost", DOOMED).await.unwrap();
    store.write(0..KEYS, 1).await;
    store.verify().await;
    store.cluster.stop_node(behind).await;
    for round in 2..4 {
        store.write(0..KEYS, round).await;
    }
    store.evict_all(&[leader, other]).await;
    [leader, other].into_iter().for_each(|node| store.damage_values(node, DOOMED));
    assert!(store.confirm(leader, "lost").await.is_err());
    // The snapshot then comes before the next round of repair.
    sleep(Duration::from_secs(70)).await;
    store.cluster.start_node(behind).await;
    store.verify().await;
    assert_eq!(store.client.get("lost").await.unwrap().unwrap().bytes, DOOMED);
}

/// A group without a leader is named, and the listing goes on to the next.
#[tokio::test(start_paused = true)]
async fn a_listing_skips_groups_without_a_leader() {
    let store = TieredCluster::start(2).await;
    for node in [2, 3] {
        store.cluster.stop_node(node).await;
    }
    sleep(Duration::from_secs(10)).await;
    let (mut skipped, mut next) = (Vec::new(), Some(Vec::new()));
    while let Some(cursor) = next {
        let page = store.cluster.node(1).api().lost_values(LostValueQuery::List { cursor }).await.unwrap();
        skipped.extend(page.skipped.map(|why| why.split(':').next().unwrap().to_owned()));
        next = page.cursor;
    }
    assert_eq!(skipped, ["the values of g1", "the values of g2"]);
}

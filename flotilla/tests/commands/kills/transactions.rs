//! Transactions whose coordinator dies.

use super::gate::Gate;
use common::sort::SortIndirect;
use kvserver::moves::failpoint::Failpoint;
use tokio::time::Instant;

/// The steps, and whether the transaction has taken effect by then.
pub(super) const STEPS: [(Failpoint, bool); 3] = [
    (Failpoint::TransactionPrepared, false),
    (Failpoint::TransactionCommitted, true),
    (Failpoint::TransactionTold, true),
];

/// Keys of shards in different groups, in the order of their shards, and the last of these: it decides.
pub(super) fn keys_apart(map: &client::ClusterTopology) -> ([String; 2], u64) {
    let first = "k0".to_owned();
    let group = |key: &String| map.group_of(map.shard_of(key));
    let other = (1..).map(|number| format!("k{number}")).find(|key| group(key) != group(&first));
    let mut keys = [first, other.expect("groups share the shards")];
    keys.sort_indirect_by_key(|key| map.shard_of(key));
    let decider = map.shard_of(&keys[1]).0.into();
    (keys, decider)
}

/// Whichever step a transaction's coordinator dies at, the transaction takes effect whole or not at all, and its keys are free
/// again without anybody's help.
#[tokio::test(flavor = "multi_thread")]
async fn transactions_end_without_their_coordinator() {
    let gates = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = super::cluster::start(gates.path()).await;
    let client = cluster.connect().await;
    let map = client.cluster().await.expect("a cluster that is ready");
    let ([one, other], decider) = keys_apart(&map);
    client.transaction().put(&one, "0").put(&other, "0").commit().await.expect("a cluster that is ready");
    for (round, (point, has_effect)) in (1..).zip(STEPS) {
        let gate = Gate::shut(gates.path(), point, decider);
        let value = round.to_string();
        let writing = client.transaction().put(&one, &value).put(&other, &value);
        let writing = common::task::spawn(writing.commit());
        let held = gate.reached().await;
        // Its retry would commit the transaction at another node.
        writing.abort();
        drop(writing.await);
        cluster.node(held).kill().await;
        gate.open(held);
        let began = Instant::now();
        let seen = client.transaction().get(&one).get(&other).commit().await.expect("a majority lives on");
        let seen = texts(&seen.results);
        let free = began.elapsed();
        println!("{point:?}: n{held} dies, and {seen:?} is read after {free:.2?}");
        let expected = if has_effect { value } else { (round - 1).to_string() };
        assert_eq!(seen, [expected.clone(), expected]);
        for key in [&one, &other] {
            client.put(key, round.to_string()).await.expect("the key is free");
        }
        cluster.start_all().await;
    }
}

/// What was read, as text.
fn texts(read: &[Option<client::Value>]) -> Vec<String> {
    let text = |value: &client::Value| String::from_utf8_lossy(&value.bytes).into_owned();
    read.iter().map(|value| value.as_ref().map_or_else(String::new, text)).collect()
}

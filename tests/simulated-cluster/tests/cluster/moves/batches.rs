//! Transactions that share a request while the shard of some of them is frozen.

use super::world::{World, at_rest, keys};
use crate::settings::SHARDS;
use kvserver::moves::failpoint::Failpoint;
use proto::{
    Code, Condition, ConditionPredicate, FailureOutcome, KeyExpiry, QualifiedKeyRef, TransactionAction,
    TransactionBatch, TransactionBatchReply, TransactionRequest,
};
use reqwest::Method;

/// An encoded transaction that writes `keys`; with `expected`, only after reading that the first has that value.
fn encode_puts(keys: &[&str], expected: Option<&[u8]>) -> Vec<u8> {
    let keys: Vec<_> = keys.iter().map(|key| QualifiedKeyRef { space: None, key: key.as_bytes() }).collect();
    let condition = |value| Condition { place: keys[0], test: ConditionPredicate::Holds(value) };
    proto::encode(&TransactionRequest {
        deadline_ms: 30_000,
        conditions: expected.map(condition).into_iter().collect(),
        then: keys.iter().map(|key| TransactionAction::Put(*key, b"v", KeyExpiry::Forever)).collect(),
        ..TransactionRequest::default()
    })
}

/// A transaction on a frozen shard is returned without effect, whether it reads, only writes or spans shards, so its neighbour gets its reply
/// while the move still hangs.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_frozen_shard_does_not_hold_up_a_batch() {
    let world = World::start(4_300).await;
    let (route, map) = (world.route().await, world.map().await);
    let key_in = |is_wanted: &dyn Fn(u32) -> bool| {
        keys(3).into_iter().rfind(|key| is_wanted(proto::shard_of(key.as_bytes(), SHARDS).0)).unwrap()
    };
    let frozen = key_in(&|shard| shard == route.shard);
    let neighbour = key_in(&|shard| shard != route.shard && at_rest(&map, shard).unwrap().0 == route.from);
    let mut gate = world.gate(Failpoint::Frozen, route.shard);
    world.move_shard(route.shard, route.to).await;
    gate.reached().await;

    let messages = [
        encode_puts(&[&frozen], None),
        encode_puts(&[&frozen], Some(b"v")),
        encode_puts(&[&frozen, &neighbour], None),
        encode_puts(&[&neighbour], None),
    ];
    let batch = TransactionBatch(messages.iter().map(Vec::as_slice).collect()).encode();
    let http = world.fleet.http_client(route.source_leader);
    let headers = [("content-type", "application/vnd.flotilla.batch")];
    let answer = http.ask(Method::POST, "/v1/txn", &headers, batch).await;
    let replies: TransactionBatchReply<'_> = proto::decode(&answer.body).unwrap();
    let failures: Vec<_> =
        replies.into_iter().map(|reply| reply.err().map(|error| (error.code, error.outcome))).collect();
    let returned = Some((Code::Contended, FailureOutcome::None));
    assert_eq!(failures, [returned.clone(), returned.clone(), returned, None]);

    gate.open();
    world.arrived(route.shard, route.to).await;
    assert_eq!(http.get(&format!("/v1/kv/{frozen}")).await.status, 404);
    world.finish().await;
}

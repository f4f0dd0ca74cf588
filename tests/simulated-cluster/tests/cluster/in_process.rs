//! Requests that the services in a node's process send to it directly.

use crate::fleet::{Fleet, eventually};
use crate::settings::{SHARDS, Settings};
use bytes::Bytes;
use kvserver::service::{BatchWithDeadline, ClusterRoutingView, MetricsText, NodeStatus, WatchOptions};
use kvserver::{Node, NodeApi, send_from_service};
use proto::request::{
    BatchResults, LeaseRequest, Operation, Request, SequencedKey, SessionlessBatch, WatchLongPollResult,
    WatchRequest, WatchStream, WatchTarget, WriteLeaseOptions, item,
};
use proto::{Code, ControllerChange, DEFAULT_SPACE, Epoch, FormatLevel};
use shardctrler::{ExecuteError, ShardMovePlan};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use traces::Tracer;

/// Far longer than any step takes.
const TIME: Duration = Duration::from_secs(60);

/// A cluster of one node, and what its services get of it.
async fn start() -> (Node, Arc<dyn NodeApi>) {
    let (sender, receiver) = mpsc::channel();
    let mut setup = Fleet::prepare(Settings { nodes: 1, ..Settings::default() }).setup(1);
    setup.dependencies.mount = Some(Box::new(move |service| {
        sender.send(service).unwrap();
        axum::Router::new()
    }));
    let node = setup.start().await.unwrap();
    let service: Arc<dyn NodeApi> = receiver.recv().unwrap();
    node.ready(TIME).await.unwrap();
    eventually("the level is raised", async || (service.level() == FormatLevel::LATEST).then_some(())).await;
    (node, service)
}

fn request(operation: Operation) -> Request<'static> {
    Request::new(DEFAULT_SPACE, Instant::now() + TIME, 7, operation)
}

fn poll(token: Option<String>, wait: Duration) -> Request<'static> {
    let (watched, token) = (WatchTarget::Prefix("jobs/".into()), token.map(Bytes::from));
    request(Operation::Watch(WatchRequest { watched, values: true, token, wait: Some(wait) }))
}

fn put_next(prefix: &'static str) -> Operation {
    Operation::PutNext { prefix: prefix.into(), value: "work".into(), terms: WriteLeaseOptions::default() }
}

/// A service's long poll gets keep-alives while it waits, and then the change.
#[tokio::test]
async fn a_long_poll_gets_keep_alives_and_then_the_change() {
    let (node, service) = start().await;
    let first: WatchLongPollResult =
        service.execute_request(poll(None, Duration::ZERO)).await.unwrap().try_into().unwrap();
    assert!(first.changes.is_empty());
    let kept_alive = Notify::new();
    let on_keep_alive = || kept_alive.notify_one();
    let send =
        |request| send_from_service(&*service, &Tracer::default(), "test".into(), request, &on_keep_alive);
    let write = async {
        kept_alive.notified().await;
        send(request(put_next("jobs/"))).await
    };
    let (polled, written) = tokio::join!(send(poll(Some(first.token), TIME)), write);
    let written: SequencedKey = written.unwrap().try_into().unwrap();
    let WatchLongPollResult { changes, .. } = polled.unwrap().try_into().unwrap();
    assert_eq!((&changes[0].key, changes[0].value.as_deref()), (&written.key, Some(&b"work"[..])));
    node.shutdown(Duration::ZERO).await.unwrap();
}

/// A service's arguments have the same bounds as those that come by HTTP.
#[tokio::test]
async fn arguments_out_of_range_are_refused() {
    let (node, service) = start().await;
    for operation in [
        Operation::Lease(LeaseRequest::Grant { ttl_ms: 0, near: None }),
        Operation::RaiseSequence { prefix: "jobs/".into(), last: u64::MAX },
        Operation::RaiseSequence { prefix: Bytes::new(), last: 1 },
        put_next(""),
    ] {
        let reply =
            send_from_service(&*service, &Tracer::default(), "test".into(), request(operation), &|| {});
        assert_eq!(reply.await.unwrap_err().code, Code::BadRequest);
    }
    node.shutdown(Duration::ZERO).await.unwrap();
}

/// An implementation from before `execute_request`, which passes the old methods on.
struct PerOperationProxy(Arc<dyn NodeApi>);

macro_rules! pass_on {
    ($(fn $name:ident$(<$life:lifetime>)?($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $name$(<$life>)?(&$($life)? self, $($argument: $kind),*) -> $result {
            self.0.$name($($argument),*)
        })*
    };
}

type Call<'a, T, E = proto::Error> = futures_util::future::BoxFuture<'a, Result<T, E>>;

#[expect(deprecated, reason = "they are under test")]
impl NodeApi for PerOperationProxy {
    pass_on! {
        fn execute(call: BatchWithDeadline) -> Call<'_, BatchResults>;
        fn write_numbered<'a>(space: &'a str, pair: (Bytes, Bytes), terms: WriteLeaseOptions, until: Instant, id: u128) -> Call<'a, SequencedKey>;
        fn watch<'a>(space: &'a str, options: WatchOptions<'a>, until: Instant) -> Call<'a, Box<dyn WatchStream>>;
        fn cluster_map() -> Result<proto::ClusterMap, proto::Error>;
        fn shard_map(epoch: Epoch, until: Instant) -> Call<'_, proto::ShardMap, ExecuteError>;
        fn change(expect: Option<Epoch>, change: ControllerChange, until: Instant) -> Call<'_, proto::ControllerReply, ExecuteError>;
        fn plan(expect: Option<Epoch>, change: ControllerChange, until: Instant) -> Call<'_, ShardMovePlan, ExecuteError>;
        fn cluster() -> ClusterRoutingView;
        fn status() -> NodeStatus;
        fn readiness() -> Result<(), String>;
        fn metrics(into: &mut MetricsText) -> ();
        fn shards() -> u32;
        fn limits() -> proto::Limits;
    }
}

/// Requests reach an implementation of the old methods, and those reach the node. A method that is left out refuses.
#[tokio::test]
#[expect(deprecated, reason = "they are under test")]
async fn the_per_operation_methods_work_in_both_directions() {
    let (node, service) = start().await;
    let proxy = PerOperationProxy(service.clone());
    let send = async |request| proxy.execute_request(request).await.unwrap();
    let first = WatchLongPollResult::try_from(send(poll(None, Duration::ZERO)).await).unwrap();
    let SequencedKey { key, revision, .. } = send(request(put_next("jobs/"))).await.try_into().unwrap();
    let second = WatchLongPollResult::try_from(send(poll(Some(first.token), TIME)).await).unwrap();
    assert_eq!(second.changes.len(), 1);

    let shard = proto::shard_of(&key, SHARDS);
    assert!(service.has_come_to(shard, revision, Instant::now() + TIME).await);
    assert!(!service.has_come_to(shard, proto::Revision(u64::MAX), Instant::now()).await);
    let get = request(Operation::Items(SessionlessBatch::new(vec![item::Operation::Get { key }])));
    assert!(BatchResults::try_from(send(get.clone()).await).unwrap().answers[0].is_ok());

    let grant = LeaseRequest::Grant { ttl_ms: 60_000, near: None };
    service.lease(grant.clone(), Instant::now() + TIME, 8).await.unwrap();
    for (request, code) in [
        (request(Operation::Lease(grant)), Code::Unavailable),
        (Request { space: "other", ..get }, Code::UnknownSpace),
    ] {
        assert_eq!(proxy.execute_request(request).await.unwrap_err().code, code);
    }
    node.shutdown(TIME).await.unwrap();
}

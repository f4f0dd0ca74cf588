//! Feeds against a node whose replies the test supplies, on a paused clock.

use super::{ChangeFeed, Delivery};
use crate::waiters::{Subscription, Waiters};
use client::{
    Client, ClusterTopology, Config, LocalTransport, TopologyGroup, TopologyNode, Transport, TransportError,
    WatchTarget,
};
use futures_util::future::BoxFuture;
use proto::request::{
    KeyChange, Operation, Reply, Request, WatchLongPollResult, WatchNotification, WatchStream,
};
use proto::{Code, Error, GroupId, NodeId, Revision, ShardId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

const ADDRESS: &str = "scripted:1";

#[derive(Debug)]
struct WatchCall {
    is_stream: bool,
    reply: oneshot::Sender<Result<Reply, Error>>,
}

#[derive(Debug)]
struct ScriptedNode(UnboundedSender<WatchCall>);

struct ScriptedStream(UnboundedReceiver<WatchNotification>);

/// The calls of a feed, and its waiters for the keys `a` and `b`.
struct Rig {
    calls: UnboundedReceiver<WatchCall>,
    subscriptions: [Subscription; 2],
}

impl LocalTransport for ScriptedNode {
    fn address(&self) -> &str {
        ADDRESS
    }

    fn send<'a>(
        &'a self,
        request: Request<'a>,
        _: &'a (dyn Fn() + Sync),
    ) -> BoxFuture<'a, Result<Reply, Error>> {
        let Operation::Watch(watch) = request.operation else { return Box::pin(std::future::pending()) };
        let (reply, replied) = oneshot::channel();
        self.0.send(WatchCall { is_stream: watch.wait.is_none(), reply }).unwrap();
        Box::pin(async { replied.await.unwrap() })
    }
}

impl Transport for ScriptedNode {
    fn send<'a>(&'a self, _: client::Request<'a>) -> BoxFuture<'a, Result<client::Response, TransportError>> {
        Box::pin(std::future::pending())
    }
}

impl WatchStream for ScriptedStream {
    fn next(&mut self) -> BoxFuture<'_, Result<WatchNotification, Error>> {
        Box::pin(async { self.0.recv().await.ok_or_else(|| Error::new(Code::Unavailable, "broken")) })
    }

    fn token(&self) -> String {
        String::new()
    }
}

impl WatchCall {
    fn refuse(self, code: Code) {
        self.reply.send(Err(Error::new(code, "refused"))).unwrap();
    }

    fn answer(self, keys: &[&'static str], compacted: bool) {
        assert!(!self.is_stream);
        let result = WatchLongPollResult { changes: changes(keys), compacted, token: "token".to_owned() };
        self.reply.send(Ok(Reply::Changes(result))).unwrap();
    }

    fn open_stream(self) -> UnboundedSender<WatchNotification> {
        assert!(self.is_stream);
        let (sender, notifications) = unbounded_channel();
        self.reply.send(Ok(Reply::Watch(Box::new(ScriptedStream(notifications))))).unwrap();
        sender
    }
}

impl Rig {
    fn with_feed() -> (Self, ChangeFeed) {
        let (sender, calls) = unbounded_channel();
        let node = Arc::new(ScriptedNode(sender));
        let cluster = ClusterTopology {
            name: "test".into(),
            epoch: 0,
            shards: 1,
            limits: Default::default(),
            nodes: vec![TopologyNode { id: NodeId(1), http: ADDRESS.into() }],
            groups: vec![TopologyGroup::new(1, Some(1), 0, &[1])],
            shard_groups: vec![GroupId(1)],
        };
        let config = Config { seeds: vec![ADDRESS.into()], ..Config::default() };
        let builder = Client::builder().config(config).transport(node.clone()).with_local_transport(node);
        let waiters = Waiters::default();
        let feed = ChangeFeed::new(builder.start(cluster).unwrap(), WatchTarget::prefix(""), &waiters);
        (Self { calls, subscriptions: [waiters.subscribe(b"a"), waiters.subscribe(b"b")] }, feed)
    }

    async fn call(&mut self) -> WatchCall {
        self.calls.recv().await.unwrap()
    }

    /// Waits until the waiter for `a` wakes, and returns whether the other has woken too.
    async fn wakes_all(&self) -> bool {
        self.subscriptions[0].changed().await;
        self.subscriptions[1].take_wakeup()
    }
}

fn changes(keys: &[&'static str]) -> Vec<Arc<KeyChange>> {
    let change = |key: &&'static str| KeyChange {
        shard: ShardId(0),
        revision: Revision(1),
        key: (*key).into(),
        deleted: false,
        version: None,
        value: None,
    };
    keys.iter().map(change).map(Arc::new).collect()
}

/// The start of a watch and a gap wake all waiters, and a change only its own. A missing space is no permanent error.
#[tokio::test(start_paused = true)]
async fn long_polls_become_wakeups() {
    let (mut rig, feed) = Rig::with_feed();
    let running =
        common::task::spawn(feed.with_key_mapping(|key| key.strip_prefix(b"jobs/")).run_until_rejected());
    rig.call().await.refuse(Code::UnknownSpace);
    rig.call().await.answer(&[], false);
    assert!(rig.wakes_all().await);
    rig.call().await.answer(&["jobs/a", "b"], false);
    assert!(!rig.wakes_all().await);
    rig.call().await.answer(&[], true);
    assert!(rig.wakes_all().await);
    rig.call().await.refuse(Code::Forbidden);
    assert!(matches!(running.await.unwrap(), client::Error::Rejected { code: Code::Forbidden, .. }));
}

/// A stream wakes waiters as long polls do. One that falls silent or breaks is replaced, which wakes all.
#[tokio::test(start_paused = true)]
async fn streams_become_wakeups() {
    let (mut rig, feed) = Rig::with_feed();
    common::task::spawn(feed.with_delivery(Delivery::Streamed).run());
    let first = rig.call().await.open_stream();
    assert!(rig.wakes_all().await);
    first.send(WatchNotification::Progress).unwrap();
    first.send(WatchNotification::Changes(changes(&["a"]))).unwrap();
    assert!(!rig.wakes_all().await);
    first.send(WatchNotification::Compacted).unwrap();
    assert!(rig.wakes_all().await);

    let second = rig.call().await.open_stream();
    assert!(rig.wakes_all().await && first.is_closed());
    drop(second);
    let _third = rig.call().await.open_stream();
    assert!(rig.wakes_all().await);
}

/// Waiters poll until a watch starts. Long polls serve them while their node refuses a stream, and no longer.
#[tokio::test(start_paused = true)]
async fn a_refused_stream_fails_over_and_returns() {
    let (mut rig, feed) = Rig::with_feed();
    common::task::spawn(
        feed.with_delivery(Delivery::Streamed).with_polling(Duration::from_millis(100)).run(),
    );
    let slow = rig.call().await;
    assert!(rig.wakes_all().await);
    slow.refuse(Code::Overloaded);
    rig.call().await.answer(&[], false);
    assert!(rig.wakes_all().await);
    rig.call().await.answer(&["a"], false);
    assert!(!rig.wakes_all().await);

    let mut long_polls = Vec::new();
    let _stream = loop {
        match rig.call().await {
            call if call.is_stream => break call.open_stream(),
            call => long_polls.push(call),
        }
    };
    assert!(rig.wakes_all().await && long_polls.iter().all(|call| call.reply.is_closed()));
}

//! Tests of names that resolve to nothing, to several addresses, or to one that does not answer.

use super::*;
use crate::network::{LinkConfig, Listener, Stream};
use crate::transport::HandshakeError;
use std::collections::BTreeMap;
use std::future::pending;
use tokio::time::Instant;

/// A network on which some names mean addresses, and all others wait for a name server that is dead.
#[derive(Debug)]
struct StubDnsNetwork {
    network: Arc<dyn Network>,
    names: BTreeMap<&'static str, Vec<&'static str>>,
}

impl Network for StubDnsNetwork {
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        let found = self.names.get(address).map(|found| found.iter().map(ToString::to_string).collect());
        async move {
            match found {
                Some(found) => Ok(found),
                None => pending().await,
            }
        }
        .boxed()
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        self.network.connect(address)
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.network.listen(address)
    }
}

/// n2, which is at b:1, and n1, for whom these names mean something; whatever goes to c vanishes.
async fn pair(names: &[(&'static str, &[&'static str])]) -> TestNodePair {
    let mut world = TestNetworks::simulated();
    world.network().partition(&["a"], &["c"]);
    let names = names.iter().map(|(name, found)| (*name, found.to_vec())).collect();
    world.networks[0] = Arc::new(StubDnsNetwork { network: world.networks[0].clone(), names });
    TestNodePair::start(world, TransportConfig::default(), FakeNode::default()).await
}

/// Whichever of a name's addresses its node is at, it is found there: beside one that swallows everything, one
/// without a listener, and one of another node.
#[tokio::test(start_paused = true)]
async fn all_addresses_of_a_name_are_tried() {
    let pair = pair(&[("name:1", &["c:1", "b:9", "b:3", "b:1"]), ("hole:1", &["c:1", "c:2"])]).await;
    let third = transport(3, &pair.world.networks[1], &TransportConfig::default());
    let server = third.start_server("b:3", Arc::new(FakeNode::default())).await.unwrap();
    let began = Instant::now();
    let answer =
        pair.one.call_peer_service(NodeId(2), "name:1", 1, Bytes::from_static(b"x"), 5 * SECOND).await;
    assert_eq!(answer, Ok(Bytes::from_static(b"x")));
    assert!(began.elapsed() < SECOND, "{:?}: it did not wait for the first to give up", began.elapsed());
    // The first address to respond is used; if none does, the error reports how far the attempt got.
    assert_eq!(pair.one.identify_peer("name:1").await, Ok(NodeId(3)));
    let result = pair.one.identify_peer("hole:1").await;
    let Err(HandshakeError::Unreached(why)) = result else { panic!("{result:?}") };
    assert!(why.contains("no connection within"), "{why}");
    server.shutdown().await;
}

/// A node that has two addresses under its name, and takes longer to answer than one is tried alone, is
/// reached at the first attempt: greeting it at the other address ends nothing.
#[tokio::test(start_paused = true)]
async fn a_slow_node_is_greeted_twice() {
    let pair = pair(&[("name:1", &["b:1", "b:1"])]).await;
    let link = LinkConfig { delay_min: 300 * MS, delay_max: 300 * MS, ..LinkConfig::default() };
    pair.world.network().set_default_link(link);
    let answer =
        pair.one.call_peer_service(NodeId(2), "name:1", 1, Bytes::from_static(b"x"), 5 * SECOND).await;
    assert_eq!(answer, Ok(Bytes::from_static(b"x")));
    tokio::time::sleep(SECOND).await;
    pair.one.call_peer_service(NodeId(2), "name:1", 1, Bytes::new(), 5 * SECOND).await.unwrap();
    let stats = pair.one.stats().request;
    assert_eq!((stats.connects, stats.connections_lost), (1, 0));
}

/// A peer whose name server is dead, and one whose address swallows everything, delay only the calls to themselves.
#[tokio::test(start_paused = true)]
async fn an_unreachable_peer_delays_no_other() {
    let pair = pair(&[("name:1", &["b:1"]), ("hole:1", &["c:1"])]).await;
    let began = Instant::now();
    let lost = [(3, "dead:1"), (4, "hole:1")].map(|(node, address)| {
        let one = pair.one.clone();
        common::task::spawn(async move {
            one.call_peer_service(NodeId(node), address, 1, Bytes::new(), 5 * SECOND).await
        })
    });
    tokio::task::yield_now().await;
    pair.one.call_peer_service(NodeId(2), "name:1", 1, Bytes::new(), SECOND).await.unwrap();
    assert!(began.elapsed() < 100 * MS, "{:?}", began.elapsed());
    for (lost, why) in lost.into_iter().zip(["name was not found within", "no connection within"]) {
        let error = lost.await.unwrap().unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

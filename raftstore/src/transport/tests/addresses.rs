//! Tests of identifying nodes, and of nodes that return at another address.

use super::*;
use crate::transport::{HandshakeError, HandshakeRejection};

/// The node at an address identifies itself to any node of its cluster, and the requester keeps its existing connections to
/// it.
#[tokio::test(start_paused = true)]
async fn a_node_says_who_it_is() {
    let pair = TestNodePair::simulated().await;
    let mut client = pair.client(GROUP);
    let (feed, input) = feed();
    let mut answers = client.stream_append(input, RPCOption::new(SECOND)).await.unwrap();
    feed.send(append(1, 10));
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(1))));
    pair.one.call_peer_service(NodeId(2), &pair.address.peer, 1, Bytes::new(), SECOND).await.unwrap();
    for _ in 0..3 {
        assert_eq!(pair.one.identify_peer(&pair.address.peer).await, Ok(NodeId(2)));
    }
    feed.send(append(2, 10));
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(2))));
    pair.one.call_peer_service(NodeId(2), &pair.address.peer, 1, Bytes::new(), SECOND).await.unwrap();
    let stats = pair.one.stats();
    assert_eq!((stats.entries.connects, stats.request.connects), (1, 1), "the lanes kept their connections");

    let network = &pair.world.networks[0];
    let foreign = PeerTransport::new(NodeId(1), "other".into(), network.clone(), TransportConfig::default());
    let refused = foreign.identify_peer(&pair.address.peer).await;
    assert!(matches!(refused, Err(HandshakeError::Refused(HandshakeRejection::Cluster(_)))), "{refused:?}");
    let namesake = transport(2, network, &TransportConfig::default());
    let refused = namesake.identify_peer(&pair.address.peer).await;
    assert!(
        matches!(refused, Err(HandshakeError::Refused(HandshakeRejection::NumberInUse(_)))),
        "{refused:?}"
    );
    let result = pair.one.identify_peer("b:9").await;
    assert!(matches!(result, Err(HandshakeError::Unreached(_))), "{result:?}");
}

/// A node that returned at another address is found by the nodes that it connects to, which then send what is queued for it.
#[tokio::test(start_paused = true)]
async fn a_node_tells_where_it_is() {
    let mut pair = TestNodePair::simulated().await;
    let inbound = Arc::new(FakeNode::default());
    let server = pair.one.start_server("a:1", inbound).await.unwrap();
    send_heartbeat(&mut pair.heartbeat_client(GROUP).await).await.unwrap().unwrap();
    pair.server.shutdown().await;
    let mut client = pair.client(GROUP);
    let (feed, input) = feed();
    let mut answers = client.stream_append(input, RPCOption::new(SECOND)).await.unwrap();
    feed.send(append(1, 10));
    assert!(tokio::time::timeout(SECOND, answers.next()).await.is_err(), "no address of it is known");
    pair.server = pair.two.start_server("b:2", pair.node.clone()).await.unwrap();
    pair.two.set_advertised_address("b:2");
    let first = RaftMemberAddresses { peer: server.local_address().to_owned(), http: String::new() };
    send_heartbeat(&mut pair.two.raft_client(GROUP, NodeId(1), &first)).await.unwrap().unwrap();
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(1))));
}

/// A node is reached at whichever of its addresses it is, whatever stands before it: one without a listener,
/// one that swallows everything, one of another node.
#[tokio::test(start_paused = true)]
async fn every_address_is_tried() {
    let pair = TestNodePair::simulated().await;
    let third = transport(3, &pair.world.networks[1], &TransportConfig::default());
    let server = third.start_server("b:3", Arc::new(FakeNode::default())).await.unwrap();
    let mut client = pair.client(GROUP);
    for wrong in [server.local_address(), "b:9", "c:1"] {
        pair.one.set_peer_address(NodeId(2), wrong);
    }
    pair.world.network().partition(&["a"], &["c"]);
    let (feed, input) = feed();
    let mut answers = client.stream_append(input, RPCOption::new(5 * SECOND)).await.unwrap();
    feed.send(append(1, 10));
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(1))));
}

//! Node probes, and clients that start from a given cluster view.

use crate::network::Network;
use flotilla_client::{
    Client, ClusterTopology, Code, Config, Error, GroupId, NodeId, TopologyGroup, TopologyNode,
};
use std::sync::Arc;

/// The client probes only the cluster's nodes, never another address.
#[tokio::test(start_paused = true)]
async fn only_cluster_nodes_are_probed() {
    let client = Network::calm().client().await;
    let seen = client.look("n2:1", "/v1/status").await.expect("a node answers");
    assert!(seen.starts_with(b"{"));
    for (address, path) in [("n9:1", "/v1/status"), ("n2:1", "@n9:1/"), ("n2:1", "")] {
        let refused = client.look(address, path).await.expect_err(address);
        assert!(matches!(refused, Error::Rejected { code: Code::BadRequest, .. }), "{refused}");
    }
}

/// A client that is given a view sends no request before its first call, and fetches what the view lacks.
#[tokio::test(start_paused = true)]
async fn a_view_is_enough_to_start() {
    let network = Network::calm();
    network.state().leader = 3;
    let (node, group) = (NodeId(1), GroupId(1));
    let cluster = ClusterTopology {
        name: "test".into(),
        epoch: 0,
        shards: crate::network::SHARDS,
        limits: flotilla_client::Limits::default(),
        nodes: vec![TopologyNode { id: node, http: "n1:1".into() }],
        groups: vec![TopologyGroup { id: group, leader: Some(node), term: 0, replicas: vec![node] }],
        shard_groups: vec![group; crate::network::SHARDS as usize],
    };
    let config = Config { seeds: vec!["n1:1".into()], seed: Some(1), ..Config::default() };
    let builder = || Client::builder().config(config.clone()).transport(Arc::new(network.clone()));
    let client = builder().start(cluster.clone()).expect("a view that is whole");
    assert_eq!(network.state().view_requests, 0);
    client.put("a", "1").await.expect("the leader is found");
    assert_eq!(client.cluster().await.expect("a node answers").nodes.len(), 3);
    let part = ClusterTopology { shard_groups: Vec::new(), ..cluster };
    assert!(matches!(builder().start(part), Err(Error::Config { field: "cluster", .. })));
}

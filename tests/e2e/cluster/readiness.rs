//! What `/readyz` promises: from its first 200 on, tokens and all endpoints work.

use crate::support::{Api, Connection, NodeExt, SecuredCluster, one_node};
use serde_json::json;
use std::net::UdpSocket;
use tests::{Node, eventually};
use tokio::io::BufReader;
use tokio::net::TcpStream;

/// Waits until `/readyz` of `node` refuses with `reason`.
async fn unready_for(node: &Node, reason: &str) {
    eventually(reason, async || {
        node.api().try_send("GET /readyz", "").await?.expect(503).text().contains(reason).then_some(())
    })
    .await;
}

/// A node is not ready while an endpoint cannot listen, and says which. Once it is, after a first start and after a restart, the
/// first request with a token succeeds at the API and at the services' ports, and the balancer has its configuration. A listener
/// that the access settings keep closed (that of `members`) does not delay readiness.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_request_after_ready_succeeds() {
    let mut secured = SecuredCluster::prepare(&one_node().with_fast_elections()).await;
    let node = secured.cluster.node(1);
    let [redis, consul, balancer, dns, _] =
        ["redis", "consul", "balancer", "dns", "members"].map(|service| node.enable(service));
    node.set("access.public=balancer,dns");
    let taken = UdpSocket::bind(&dns).expect("a port of the test's own");
    node.start();
    unready_for(node, "the udp endpoint of service dns does not listen").await;
    drop(taken);
    node.ready().await;
    let config = json!({"routes": [{"pool": "node"}], "pools": {"node": {"backends": {node.http(): 1}}}});
    secured.admin_json(1, "PUT /v1/balancer", &config.to_string()).await;
    let token = secured.create_token(json!({"name": "app", "role": "write"})).await;

    secured.cluster.node(1).kill().await;
    secured.cluster.start_all().await;
    let status = async |address, path| Api::new(address).with_token(&token).get(path).await.status;
    let (api, commands) = (secured.api_as(1, &token), format!("AUTH {token}\r\nSET k v\r\n"));
    let redis_set = async {
        let mut stream = Connection(BufReader::new(TcpStream::connect(&redis).await.expect("it listens")));
        stream.write(commands).await;
        [stream.line().await, stream.line().await]
    };
    let (put, replies, catalog, balanced, dns) = tokio::join!(
        api.send("PUT /v1/kv/k", "v"),
        redis_set,
        status(&consul, "/v1/catalog/services"),
        status(&balancer, "/healthz"),
        TcpStream::connect(&dns),
    );
    assert_eq!([put.status, catalog, balanced], [201, 200, 200]);
    assert_eq!(replies, ["+OK\r"; 2]);
    dns.expect("it listens");
}

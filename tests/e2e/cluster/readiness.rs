//! What `/readyz` promises: from its first 200 on, tokens and all endpoints work.

use crate::security::secured::SecuredCluster;
use serde_json::json;
use std::net::UdpSocket;
use tests::{Node, Ports, Shape, eventually, http};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Waits until `/readyz` of `node` refuses with `reason`.
async fn unready_for(node: &Node, reason: &str) {
    eventually(reason, async || {
        let answer = http().get(format!("http://{}/readyz", node.http())).send().await.ok()?;
        assert_eq!(answer.status(), 503);
        answer.text().await.ok()?.contains(reason).then_some(())
    })
    .await;
}

/// A node is not ready while an endpoint cannot listen, and says which. Once it is, after a first start and after a restart, the
/// first request with a token succeeds at the API and at the services' ports, and the balancer has its configuration. A listener
/// that the access settings keep closed (that of `members`) does not delay readiness.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_request_after_ready_succeeds() {
    let ports = Ports::take(5);
    let [redis, consul, balancer, dns, members] = [0, 1, 2, 3, 4].map(|port| ports.address(port));
    let mut secured =
        SecuredCluster::prepare(&Shape { nodes: 1, ..Shape::default() }.with_fast_elections()).await;
    let node = secured.cluster.node(1);
    let services = [
        ("redis", &redis),
        ("consul", &consul),
        ("balancer", &balancer),
        ("dns", &dns),
        ("members", &members),
    ];
    for (service, address) in services {
        node.set(&format!("services.{service}.enabled=true"));
        node.set(&format!("services.{service}.listen={address}"));
    }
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
    let status =
        async |url: String| http().get(url).bearer_auth(&token).send().await.expect("it listens").status();
    let redis_set = async {
        let mut stream = BufReader::new(TcpStream::connect(&redis).await.expect("it listens"));
        stream.write_all(format!("AUTH {token}\r\nSET k v\r\n").as_bytes()).await.expect("sent");
        let mut replies = String::new();
        for _ in 0..2 {
            stream.read_line(&mut replies).await.expect("a reply");
        }
        replies
    };
    let (put, replies, catalog, balanced, dns) = tokio::join!(
        secured.request(1, &token, "PUT /v1/kv/k", "v"),
        redis_set,
        status(format!("http://{consul}/v1/catalog/services")),
        status(format!("http://{balancer}/healthz")),
        TcpStream::connect(&dns),
    );
    assert_eq!([put.status(), catalog, balanced].map(|status| status.as_u16()), [201, 200, 200]);
    assert_eq!(replies, "+OK\r\n+OK\r\n");
    dns.expect("it listens");
}

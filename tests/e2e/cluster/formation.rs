//! A cluster that does not form: its nodes, `doctor` and `kv` report which node it waits for, and name the mistake.

use crate::support::{ClusterExt, NodeExt, SecuredCluster, until};
use std::path::Path;
use tests::{Cluster, Node, Shape, run};

/// Waits until `/readyz` of `node` gives all of `reasons`.
async fn reports(node: &Node, reasons: &[&str]) {
    until(&format!("n{} reports {reasons:?}", node.id()), async || {
        let text = node.api().page("/readyz").await;
        reasons.iter().all(|reason| text.contains(reason))
    })
    .await;
}

/// Runs a command that must exit with 1 and print `reason`.
async fn fails_with(args: &[&str], reason: &str) {
    let ended = run(args).await;
    let text =
        String::from_utf8_lossy(&ended.stdout).into_owned() + ended.stderr.lines().last().unwrap_or_default();
    assert!(ended.code() == Some(1) && text.contains(reason), "{args:?} should say {reason}: {text}");
}

/// `members` with the peer and HTTP addresses of the nodes `ids`.
fn members(cluster: &Cluster, ids: &[u64]) -> String {
    let member =
        |id: &u64| format!("{id}={}/{}", cluster.peer(*id), cluster.nodes()[*id as usize - 1].http());
    format!("members={}", ids.iter().map(member).collect::<Vec<_>>().join(","))
}

/// With tokens required, so that only `/readyz` answers: a third machine that also calls itself n2 is named by the logs, `doctor`,
/// `doctor --machine` and `kv`, and the cluster forms once it is corrected.
#[tokio::test(flavor = "multi_thread")]
async fn the_same_id_twice_is_named() {
    let mut secured = SecuredCluster::prepare(&Shape::default().with_fast_elections()).await;
    let cluster = &mut secured.cluster;
    let [token, data] = ["first-token", "twin"].map(|name| cluster.path(name));
    let (first, third, peer) =
        (cluster.seeds()[0].clone(), cluster.seeds()[2].clone(), cluster.peer(3).to_owned());
    let twin = [
        members(cluster, &[1, 2, 3]),
        "node=2".into(),
        format!("data={data}"),
        format!("peer_listen={peer}"),
        format!("http_listen={third}"),
    ];
    let twin: Vec<String> = twin.into_iter().flat_map(|setting| ["--set".into(), setting]).collect();
    let machine: Vec<&str> =
        ["doctor", "--machine"].into_iter().chain(twin.iter().map(String::as_str)).collect();
    cluster.node(1).start();
    cluster.node(2).start();
    reports(cluster.node(2), &["the cluster has not formed", &format!("waiting for n3 at {peer}")]).await;
    fails_with(&machine, "the same node id twice: another n2 already runs").await;

    let mut twin = Node::new(2, twin.clone(), third, cluster.directory().join("twin.log"));
    twin.start();
    let mistake = format!("the same node id twice: the node at {peer} calls itself n2");
    for node in [&cluster.nodes()[0], &twin] {
        until("the log names the mistake", async || node.log().contains(&mistake)).await;
    }
    fails_with(&machine, &mistake).await;
    fails_with(&["doctor", "--nodes", &first, "--token-file", &token], &mistake).await;
    let get = ["kv", "get", "k", "--timeout", "500ms", "--nodes", &first, "--token-file", &token];
    fails_with(&get, "the cluster has not formed; waiting for n3").await;
    let log = cluster.node(1).log();
    assert!(log.lines().count() < 30, "a waiting node does not flood its log: {log}");

    twin.kill().await;
    cluster.start_all().await;
}

/// A node names an address in `members` that is not its own, an HTTP port in place of a peer port, and another node's differing
/// `members`.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_members_are_named() {
    let mut cluster = Cluster::prepare(&Shape { nodes: 4, ..Shape::default() });
    let (unused, http_port) = (cluster.peer(4).to_owned(), cluster.seeds()[0].clone());
    let of_second = members(&cluster, &[1, 2]).replace(cluster.peer(2), &unused);
    let of_third = format!("{},1={http_port}/{unused}", members(&cluster, &[3]));
    let of_first = members(&cluster, &[1, 2, 3]);
    for (id, members) in [(1, of_first), (2, of_second), (3, of_third)] {
        // n1 would form a cluster with the others as soon as it reached all of its members.
        let absent = if id == 1 { format!(",4={unused}/{}", cluster.seeds()[3]) } else { String::new() };
        cluster.node(id).set(&(members + &absent));
        cluster.node(id).start();
    }
    let lacking = format!("members does not have this node's address: it has n2 at {unused}");
    reports(cluster.node(2), &[&lacking, "members differ: n1 has n1, n2, n3, n4, and n2 has n1, n2"]).await;
    reports(cluster.node(3), &[&format!("{http_port} is an HTTP port")]).await;
    fails_with(&["doctor", "--nodes", &http_port], &lacking).await;
}

/// Gives `node` a certificate of the authority in `folder`.
async fn require_tls(node: &mut Node, folder: &Path) {
    let folder = folder.display().to_string();
    assert_eq!(run(["cert", &folder, "node=127.0.0.1"]).await.code(), Some(0));
    node.set("tls.mode=required");
    for (field, file) in
        [("certificate", "node.pem"), ("key", "node-key.pem"), ("authority", "authority.pem")]
    {
        node.set(&format!("tls.{field}={folder}/{file}"));
    }
}

/// TLS on one side only is named on both sides, and so is a certificate of another authority.
#[tokio::test(flavor = "multi_thread")]
async fn tls_mismatches_are_named() {
    let mut cluster = Cluster::prepare(&Shape::default());
    for id in [1, 2] {
        let folder = cluster.directory().join(format!("authority-{id}"));
        require_tls(cluster.node(id), &folder).await;
    }
    (1..=3).for_each(|id| cluster.node(id).start());
    let [first, second, third] = [1, 2, 3].map(|id| cluster.peer(id));
    for (node, mistake) in [
        (0, format!("a certificate is refused between this node and {second}")),
        (0, format!("TLS on one side only: {third} does not answer with TLS")),
        (2, format!("TLS on one side only: {first} closes connections without TLS")),
    ] {
        until(&mistake, async || cluster.nodes()[node].log().contains(&mistake)).await;
    }
}

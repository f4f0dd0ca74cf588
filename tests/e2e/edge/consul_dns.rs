//! What is registered through Consul's HTTP paths, as `dig` finds it.

use crate::edge::consul_client::{ConsulClient, dig};
use crate::support::{NodeExt, one_node, until};
use serde_json::json;
use tests::Cluster;

/// DNS answers as Consul's does for datacenters, letter case, weights, both address families, host names, nodes, reverse lookups and
/// large answers.
#[tokio::test(flavor = "multi_thread")]
async fn dns_answers_as_consul_does() {
    let mut cluster = Cluster::prepare(&one_node());
    let (consul, dns) = (ConsulClient::new(&cluster.node(1).enable("consul")), cluster.node(1).enable("dns"));
    cluster.start_all().await;
    let (weights, warning) = (json!({"Passing": 7, "Warning": 3}), json!({"TTL": "1h", "Status": "warning"}));
    let many =
        (0..40).map(|n| json!({"Name": "many", "ID": format!("many-{n}"), "Address": format!("10.4.0.{n}")}));
    // More than a page of instances, whose keys come before those of `Web`.
    let sidecars = (0..260).map(|n| json!({"Name": "Web2", "ID": format!("sidecar-{n}"), "Address": "::2"}));
    for service in many.chain(sidecars).chain([
        json!({"Name": "web", "ID": "1", "Address": "10.0.0.7", "Port": 80, "Tags": ["V2"], "Weights": weights}),
        json!({"Name": "Web", "ID": "2", "Address": "[::2]", "Port": 81, "Weights": weights, "Check": warning}),
        json!({"Name": "dual", "Address": "10.0.0.8", "TaggedAddresses": {"lan_ipv6": {"Address": "::8"}}}),
        json!({"Name": "external", "Address": "db.example.com", "Port": 5432}),
        json!({"Name": "alias", "Address": "web.service.consul"}),
    ]) {
        consul.register(service).await;
    }
    consul
        .put("catalog/register", json!({"Node": "Db.1", "Address": "10.3.0.1", "NodeMeta": {"rack": "7"}}))
        .await;

    let ask = async |question: &str| dig(&dns, question).await.join("; ");
    for (question, answer) in [
        ("WEB.service.DC1.consul", "10.0.0.7"),
        ("web.service.dc1.consul AAAA", "::2"),
        ("_web._v2.dc1.consul SRV", "1 7 80 0a000007.addr.dc1.consul."),
        (
            "_web._udp.service.consul SRV",
            "1 3 81 00000000000000000000000000000002.addr.consul.; 1 7 80 0a000007.addr.consul.",
        ),
        ("0a000007.addr.dc1.consul", "10.0.0.7"),
        ("dual.service.consul AAAA", "::8"),
        ("external.service.consul", "db.example.com."),
        ("external.service.consul SRV", "1 1 5432 db.example.com."),
        ("alias.service.consul", "10.0.0.7; web.service.consul."),
        ("db.1.node.dc1.consul", "10.3.0.1"),
        ("db.1.node.consul TXT", "\"rack=7\""),
        ("flotilla.node.consul", "127.0.0.1"),
        ("consul.service.consul", "127.0.0.1"),
        ("consul NS", "flotilla.node.dc1.consul."),
        ("-x 10.3.0.1", "Db.1.node.dc1.consul."),
        ("-x ::2", "Web.service.dc1.consul."),
    ] {
        until(question, async || ask(&format!("+short {question}")).await == answer).await;
    }
    for (question, parts) in [
        ("web.service.dc2.consul", ["NXDOMAIN", "AUTHORITY: 1"]),
        ("-x 10.9.9.9", ["NXDOMAIN", "ANSWER: 0"]),
        ("service.dc1.consul", ["NOERROR", "ANSWER: 0, AUTHORITY: 1"]),
        ("db.1.node.consul AAAA", ["NOERROR", "ANSWER: 0, AUTHORITY: 1"]),
        ("+subnet=10.1.2.0/24 web.service.consul", ["10.1.2.0/24/0", "ANSWER: 1"]),
        ("+ignore +noedns many.service.consul SRV", ["NOERROR", " tc "]),
        (
            "+ignore +bufsize=4096 many.service.consul SRV",
            ["flags: qr aa rd;", "ANSWER: 40, AUTHORITY: 0, ADDITIONAL: 41"],
        ),
    ] {
        until(question, async || {
            let output = ask(question).await;
            parts.iter().all(|part| output.contains(part))
        })
        .await;
    }
}

//! `Service::command`, with which programs run a service's command on their own client.

use crate::{flotilla, run};
use client::Client;
use tests::{Cluster, Ports, Shape, eventually};

/// One node, and the command of one of its services.
struct WordCommandFixture {
    cluster: Cluster,
    client: Client,
    command: service_host::Command,
}

impl WordCommandFixture {
    async fn start(name: &str) -> Self {
        let shape = Shape { nodes: 1, program: flotilla(), ..Shape::default() };
        let (mut cluster, ports) = (Cluster::prepare(&shape), Ports::take(1));
        cluster.node(1).set(&format!("services.{name}.enabled=true"));
        if name != "registry" {
            cluster.node(1).set(&format!("services.{name}.listen={}", ports.address(0)));
        }
        cluster.start_all().await;
        let client = cluster.connect().await;
        let service = service_catalog::all_services().into_iter().find(|it| it.name() == name);
        let command = service.and_then(|it| it.command()).expect("the service has a command");
        let fixture = Self { cluster, client, command };
        eventually("the service answers", async || {
            service_host::ensure_service_space(&fixture.client, name).await.ok()?;
            fixture.run(&[]).await.ok()
        })
        .await;
        fixture
    }

    async fn run(&self, words: &[&str]) -> Result<String, String> {
        let words = words.iter().map(ToString::to_string).collect();
        self.command.run(self.client.clone(), words).await.map_err(|error| error.to_string())
    }
}

/// Every word names a service, even one that is a verb of the command line.
#[tokio::test(flavor = "multi_thread")]
async fn registry_lists_instances() {
    let registry = WordCommandFixture::start("registry").await;
    for service in ["list", "web"] {
        let node = &registry.cluster.seeds()[0];
        let line = format!("registry create {service} 7 --address a.test --port 80 --tag v2 --nodes {node}");
        let register = || run(flotilla().command().args(line.split(' '))).status.success();
        eventually("the instance is registered", async || register().then_some(())).await;
    }
    assert_eq!(registry.run(&[]).await.unwrap().lines().count(), 2);
    assert_eq!(registry.run(&["list", "absent"]).await.unwrap(), "list  7  a.test:80  v2\n");
}

/// `set` and `back` each make a revision, and no words print the active one.
#[tokio::test(flavor = "multi_thread")]
async fn balancer_sets_and_restores_its_configuration() {
    let balancer = WordCommandFixture::start("balancer").await;
    assert_eq!(balancer.run(&[]).await.unwrap(), "nothing is configured\n");
    let (config, file) = (r#"{"pools":{"a":{"service":"a"}}}"#, tempfile::NamedTempFile::new().unwrap());
    let path = file.path().to_str().unwrap();
    std::fs::write(path, config).unwrap();
    assert_eq!(balancer.run(&["set", path]).await.unwrap(), format!("revision 1: {path}\n"));
    assert_eq!(balancer.run(&["back", "1"]).await.unwrap(), "revision 2: 1\n");
    assert_eq!(balancer.run(&[]).await.unwrap(), format!("{config}\nrevision 2\n"));
    assert_eq!(balancer.run(&["back", "x"]).await.unwrap_err(), "a revision is a number, not x");
    balancer.run(&["set"]).await.unwrap_err();
}

/// `keep` takes its option as a word, and a single word names a topic.
#[tokio::test(flavor = "multi_thread")]
async fn pubsub_keeps_and_shows_a_topic() {
    let pubsub = WordCommandFixture::start("pubsub").await;
    assert!(pubsub.run(&["list"]).await.unwrap_err().contains("list is not kept"));
    let setting = pubsub.run(&["--ack-timeout=5m", "keep", "list"]).await.unwrap();
    assert_eq!(setting, "setting list  ack_timeout_ms=300000\n");
    for words in [&[][..], &["list"], &["show", "list"]] {
        let shown = async || pubsub.run(words).await.ok().filter(|text| *text == setting);
        eventually("the setting is shown", shown).await;
    }
    pubsub.run(&["--ack-timeout=5m", "list"]).await.unwrap_err();
}

//! The registry on real nodes: instances register, send heartbeats, and leave with or without deregistering.

use super::consul_client;
use crate::support::{ChildExt, ClusterExt, in_time, one_node, start_with_service, until, until_some};
use client::{Client, Config, Http, Request, Response, Transport, TransportError};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use service_registry::{
    Check, CheckResult, CheckSubject, CheckWithInitialResult, HealthStatus, Instance, Registration, Registry,
    SPACE, is_owner_conflict,
};
use service_work::{WorkClient, Worker, WorkerConfig};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tests::{Cluster, Shape, TEST_TIMEOUT};
use tokio::net::TcpListener;
use tokio::process::Child;

async fn start() -> (Cluster, Registry) {
    let cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    let client = cluster.client().await;
    (cluster, Registry::new(client.space(SPACE)))
}

fn at(port: u16, ttl: Duration) -> Registration {
    let ttl_ms = u64::try_from(ttl.as_millis()).expect("a short time");
    Registration {
        address: "127.0.0.1".into(),
        port,
        tags: Default::default(),
        meta: Default::default(),
        ttl_ms,
    }
}

/// A watcher of a service sees an instance register and sees its heartbeats stop; heartbeats at any node cause no event. An
/// invalid registration is rejected with the reason.
#[tokio::test(flavor = "multi_thread")]
async fn programs_come_and_go() {
    const SHORT: Duration = Duration::from_secs(2);
    let (cluster, registry) = start().await;
    let api = |node: u64| cluster.api(node + 1).below("/v1/registry/");
    let mut events = api(2).request("GET web?watch=true").send().await.expect("answered");
    let mut next = async || {
        let event = in_time(events.chunk()).await.expect("readable").expect("an event");
        let text = String::from_utf8(event.to_vec()).expect("text");
        let list: Vec<Value> =
            serde_json::from_str(text.trim().strip_prefix("data: ").expect("data")).expect("JSON");
        list.iter()
            .map(|instance| instance["instance"].as_str().expect("a name").to_owned())
            .collect::<Vec<_>>()
    };
    assert!(next().await.is_empty());

    let lasting =
        registry.register("web", "lasting", &at(80, Duration::from_secs(60))).await.expect("registered");
    assert_eq!(next().await, ["lasting"]);
    let again = registry.register("web", "lasting", &lasting.registration).await.expect("heard");
    assert_eq!(again, lasting);
    registry.register("web", "short", &at(81, SHORT)).await.expect("registered");
    for round in 0..6 {
        tokio::time::sleep(SHORT / 4).await;
        let beat = api(round % 3).send("POST web/short/heartbeat", "").await;
        assert_eq!(beat.status, 204, "after more than its time to live it is still there");
    }
    assert_eq!(next().await, ["lasting", "short"]);
    assert_eq!(next().await, ["lasting"]);
    api(0).send("POST web/short/heartbeat", "").await.expect(404);

    for (body, word) in [
        ("", "EOF"),
        (r#"{"address":"a","port":80,"tag":"x"}"#, "`tag`"),
        (r#"{"address":"","port":80}"#, "address"),
    ] {
        let why = api(0).send("PUT web/bad", body).await.expect(400).json();
        assert!(why["detail"].as_str().is_some_and(|why| why.contains(word)), "{why}");
    }
    let listed = cluster.nodes()[1].get_json("/v1/registry").await.expect("answered");
    assert_eq!(listed, json!({"web": {"instances": 1, "tags": []}}));
}

/// `flotilla run` makes a program discoverable once it accepts connections, withdraws it before telling it to stop, and
/// exits as the program does.
#[tokio::test(flavor = "multi_thread")]
async fn a_program_is_found_while_it_runs() {
    let (cluster, registry) = start().await;
    let names = async || {
        let found = registry.instances("job").await.expect("the nodes answer");
        found.into_iter().map(|Instance { instance, .. }| instance).collect::<Vec<_>>()
    };
    let run = |port: u16, script: &str| {
        let words = ["--service", "job", "--port", &port.to_string(), "--", "sh", "-c", script];
        cluster.cli().subcommand("run").command(&words).spawn().expect("the binary can be started")
    };
    let taken = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = taken.local_addr().expect("it has one");
    // On shutdown, the program checks whether others can still find it.
    let look = format!("curl -s --noproxy '*' http://{}/v1/registry/job", cluster.nodes()[0].http());
    let mut program = run(
        address.port(),
        &format!("trap '[ \"$({look})\" = \"[]\" ] && exit 5; exit 6' TERM; sleep 60 & wait"),
    );
    until("it is registered", async || names().await == [address.to_string()]).await;
    program.signal("TERM");
    assert_eq!(program.exit_code().await, Some(5));

    drop(taken);
    let code = run(address.port(), "exit 7").exit_code().await;
    assert_eq!((code, names().await.len()), (Some(7), 0));
}

/// dig finds instances by service, tag and port, over UDP and TCP, and gets a negative answer for unknown names. A node that
/// has missed a registration lists it at once, and the registration outlasts the death of all nodes.
#[tokio::test(flavor = "multi_thread")]
async fn dig_finds_programs() {
    let (mut cluster, ports) = start_with_service(Shape::default().with_fast_elections(), "dns").await;
    let registry = Registry::new(cluster.client().await.space(SPACE));
    registry.register("web", "a", &at(8081, Duration::from_secs(60))).await.expect("registered");
    let tagged = Registration {
        tags: ["v2".to_owned()].into(),
        address: "::1".into(),
        ..at(8082, Duration::from_secs(60))
    };
    registry.register("web", "b", &tagged).await.expect("registered");
    let dig = async |question: &str| consul_client::dig(&ports.address(0), question).await;
    let has_both = async || dig("+short _web._tcp.service.consul SRV").await.len() == 2;
    until("the zone follows the registry", has_both).await;
    // A node that starts must know them from its first answer on.
    cluster.node(1).kill().await;
    cluster.start_all().await;
    assert!(has_both().await);
    assert_eq!(dig("+short Web.service.CONSUL").await, ["127.0.0.1"]);
    assert_eq!(dig("+short +tcp web.service.consul AAAA").await, ["::1"]);
    assert_eq!(
        dig("+short v2.web.service.consul SRV").await,
        ["1 1 8082 00000000000000000000000000000001.addr.consul."]
    );
    assert_eq!(dig("+short 7f000001.addr.consul").await, ["127.0.0.1"]);
    for (question, status) in
        [("web.service.consul MX", "NOERROR"), ("no.service.consul", "NXDOMAIN"), ("example.com", "REFUSED")]
    {
        let output = dig(question).await.join("\n");
        assert!(output.contains(&format!("status: {status}")) && output.contains("ANSWER: 0"), "{output}");
    }
    a_registration_is_visible_and_durable(&mut cluster).await;
}

async fn a_registration_is_visible_and_durable(cluster: &mut Cluster) {
    let leader = cluster.leader(1).await;
    let behind = leader % 3 + 1;
    let [writer, reader] = [leader, behind].map(|id| cluster.api(id).below("/v1/registry/"));
    let list = async || reader.first_answer("GET db", "").await.expect(200).json();
    let registration = json!({"address": "127.0.0.1", "port": 5432, "ttl_ms": 600_000});
    cluster.node(behind).signal("STOP");
    let registered = writer.first_answer("PUT db/main", registration).await;
    assert!(registered.is_success(), "{registered:?}");
    cluster.node(behind).signal("CONT");
    assert_eq!(list().await[0]["instance"], "main");
    cluster.kill_all().await;
    cluster.start_all().await;
    assert_eq!(list().await[0]["instance"], "main");
}

/// Nodes run health checks, and take over the checks of a dead node.
#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_makes_checks() {
    const PROGRAMS: usize = 6;
    let (mut cluster, registry) = start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it has one");
    let check = Check { tcp: Some(address.to_string()), interval_ms: 1_000, ..Check::default() };
    for name in 0..PROGRAMS {
        let (name, finding) = (name.to_string(), CheckResult::new(HealthStatus::Critical, ""));
        registry.register("api", &name, &at(address.port(), Duration::ZERO)).await.expect("registered");
        let subject = CheckSubject::Program("api", &name);
        assert!(registry.check(subject, "port", &check, finding, Default::default()).await.expect("taken"));
    }
    let all_are = async |health: HealthStatus| {
        until_some("all programs are found to be so", || async {
            let found = registry.programs("api").await.ok()?;
            let is_so = found.iter().all(|program| program.health == health);
            (found.len() == PROGRAMS && is_so).then_some(())
        })
        .await;
    };
    all_are(HealthStatus::Passing).await;
    drop(listener);
    all_are(HealthStatus::Critical).await;
    cluster.node(2).kill().await;
    let listener = TcpListener::bind(address).await.expect("the port is free again");
    all_are(HealthStatus::Passing).await;
    drop(listener);
    assert!(registry.deregister("api", "0").await.expect("taken out"));
    assert_eq!(registry.programs("api").await.expect("listed").len(), PROGRAMS - 1);
}

/// A program that is started twice by mistake neither changes nor removes the entry of the first, and a configuration that is
/// applied again takes no instance out.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_writer_harms_no_entry() {
    let cluster = Cluster::start(one_node()).await;
    let client = cluster.client().await;
    let registry = Registry::new(client.space(SPACE));
    owners_are_kept_apart(&cluster, &registry).await;
    a_check_that_is_set_again_keeps_its_result(&cluster, &registry).await;
    for ttl in ["10m", "0s"] {
        a_second_run_leaves_the_first_registered(&cluster, &registry, ttl).await;
    }
    a_restart_replaces_a_killed_run(&cluster, &registry).await;
    a_worker_outlives_its_namesake(&cluster, &client).await;
}

async fn send(cluster: &Cluster, method: &str, path: &str, body: Value) -> u16 {
    cluster.api(1).send(&format!("{method} /v1/registry/{path}"), body).await.status
}

async fn owners_are_kept_apart(cluster: &Cluster, registry: &Registry) {
    let [first, second] = ["a", "b"].map(|owner| registry.clone().with_owner(owner).expect("a short name"));
    let registered = first.register("web", "1", &at(80, Duration::ZERO)).await.expect("registered");
    let check = Check { ttl_ms: Some(1), ..Check::default() };
    for result in [
        second.register("web", "1", &at(81, Duration::ZERO)).await.map(drop),
        second
            .check(CheckSubject::Program("web", "1"), "c", &check, CheckResult::default(), Default::default())
            .await
            .map(drop),
        second.deregister("web", "1").await.map(drop),
        registry.deregister("web", "1").await.map(drop),
    ] {
        assert!(result.as_ref().is_err_and(is_owner_conflict), "{result:?}");
    }
    for (method, path) in [("PUT", "web/1"), ("DELETE", "web/1?owner=b"), ("POST", "web/1/heartbeat?owner=b")]
    {
        let body = if method == "PUT" { json!({"address": "b", "port": 1}) } else { Value::Null };
        assert_eq!(send(cluster, method, path, body).await, 412, "{path}");
    }
    assert_eq!(registry.instance("web", "1").await.expect("read"), Some(registered));
    assert_eq!(send(cluster, "DELETE", "web/1?owner=a", Value::Null).await, 204);
    second.register("web", "1", &at(81, Duration::ZERO)).await.expect("the name is free");
    assert_eq!(send(cluster, "DELETE", "web/1?force=true", Value::Null).await, 204);
}

async fn a_check_that_is_set_again_keeps_its_result(cluster: &Cluster, registry: &Registry) {
    registry.register("api", "a/b", &at(80, Duration::ZERO)).await.expect("registered");
    let (path, check) = ("api/a%2Fb/checks/alive", json!({"ttl_ms": 600_000}));
    assert_eq!(send(cluster, "PUT", path, check.clone()).await, 204);
    assert_eq!(send(cluster, "POST", &format!("{path}/passing"), json!("fine")).await, 204);
    for check in [check, json!({"ttl_ms": 900_000, "output_bytes_max": 3})] {
        assert_eq!(send(cluster, "PUT", path, check).await, 204);
        assert_eq!(registry.programs("api").await.expect("listed")[0].health, HealthStatus::Passing);
    }
    let shown = cluster.nodes()[0].get_json("/v1/registry/api/a%2Fb").await.expect("answered");
    let shown = &shown["checks"]["alive"];
    assert_eq!((&shown["output_bytes_max"], &shown["output"]), (&json!(3), &json!("\"fi")));
}

/// Runs `cat`, which ends when its input is closed, as the program behind `listener`.
fn run_cat(cluster: &Cluster, listener: &TcpListener, flags: &[&str]) -> Child {
    let port = listener.local_addr().expect("it has an address").port().to_string();
    let mut command = cluster.cli().subcommand("run").command(flags);
    command.args(["--port", &port, "--", "cat"]);
    command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
}

async fn a_restart_replaces_a_killed_run(cluster: &Cluster, registry: &Registry) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let run_as = async |tag: &str| {
        let run = run_cat(cluster, &listener, &["--service", "shop", "--ttl", "10m", "--tag", tag]);
        until_some("the tag is registered", || async {
            registry.instances("shop").await.ok()?.pop().filter(|found| found.registration.tags.contains(tag))
        })
        .await;
        run
    };
    run_as("v1").await.kill().await.expect("killed");
    run_as("v2").await.exit_code().await;
}

async fn a_second_run_leaves_the_first_registered(cluster: &Cluster, registry: &Registry, ttl: &str) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let service = format!("job-{ttl}");
    let run = || run_cat(cluster, &listener, &["--service", &service, "--ttl", ttl]);
    let mut first = run();
    let registered =
        until_some("it is registered", || async { registry.instances(&service).await.ok()?.pop() }).await;
    let mut second = run();
    let mut log = second.stderr_lines();
    log.line_with("another process has registered").await;
    // Waiting closes the input.
    second.exit_code().await;
    assert_eq!(registry.instances(&service).await.expect("listed"), [registered]);
    first.exit_code().await;
}

async fn a_worker_outlives_its_namesake(cluster: &Cluster, client: &Client) {
    until_some("the space exists", || cluster.nodes()[0].get_json("/v1/work")).await;
    let config = WorkerConfig { name: "twin".to_owned(), slots: 1, folder: std::env::temp_dir() };
    let is_listed = || {
        until_some("the worker is listed", || async { WorkClient::new(client).workers().await.ok()?.pop() })
    };
    let scenario = async {
        is_listed().await;
        // As when the key was on the lease of another worker with this name.
        client.space(service_work::SPACE).delete("workers/twin").await.expect("deleted");
        is_listed().await;
    };
    Worker::new(client, config, Vec::new()).run(scenario).await.expect("the worker runs");
}

/// Registers a critical instance of `web` before each request.
#[derive(Debug)]
struct InstanceAdder(Http, Registry);

impl Transport for InstanceAdder {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        Box::pin(async move {
            let name = self.1.instances("web").await.expect("listed").len().to_string();
            let check = serde_json::from_value(json!({"ttl_ms": 600_000})).expect("a check");
            let critical = CheckResult::new(HealthStatus::Critical, "");
            let checks = [CheckWithInitialResult::new("alive".into(), check, critical, Default::default())];
            let registration = at(80, Duration::ZERO);
            self.1
                .register_with_checks("web", &name, &registration, &checks, |_| Some(Default::default()))
                .await
                .expect("registered");
            self.0.send(request).await
        })
    }
}

/// An instance that is added between the pages of a snapshot never appears without its checks.
#[tokio::test(flavor = "multi_thread")]
async fn an_instance_added_during_a_read_has_its_checks() {
    let cluster = Cluster::start(one_node()).await;
    let writer = Registry::new(cluster.patient_client().await.space(SPACE));
    let large =
        Registration { meta: [("notes".into(), "x".repeat(60_000))].into(), ..at(80, Duration::ZERO) };
    for id in 0..8 {
        writer.register("large", &id.to_string(), &large).await.unwrap();
    }
    let transport = Arc::new(InstanceAdder(Http::new(&Config::default()).unwrap(), writer));
    let builder = Client::builder().seeds(cluster.seeds()).deadline(TEST_TIMEOUT).transport(transport);
    let reader = Registry::new(builder.connect().await.unwrap().space(SPACE));
    let added = reader.snapshot().await.unwrap().programs.split_off(8);
    assert!(!added.is_empty() && added.iter().all(|it| it.health == HealthStatus::Critical), "{added:?}");
}

/// Removes the instance `a` of `web` before each read of checks.
#[derive(Debug)]
struct InstanceRemover(Http, Registry);

impl Transport for InstanceRemover {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        let reads_checks =
            request.body.as_ref().is_some_and(|body| String::from_utf8_lossy(body).contains("checks/"));
        Box::pin(async move {
            if reads_checks {
                self.1.force_deregister("web", "a").await.expect("removed");
            }
            self.0.send(request).await
        })
    }
}

/// An instance that is removed before its checks are read is left out. Without them, even a critical one would seem to pass.
#[tokio::test(flavor = "multi_thread")]
async fn an_instance_removed_during_a_read_is_left_out() {
    let cluster = Cluster::start(one_node()).await;
    let writer = Registry::new(cluster.patient_client().await.space(SPACE));
    let transport = Arc::new(InstanceRemover(Http::new(&Config::default()).unwrap(), writer.clone()));
    let builder = Client::builder().seeds(cluster.seeds()).deadline(TEST_TIMEOUT).transport(transport);
    let reader = Registry::new(builder.connect().await.unwrap().space(SPACE));
    let registration = at(8081, Duration::from_secs(60));
    for name in ["a", "b"] {
        writer.register("web", name, &registration).await.unwrap();
    }
    let listed = reader.programs("web").await.unwrap();
    assert!(matches!(&listed[..], [only] if only.instance.instance == "b"), "{listed:?}");
    writer.register("web", "a", &registration).await.unwrap();
    assert_eq!(reader.instance_with_health("web", "a").await.unwrap(), None);
}

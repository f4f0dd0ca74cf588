//! Observability: metrics with their dashboards and alerts, the health commands, the slow request log, and service manager
//! notifications.

use crate::support::{Api, ClusterExt, Connection, NodeExt, one_node, start_with_service, until, until_some};
use common::btree::CollectBTree;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;
use tests::{Cluster, Ports, Program, Shape, TEST_TIMEOUT, eventually, http, run};

/// Where the dashboards and rules lie.
const DEPLOY: &str = "../deploy";

/// The prefixes of the nodes' metric series.
const OURS: [&str; 2] = ["flotilla_", "process_"];

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(DEPLOY).join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The names of series in a text, wherever they stand.
fn series(text: &str) -> BTreeSet<&str> {
    let words =
        text.split(|character: char| !(character.is_ascii_alphanumeric() || "_:-".contains(character)));
    words.filter(|word| OURS.iter().any(|start| word.starts_with(start))).collect_set()
}

/// Every series that a dashboard or rule names exists on a node that has served no request, so an alert on its increase
/// misses nothing.
#[tokio::test(flavor = "multi_thread")]
async fn dashboards_and_alerts_name_what_is_there() {
    // One service with a listener: the others have no listener metrics.
    let (cluster, _) = start_with_service(one_node(), "sample").await;
    let pages = cluster.api(1).page("/metrics").await;
    let mut families = BTreeSet::new();
    for family in pages.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(families.insert(family), "{family} is declared twice");
    }
    let samples = pages.lines().filter(|line| !line.starts_with('#'));
    let there: BTreeSet<&str> = samples.filter_map(|line| line.split(['{', ' ']).next()).collect_set();
    let rules = read("prometheus/flotilla.rules.yml");
    let recorded: BTreeSet<&str> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("- record: ")).collect_set();
    let mut count = 0;
    for text in [&rules, &read("grafana/dashboards/cluster.json"), &read("grafana/dashboards/nodes.json")] {
        let named = series(text);
        count += named.len();
        let missing: Vec<_> =
            named.iter().filter(|name| !there.contains(*name) && !recorded.contains(*name)).collect();
        assert!(missing.is_empty(), "no node has {missing:?}");
    }
    assert!(count > 40, "the files name series: {count}");
}

/// `doctor` passes a healthy cluster; if a node is down, it names the node and exits with 1.
#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_finds_who_is_missing() {
    let mut cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    let cli = cluster.cli();
    let examine = || cli.run("doctor --output json");
    let findings = |run: &tests::Run| -> Vec<Value> {
        let lines = run.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        lines.map(|line| serde_json::from_slice(line).expect("an object a line")).collect()
    };
    let well = examine().await;
    assert_eq!(well.code(), Some(0), "{}", String::from_utf8_lossy(&well.stdout));
    let checks: BTreeSet<String> = findings(&well)
        .iter()
        .map(|finding| finding["check"].as_str().expect("a name").to_owned())
        .collect_set();
    assert_eq!(
        checks,
        ["clocks", "disk", "files", "groups", "ports", "room", "settings"].map(str::to_owned).into()
    );
    cluster.node(3).kill().await;
    let ill = examine().await;
    assert_eq!(ill.code(), Some(1));
    let findings = findings(&ill);
    let bad = findings.iter().find(|finding| finding["level"] == "bad").expect("something is wrong");
    assert!(bad["saw"].as_str().is_some_and(|saw| saw.contains("n3")) && bad["advice"].is_string(), "{bad}");
}

/// `status`, `doctor` and the console agree on whether all groups serve: with all nodes, without one, and without a quorum.
#[tokio::test(flavor = "multi_thread")]
async fn status_doctor_and_console_agree() {
    let mut cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    let first = &cluster.nodes()[0].http().to_owned();
    for (killed, status_code, doctor_says, console_says) in [
        (None, 0, "all are served", "All groups serve.</h1><p class=\"below\">3 nodes"),
        (Some(3), 0, "behind: g0: n3", "Node 3 does not answer.</span> All groups serve."),
        (Some(2), 1, "not served: g0, g1", "Group 1 has no leader."),
    ] {
        if let Some(node) = killed {
            cluster.node(node).kill().await;
        }
        until_some(&format!("all three agree on \"{console_says}\""), || async move {
            let status = run(["status", "--nodes", first]).await;
            let doctor = run(["doctor", "--nodes", first]).await;
            let page =
                http().get(format!("http://{first}/")).header("accept", "text/html").send().await.ok()?;
            let doctor = String::from_utf8_lossy(&doctor.stdout);
            let commands_agree = status.code() == Some(status_code) && doctor.contains(doctor_says);
            (commands_agree && page.text().await.ok()?.contains(console_says)).then_some(())
        })
        .await;
    }
}

/// `doctor` checks a machine before a node's first start: free ports pass, a port in use and a wrong setting fail, and
/// nothing is left behind.
#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_looks_at_a_machine() {
    let (ports, scratch) = (Ports::take(2), tempfile::tempdir().expect("a directory"));
    let settings = [
        format!("data={}", scratch.path().join("data").display()),
        format!("http_listen={}", ports.address(0)),
        format!("peer_listen={}", ports.address(1)),
    ];
    let examine = async |more: &[&str]| {
        let set = settings.iter().flat_map(|setting| ["--set", setting]);
        run(["doctor", "--machine"].into_iter().chain(set).chain(more.iter().copied())).await
    };
    let free = examine(&[]).await;
    assert_eq!(free.code(), Some(0), "{}{}", String::from_utf8_lossy(&free.stdout), free.stderr);
    let listener = std::net::TcpListener::bind(ports.address(0)).expect("a port of the test's own");
    let taken = examine(&[]).await;
    let stdout = String::from_utf8_lossy(&taken.stdout).into_owned();
    assert!(
        taken.code() == Some(1) && stdout.contains(&ports.address(0)) && stdout.contains("-> stop"),
        "{stdout}"
    );
    let page = "docs/repair/machine.md#a-port-is-in-use";
    assert!(stdout.contains(&format!("-> see {page}\n")), "{stdout}");
    let json = String::from_utf8(examine(&["--output", "json"]).await.stdout).expect("JSON is UTF-8");
    for line in json.lines() {
        assert_eq!(line.contains(r#""level":"ok""#), !line.contains(r#""repair_page":"docs/"#), "{line}");
    }
    assert!(json.contains(page), "{json}");
    drop(listener);
    let wrong = examine(&["--set", "groups=0"]).await;
    assert!(wrong.code() == Some(2) && wrong.stderr.contains("groups"), "{}", wrong.stderr);
    assert_eq!(std::fs::read_dir(scratch.path()).expect("readable").count(), 0);
}

/// One frame of `top` shows the leader, the load, and the shard that was written to.
#[tokio::test(flavor = "multi_thread")]
async fn top_shows_the_load() {
    let cluster = Cluster::start(Shape::default()).await;
    let (api, cli) = (cluster.api(1), cluster.cli());
    api.send("PUT /v1/kv/hot", "x").await.expect(201);
    let shard = cluster.shard_of("hot").await;
    let picture = eventually("the load is seen", async || {
        let writing = async {
            loop {
                api.send("PUT /v1/kv/hot", "x").await;
            }
        };
        let picture = tokio::select! {
        shown = cli.json("top --once --interval 500ms") => shown,
        () = writing => unreachable!("it writes until it is dropped"),
        };
        (picture["shards"][0]["id"] == shard).then_some(picture)
    })
    .await;
    assert!(picture["requests"]["per_second"].as_f64() > Some(0.0), "{picture}");
    assert!(picture["shards"][0]["writes_per_second"].as_f64() > Some(0.0), "{picture}");
    let nodes = picture["nodes"].as_array().expect("a list");
    let leads = |node: &&Value| node["leads"].as_array().is_some_and(|leads| leads.contains(&1.into()));
    assert_eq!((nodes.len(), nodes.iter().filter(leads).count()), (3, 1), "{picture}");
}

/// A request that waits for changes is counted, but has no latency and is not logged as slow.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_requests_are_not_slow() {
    let (cluster, _) = start_with_service(one_node(), "pubsub").await;
    let node = &cluster.nodes()[0];
    for route in ["/v1/watch", "/v1/spaces/{space}/watch"] {
        node.api().page(&(route.replace("{space}", "default") + "?key=k&wait=1500")).await;
        let page = node.api().page("/metrics").await;
        assert!(page.contains(&format!(r#"requests_total{{route="{route}",method="GET",status="200"}} 1"#)));
        assert!(page.contains(&format!(r#"request_seconds_count{{route="{route}"}} 0"#)));
    }
    // Of two publishes at one route, only the one that awaits no reply has a latency.
    node.api().send("POST /v1/pubsub/topics/t", "x").await.expect(200);
    node.api().send("POST /v1/pubsub/topics/t?wait=10", "x").await.expect(404);
    let (page, route) = (node.api().page("/metrics").await, "/v1/pubsub/topics/{topic}");
    assert!(page.contains(&format!(r#"requests_total{{route="{route}",method="POST",status="404"}} 1"#)));
    assert!(page.contains(&format!(r#"request_seconds_count{{route="{route}"}} 1"#)));
    assert!(!node.log().contains("request was slow"), "{}", node.log_end());
}

/// The endpoints count requests, errors and latencies by operation; a name that a client makes up gets no series.
#[tokio::test(flavor = "multi_thread")]
async fn endpoints_count_their_operations() {
    let mut cluster = Cluster::prepare(&one_node());
    let services = ["redis", "kafka", "s3", "consul", "web", "syslog", "graphite", "statsd", "sample"];
    let addresses = services.map(|service| cluster.node(1).enable(service));
    let [front, tcp1, tcp2] = std::array::from_fn(|_| Ports::take(1).address(0));
    cluster.node(1).enable_at("balancer", &format!("http={front},tcp1={tcp1},tcp2={tcp2}"));
    cluster.start_all().await;
    // The node's own API is the backend; `tcp2` has no pool.
    let (api, backend) = (cluster.api(1), cluster.nodes()[0].http());
    let pools = json!({"api": {"backends": {backend: 1}}});
    let config = json!({"routes": [{"pool": "api"}], "pools": pools, "ports": {"tcp1": "api"}});
    api.send("PUT /v1/balancer", config).await.expect(200);
    until("the balancer has a pool", async || api.get("/v1/balancer/status").await.json()["revision"] == 1)
        .await;
    for address in [&front, &tcp1] {
        Api::new(address).get("/healthz").await.expect(200);
    }
    let redis = b"SET a b\r\nINCR a\r\nGET a\r\nGET a\r\nBLPOP list 0.01\r\nPING\r\nMADEUP\r\n";
    // ApiVersions, in version 0 and in a version that does not exist.
    let kafka = [0, 99].map(|version| [0, 0, 0, 10, 0, 18, 0, version, 0, 0, 0, 1, 0, 0]).concat();
    let mut connections = vec![Connection::open(&tcp2).await];
    for (address, requests) in [
        (&addresses[0], &redis[..]),
        (&addresses[1], &kafka),
        (&addresses[5], b"<13>shop: one\n"),
        (&addresses[5], b"1 open 14 relp_version=0\n2 syslog 3 one\n3 syslog 3 two\nno frame\n"),
        (&addresses[6], b"a 1 -1\nb 2 -1\nno-value\n"),
        (&addresses[7], b"a:1|c\nb:2|c\nc:x|c\n"),
        (&addresses[8], b"a notice\nwith\ta tab\n"),
        (&front, b"GET / HTTP/1.1\r\nno header\r\n\r\n"),
    ] {
        let mut connection = Connection::open(address).await;
        connection.write(requests).await;
        connections.push(connection);
    }
    for (port, path) in
        [(2, "/"), (2, "/B_/key"), (3, "/v1/kv/a"), (3, "/v1/kv/a?index=9&wait=10ms"), (4, "/")]
    {
        Api::new(&addresses[port]).get(path).await;
    }
    for (service, operation, counts) in [
        ("redis", "get", [2, 0, 2]),
        ("redis", "incr", [1, 1, 1]),
        ("redis", "blpop", [1, 0, 0]),
        ("redis", "ping", [1, 0, 1]),
        ("redis", "other", [1, 1, 1]),
        ("kafka", "ApiVersions", [2, 1, 2]),
        ("s3", "ListBuckets", [1, 0, 1]),
        ("s3", "GetObject", [1, 1, 1]),
        ("consul", "GET /v1/kv/{*key}", [2, 0, 1]),
        ("web", "request", [1, 0, 1]),
        ("balancer", "http", [2, 1, 2]),
        ("balancer", "tcp1", [1, 0, 1]),
        ("balancer", "tcp2", [1, 1, 1]),
        ("sample", "line", [2, 1, 2]),
        // The lines of one write are one batch.
        ("syslog", "line", [1, 0, 1]),
        ("syslog", "relp", [3, 1, 1]),
        ("graphite", "line", [3, 1, 1]),
        ("statsd", "line", [3, 1, 1]),
    ] {
        for (name, count) in ["requests_total", "errors_total", "request_seconds_count"].iter().zip(counts) {
            let line = format!(
                "flotilla_service_{name}{{service=\"{service}\",operation=\"{operation}\"}} {count}\n"
            );
            until(&line, async || api.page("/metrics").await.contains(&line)).await;
        }
    }
    assert!(api.page("/metrics").await.contains("flotilla_balancer_backend_up{"));
    assert!(api.page("/v1/services/metrics").await.contains("flotilla_sample_trimmed_notices_total 0\n"));
}

/// A slow request is named in the log by its id, with the stage that took the time.
#[tokio::test(flavor = "multi_thread")]
async fn slow_requests_are_named() {
    const ID: &str = "00112233445566778899aabbccddeeff";
    let shape = Shape { settings: vec!["http.slow_ms=50".to_owned()], ..one_node() };
    let cluster = Cluster::start(shape).await;
    let node = &cluster.nodes()[0];
    let mut wire = Connection::open(node.http()).await;
    let head = format!(
        "PUT /v1/kv/late HTTP/1.1\r\nhost: {}\r\nflotilla-request-id: {ID}\r\ncontent-length: 2\r\nexpect: 100-continue\r\n\r\n",
        node.http()
    );
    wire.write(head.as_bytes()).await;
    // The node's clock starts when it reads the head, which a busy node does late.
    assert_eq!(wire.status().await, 100);
    tokio::time::sleep(Duration::from_millis(60)).await;
    wire.write(b"ab").await;
    assert_eq!(wire.status().await, 201);
    let line = until_some("the log names it", async || {
        node.log()
            .lines()
            .find(|line| line.contains("request was slow") && line.contains(ID))
            .map(str::to_owned)
    })
    .await;
    assert!(line.contains("/v1/kv/late") && line.contains("body "), "{line}");
}

/// A service manager that asks for notifications gets them when the node has started and when it stops.
#[tokio::test(flavor = "multi_thread")]
async fn the_service_manager_is_notified() {
    let mut cluster = Cluster::prepare(&one_node());
    let socket = cluster.path("notify");
    let listener = UnixDatagram::bind(&socket).expect("a socket");
    listener.set_read_timeout(Some(TEST_TIMEOUT)).expect("a time");
    let receive = || {
        let mut news = [0; 256];
        let length = listener.recv(&mut news).expect("news in time");
        String::from_utf8_lossy(&news[..length]).into_owned()
    };
    let (node, environment) = (cluster.node(1), vec![("NOTIFY_SOCKET".to_owned(), socket)]);
    node.exchange(Program { environment, ..Program::default() });
    node.start();
    assert_eq!(receive(), format!("READY=1\nSTATUS=serves clients at {}", node.http()));
    node.api().get("/healthz").await.expect(200);
    assert!(node.stop().await.success(), "{}", node.log_end());
    assert_eq!(receive(), "STOPPING=1");
}

/// The manual has a page for each command, and shells can complete them.
#[tokio::test]
async fn the_manual_is_complete() {
    let scratch = tempfile::tempdir().expect("a directory");
    let written = run(["man".as_ref(), scratch.path().as_os_str()]).await;
    assert_eq!(written.code(), Some(0), "{}", written.stderr);
    for page in ["flotilla.1", "flotilla-server.1", "flotilla-kv-put.1", "flotilla-doctor.1"] {
        let text = std::fs::read_to_string(scratch.path().join(page)).expect("a page");
        assert!(text.contains(".SH SYNOPSIS"), "{page}");
    }
    for shell in ["bash", "zsh", "fish"] {
        let script = run(["completions", shell]).await;
        assert!(
            script.code() == Some(0) && String::from_utf8_lossy(&script.stdout).contains("doctor"),
            "{shell}"
        );
    }
}

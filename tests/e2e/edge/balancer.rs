//! The load balancer on real nodes, under continuous requests while upstreams start, stop and crash.

use serde_json::{Value, json};
use service_registry::{Registration, Registry, SPACE};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use tests::{Cluster, Ports, Shape, eventually, http, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// A program that answers every request with its name, until it is dropped: then all of its connections break.
struct Program {
    address: std::net::SocketAddr,
    _work: JoinSet<()>,
}

impl Program {
    async fn start(name: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it has one");
        let mut work = JoinSet::new();
        work.spawn(async move {
            let mut visitors = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                visitors.spawn(answer(name, stream));
            }
        });
        Self { address, _work: work }
    }
}

async fn answer(name: &str, mut stream: TcpStream) {
    let mut arrived = Vec::new();
    while let Ok(1..) = stream.read_buf(&mut arrived).await {
        while let Some(end) = arrived.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&arrived[..end]).to_lowercase();
            arrived.drain(..end + 4);
            let response = match head.contains("upgrade: echo") {
                true => "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n"
                    .to_owned(),
                false => format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{name}", name.len()),
            };
            if stream.write_all(response.as_bytes()).await.is_err() {
                return;
            }
            if head.contains("upgrade: echo") {
                let (mut from, mut to) = stream.split();
                drop(tokio::io::copy(&mut from, &mut to).await);
                return;
            }
        }
    }
}

pub async fn start() -> (Cluster, Registry, Ports) {
    let ports = Ports::take(8);
    let mut cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    for id in 1..=2 {
        let listen = format!("http={},tcp1={}", ports.address(id), ports.address(id + 4));
        crate::host::listeners::open(&mut cluster, id.into(), "balancer", &listen).await;
    }
    let client = client::Client::connect(cluster.seeds()).await.expect("the nodes are ready");
    (cluster, Registry::new(client.space(SPACE)), ports)
}

async fn register(registry: &Registry, name: &str, program: &Program) {
    let registration = Registration {
        address: program.address.ip().to_string(),
        port: program.address.port(),
        tags: Default::default(),
        meta: Default::default(),
        ttl_ms: 0,
    };
    registry.register("web", name, &registration).await.expect("registered");
}

pub async fn configure(cluster: &Cluster, config: Value) -> (u16, Value) {
    let url = format!("http://{}/v1/balancer", cluster.nodes()[0].http());
    let answer = http().put(url).body(config.to_string()).send().await.expect("answered");
    let status = answer.status().as_u16();
    (status, serde_json::from_slice(&answer.bytes().await.expect("a body")).expect("JSON"))
}

/// Every request is answered while upstreams are replaced one by one and one crashes mid-request; a node's crash affects
/// only its own clients.
#[tokio::test(flavor = "multi_thread")]
async fn no_request_is_lost() {
    let (mut cluster, registry, ports) = start().await;
    let (first, second) = (Program::start("first").await, Program::start("second").await);
    register(&registry, "1", &first).await;
    register(&registry, "2", &second).await;
    let config =
        json!({"routes": [{"pool": "web"}], "pools": {"web": {"service": "web"}}, "ports": {"tcp1": "web"}});
    assert_eq!(configure(&cluster, config).await, (200, json!({"revision": 1})));
    let url = format!("http://{}/", ports.address(1));
    eventually("the balancer knows its programs", || async {
        http().get(&url).send().await.ok()?.status().is_success().then_some(())
    })
    .await;

    let (is_over, answered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let mut callers = JoinSet::new();
    for _ in 0..4 {
        let (url, is_over, answered) = (url.clone(), is_over.clone(), answered.clone());
        callers.spawn(async move {
            while !is_over.load(Relaxed) {
                let answer = http().get(&url).send().await.expect("answered");
                assert_eq!(answer.status(), 200, "{}", answer.text().await.unwrap_or_default());
                answered.fetch_add(1, Relaxed);
            }
        });
    }
    let some_more = async || {
        let before = answered.load(Relaxed);
        eventually("requests go on", || async { (answered.load(Relaxed) > before + 200).then_some(()) })
            .await;
    };
    some_more().await;
    // One is replaced, in good order.
    let third = Program::start("third").await;
    register(&registry, "3", &third).await;
    assert!(registry.deregister("web", "1").await.expect("taken out"));
    some_more().await;
    drop(first);
    some_more().await;
    // One dies without notice.
    drop(second);
    some_more().await;
    cluster.node(3).kill().await;
    some_more().await;
    is_over.store(true, Relaxed);
    while let Some(caller) = callers.join_next().await {
        caller.expect("every request was answered with 200");
    }
    let only = http().get(&url).send().await.expect("answered").text().await.expect("text");
    assert_eq!(only, "third");

    // Other protocols, agreed on or from the beginning.
    for (port, greeting) in [
        (1, "GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n"),
        (5, "GET / HTTP/1.1\r\nupgrade: echo\r\n\r\n"),
    ] {
        let mut stream = TcpStream::connect(ports.address(port)).await.expect("the door is open");
        stream.write_all(greeting.as_bytes()).await.expect("written");
        let mut received = Vec::new();
        while !received.ends_with(b"\r\n\r\n") {
            assert!(stream.read_buf(&mut received).await.expect("readable") > 0);
        }
        assert!(received.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&received));
        stream.write_all(b"anything").await.expect("written");
        let mut echo = [0; 8];
        stream.read_exact(&mut echo).await.expect("echoed");
        assert_eq!(&echo, b"anything");
    }
}

/// All balancers follow each configuration revision, including rollbacks; an invalid one is rejected on write, and an empty
/// pool is reported.
#[tokio::test(flavor = "multi_thread")]
async fn configurations_are_revisions() {
    let (cluster, _registry, ports) = start().await;
    let (status, why) = configure(&cluster, json!({"routes": [{"pool": "web"}]})).await;
    assert!(status == 400 && why["detail"].as_str().is_some_and(|why| why.contains("routes[0]")), "{why}");
    let pool = |name: &str| json!({"routes": [{"pool": name}], "pools": {name: {"service": "nobody"}}});
    assert_eq!(configure(&cluster, pool("one")).await.1, json!({"revision": 1}));
    assert_eq!(configure(&cluster, pool("two")).await.1, json!({"revision": 2}));
    let says = async |wanted: &str| {
        for node in 1..=2 {
            eventually(wanted, || async {
                let answer = http().get(format!("http://{}/", ports.address(node))).send().await.ok()?;
                let is_refused = answer.status() == 503;
                (is_refused && answer.text().await.ok()?.contains(wanted)).then_some(())
            })
            .await;
        }
    };
    says("pool two has no programs").await;
    let back = format!("http://{}/v1/balancer/revisions/1", cluster.nodes()[0].http());
    assert_eq!(http().post(back).send().await.expect("answered").status(), 200);
    says("pool one has no programs").await;
    let url = format!("http://{}/v1/balancer", cluster.nodes()[1].http());
    let late = http().put(url).header("if-match", "\"1\"").body(pool("three").to_string()).send().await;
    assert_eq!(late.expect("answered").status(), 412);
}

/// Only an admin changes the configuration, whichever way is used, and the command leaves the routes' audit entries.
#[tokio::test(flavor = "multi_thread")]
async fn only_admins_change_the_configuration() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| directory.path().join(name).display().to_string();
    assert_eq!(run(["token", "first", "--to", &file("first")]).await.code(), Some(0));
    let ports = Ports::take(1);
    let settings = vec![
        "access.tokens=required".to_owned(),
        format!("access.first_token_file={}", file("first")),
        "access.public=balancer".to_owned(),
        "services.balancer.enabled=true".to_owned(),
        format!("services.balancer.listen={}", ports.address(0)),
    ];
    let cluster = Cluster::start(Shape { nodes: 1, settings, ..Shape::default() }).await;
    let nodes = cluster.seeds().join(",");
    let with = async |token: &str, words: &[&str]| {
        run([words, &["--token-file", &file(token), "--nodes", &nodes]].concat()).await
    };
    for (name, role) in [("writer", "write"), ("operator", "admin")] {
        let create = ["token", "create", name, "--role", role, "--to", &file(name)];
        for (token, words) in [("first", &create[..]), (name, &["balancer"])] {
            eventually("the token is known", async || {
                with(token, words).await.status.success().then_some(())
            })
            .await;
        }
    }
    let (config, path) = (json!({"pools": {"a": {"service": "a"}}}).to_string(), file("config"));
    std::fs::write(&path, &config).expect("the test's directory can be written");
    for (words, revision) in
        [(["balancer", "set", &path], "revision 1:"), (["balancer", "back", "1"], "revision 2:")]
    {
        let changed = with("operator", &words).await;
        assert!(changed.stdout.starts_with(revision.as_bytes()), "{changed:?}");
        let refused = with("writer", &words).await;
        assert!(refused.code() == Some(1) && refused.stderr.contains("admin"), "{refused:?}");
    }
    let refused = with("writer", &["kv", "put", "{balancer}/config", "{}", "--space", "balancer"]).await;
    assert!(refused.code() == Some(1) && refused.stderr.contains("admin"), "{refused:?}");
    assert_eq!(with("writer", &["balancer"]).await.stdout, format!("{config}\nrevision 2\n").as_bytes());

    let entries = eventually("both changes are in the audit log", async || {
        let audit = String::from_utf8(with("first", &["audit"]).await.stdout).expect("text");
        let words = |line: &str| line.split_whitespace().skip(1).collect::<Vec<_>>().join(" ");
        let mut entries: Vec<String> =
            audit.lines().map(words).filter(|entry| entry.starts_with("operator")).collect();
        entries.sort();
        (entries.len() >= 2).then_some(entries)
    });
    assert_eq!(
        entries.await,
        ["operator 200 POST /v1/balancer/revisions/1", "operator 200 PUT /v1/balancer"]
    );
}

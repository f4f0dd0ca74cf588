//! TLS: enabling it on a running cluster, and connecting to such a cluster.

use crate::edge::balancer::configure as balance;
use client::{Client, Config, Credentials, Error};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tests::{Cluster, Node, Ports, Run, Shape, TEST_TIMEOUT, eventually, http, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Makes an authority and a certificate for nodes of this machine, or new certificates where the authority is there.
async fn certify(folder: &Path) {
    certify_as(folder, "127.0.0.1,localhost").await;
}

/// The same for nodes by those names.
async fn certify_as(folder: &Path, names: &str) {
    let made = run(["cert", &folder.display().to_string(), &format!("node={names}")]).await;
    assert_eq!(made.code(), Some(0), "{}", made.stderr);
}

/// Writes a configuration file with the TLS mode `mode`.
fn configure(folder: &Path, mode: &str) -> PathBuf {
    let file = folder.join("tls.toml");
    let path = |name: &str| folder.join(name).display().to_string();
    let text = format!(
        "[tls]\nmode = \"{mode}\"\ncertificate = \"{}\"\nkey = \"{}\"\nauthority = \"{}\"\n",
        path("node.pem"),
        path("node-key.pem"),
        path("authority.pem")
    );
    std::fs::write(&file, text).expect("the test's directory can be written");
    file
}

/// Writes continuously until stopped, and counts its writes.
fn write(client: Client, name: &'static str, ends: Arc<AtomicBool>) -> (Arc<AtomicU64>, JoinHandle<()>) {
    let written = Arc::new(AtomicU64::new(0));
    let count = written.clone();
    let writing = async move {
        while !ends.load(Ordering::Relaxed) {
            let number = count.load(Ordering::Relaxed);
            client.put(format!("{name}/{number}"), "v").await.expect("nobody notices the change");
            count.fetch_add(1, Ordering::Relaxed);
        }
    };
    (written, tokio::spawn(writing))
}

async fn connect(cluster: &Cluster, credentials: Credentials) -> Result<Client, Error> {
    let config = Config { credentials, ..Config::default() };
    Client::builder().config(config).seeds(cluster.seeds()).connect().await
}

/// Has all nodes read the file again, one after the other, and waits until `client` has written through it all.
async fn change(cluster: &Cluster, folder: &Path, mode: &str, written: &AtomicU64) {
    configure(folder, mode);
    for node in cluster.nodes() {
        let known = written.load(Ordering::Relaxed);
        node.signal("HUP");
        let expected_log = format!("tls has changed, for new connections mode={mode}").to_lowercase();
        eventually("the node takes the mode", || async {
            node.log().to_lowercase().contains(&expected_log).then_some(())
        })
        .await;
        let goes_on = || async { (written.load(Ordering::Relaxed) > known + 20).then_some(()) };
        eventually("writes go on", goes_on).await;
    }
}

/// Plain clients are served until the last step and TLS clients from the first; no write of either fails. New certificates
/// take effect automatically, and a stopped node rejoins.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_changes_over_while_it_works() {
    let folder = tempfile::tempdir().expect("a directory");
    certify(folder.path()).await;
    let file = Some(configure(folder.path(), "off"));
    let mut cluster = Cluster::start(Shape { file, groups: 2, ..Shape::default() }).await;
    let [plain_ends, ends] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let plain = connect(&cluster, Credentials::default()).await.expect("a plain cluster");
    let (plainly, plain_writing) = write(plain, "plain", plain_ends.clone());
    change(&cluster, folder.path(), "accept", &plainly).await;

    let authority = folder.path().join("authority.pem");
    let trusting = || Credentials::default().with_authority(&authority).expect("an authority");
    let secure = connect(&cluster, trusting()).await.expect("both kinds are taken");
    let (securely, writing) = write(secure, "secure", ends.clone());
    change(&cluster, folder.path(), "prefer", &securely).await;
    plain_ends.store(true, Ordering::Relaxed);
    plain_writing.await.expect("no write fails");
    change(&cluster, folder.path(), "required", &securely).await;

    certify(folder.path()).await;
    for node in cluster.nodes() {
        let read = || async { node.log().contains("certificates were read again").then_some(()) };
        eventually("new certificates are read", read).await;
    }
    for id in 1..=3 {
        let node = cluster.node(id);
        node.stop().await;
        node.start();
        let ready = run([
            "ready",
            "--timeout",
            "30s",
            "--ca-file",
            &authority.display().to_string(),
            "--nodes",
            node.http(),
        ])
        .await;
        assert_eq!(ready.code(), Some(0), "{}", ready.stderr);
    }
    ends.store(true, Ordering::Relaxed);
    writing.await.expect("no write fails");

    let client = connect(&cluster, trusting()).await.expect("it is served");
    for (name, written) in [("plain", plainly), ("secure", securely)] {
        let last = written.load(Ordering::Relaxed) - 1;
        assert!(client.get(format!("{name}/{last}")).await.expect("read").is_some(), "{name}/{last}");
    }
    let seeds = cluster.seeds().join(",");
    let run_cli = async |more: &[&str]| -> Run {
        run([&["kv", "get", "secure/0", "--nodes", &seeds], more].concat()).await
    };
    assert_eq!(run_cli(&["--ca-file", &authority.display().to_string()]).await.code(), Some(0));
    let refused = run_cli(&[]).await;
    let has_hint = refused.stderr.contains("it accepts only encrypted connections")
        && refused.stderr.contains("--ca-file");
    assert!(refused.code() == Some(1) && has_hint, "{}", refused.stderr);
    let other = tempfile::tempdir().expect("a directory");
    certify(other.path()).await;
    let stranger = other.path().join("authority.pem").display().to_string();
    let refused = run_cli(&["--ca-file", &stranger]).await;
    assert!(refused.code() != Some(0) && refused.stderr.contains("certificate"), "{}", refused.stderr);
    let doctor = run(["doctor", "--nodes", &seeds, "--ca-file", &stranger]).await;
    assert!(doctor.code() == Some(1) && doctor.stderr.contains("FLOTILLA_CA_FILE"), "{}", doctor.stderr);
}

/// Starts an upstream that sends `greeting` on connect and in response to a request head; returns its address.
async fn program(greeting: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it has one").to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                stream.write_all(greeting).await?;
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") && stream.read_buf(&mut head).await? > 0 {}
                let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", head.len());
                stream.write_all(&[answer.as_bytes(), &head].concat()).await
            });
        }
    });
    address
}

/// While a cluster switches to TLS, upstreams behind the balancer learn each client's protocol but never see the browser's
/// console token, and upstreams that send first still work.
#[tokio::test(flavor = "multi_thread")]
async fn programs_behind_the_balancer_do_not_notice() {
    let folder = tempfile::tempdir().expect("a directory");
    certify(folder.path()).await;
    let file = Some(configure(folder.path(), "accept"));
    let ports = Ports::take(2);
    let listen = format!("services.balancer.listen=http={},tcp1={}", ports.address(0), ports.address(1));
    let settings = vec!["services.balancer.enabled=true".to_owned(), listen];
    let cluster = Cluster::start(Shape { nodes: 1, file, settings, ..Shape::default() }).await;
    let (web, mail) = (program(b"").await, program(b"220 hello\r\n").await);
    let config = json!({
        "routes": [{"pool": "web"}],
        "pools": {"web": {"backends": {&web: 1}}, "mail": {"backends": {&mail: 1}}},
        "ports": {"tcp1": "mail"},
    });
    assert_eq!(balance(&cluster, config).await.0, 200);

    let authority = folder.path().join("authority.pem");
    let trusting = Credentials::default().with_authority(&authority).expect("an authority").http();
    let trusting = trusting.build().expect("a client");
    for (client, protocol) in [(http(), "http"), (&trusting, "https")] {
        let head = eventually("the balancer knows its routes", || async {
            let request = client.get(format!("{protocol}://{}/", ports.address(0)));
            let answer = request.header("cookie", "a=b; flotilla_token=fl_a_0; c=d").send().await.ok()?;
            answer.error_for_status().ok()?.text().await.ok()
        })
        .await;
        assert!(head.contains(&format!("\r\nx-forwarded-proto: {protocol}\r\n")), "{head}");
        assert!(head.contains("\r\ncookie: a=b; c=d\r\n"), "{head}");
    }
    let mut stream = TcpStream::connect(ports.address(1)).await.expect("the door is open");
    let mut greeting = [0; 11];
    timeout(TEST_TIMEOUT, stream.read_exact(&mut greeting)).await.expect("in time").expect("a greeting");
    assert_eq!(&greeting, b"220 hello\r\n");
}

/// From the first request, a node's services address it by the name in its certificate, not by its listen address.
#[tokio::test(flavor = "multi_thread")]
async fn services_find_their_own_node() {
    let folder = tempfile::tempdir().expect("a directory");
    certify_as(folder.path(), "localhost").await;
    let ports = Ports::take(3);
    let (peer, http) = (ports.port(0), ports.port(1));
    let settings = [
        format!("data={}", folder.path().join("data").display()),
        format!("peer_listen=127.0.0.1:{peer}"),
        format!("http_listen=127.0.0.1:{http}"),
        format!("members=1=localhost:{peer}/localhost:{http}"),
        "services.balancer.enabled=true".to_owned(),
        format!("services.balancer.listen={}", ports.address(2)),
        "log=info,flotilla_client=debug".to_owned(),
    ];
    let mut args = vec!["--config".to_owned(), configure(folder.path(), "prefer").display().to_string()];
    args.extend(settings.into_iter().flat_map(|setting| ["--set".to_owned(), setting]));
    let mut node = Node::new(1, args, ports.address(1), folder.path().join("log"));
    node.start();
    node.ready().await;
    let url = format!("http://{}/v1/balancer", node.http());
    let config = json!({"routes": [{"pool": "web"}], "pools": {"web": {"service": "web"}}});
    let sent = tests::http().put(url).body(config.to_string()).send().await.expect("answered");
    assert_eq!(sent.status(), 200);
    let follows = || async { node.log().contains("balancer follows a new configuration").then_some(()) };
    eventually("a service has heard of it", follows).await;
    assert!(!node.log().contains("invalid peer certificate"), "{}", node.log());
}

/// Plain HTTP gets a 400 that mentions `https` at every HTTP port of a node that requires TLS, and the commands and the Rust client
/// report that cause.
#[tokio::test(flavor = "multi_thread")]
async fn plain_http_is_told_to_use_https() {
    let folder = tempfile::tempdir().expect("a directory");
    certify(folder.path()).await;
    let (file, ports) = (Some(configure(folder.path(), "required")), Ports::take(3));
    let mut settings = Vec::new();
    for (port, service) in (0..).zip(["balancer", "consul", "web"]) {
        settings.push(format!("services.{service}.enabled=true"));
        settings.push(format!("services.{service}.listen={}", ports.address(port)));
    }
    let mut cluster = Cluster::prepare(&Shape { nodes: 1, file, settings, ..Shape::default() });
    cluster.node(1).start();
    let node = cluster.seeds().remove(0);
    for address in [node.clone(), ports.address(0), ports.address(1), ports.address(2)] {
        let url = format!("http://{address}/v1/kv/k");
        let response = eventually("the port is open", async || http().get(&url).send().await.ok()).await;
        let upload =
            http().put(&url).body(vec![7; 1 << 20]).send().await.expect("no reset hides the response");
        for response in [response, upload] {
            assert_eq!(response.status(), 400, "{url}");
            assert!(response.text().await.expect("a whole response").contains("https://"), "{url}");
        }
    }
    let refused = connect(&cluster, Credentials::default()).await.expect_err("TLS is required");
    assert!(matches!(refused, Error::Config { .. }) && refused.to_string().contains("https"), "{refused}");
    for command in
        [&["kv", "put", "k", "v"][..], &["status"], &["ready"], &["doctor"], &["node", "drain", "1"]]
    {
        let Run { stderr, .. } = run([command, &["--nodes", &node]].concat()).await;
        assert!(stderr.contains("https") && stderr.contains("--ca-file"), "{command:?}: {stderr}");
    }
}

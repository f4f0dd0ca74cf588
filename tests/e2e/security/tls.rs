//! TLS: enabling it on a running cluster, and connecting to such a cluster.

use crate::support::{
    BackgroundLoad, Cli, ClusterExt, Connection, NodeExt, TcpServer, certify, certify_as, configure_tls,
    one_node, until,
};
use client::{Client, Config, Credentials, Error};
use serde_json::json;
use std::path::Path;
use std::sync::Arc;
use tests::{Cluster, Node, Ports, Run, Shape, eventually, http, rounds, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Writes continuously until stopped.
fn write(client: Client, name: &'static str) -> BackgroundLoad {
    BackgroundLoad::start((client, name), 1, rounds(0, 30), |(client, name), _, number| async move {
        client.put(format!("{name}/{number}"), "v").await.expect("nobody notices the change");
    })
}

async fn connect(cluster: &Cluster, credentials: Credentials) -> Result<Client, Error> {
    let config = Config { credentials, ..Config::default() };
    Client::builder().config(config).seeds(cluster.seeds()).connect().await
}

/// Has all nodes read the file again, one after the other, and waits until `writer` has written through it all.
async fn change(cluster: &Cluster, folder: &Path, mode: &str, writer: &BackgroundLoad) {
    configure_tls(folder, mode);
    for node in cluster.nodes() {
        node.signal("HUP");
        let expected_log = format!("tls has changed, for new connections mode={mode}").to_lowercase();
        until("the node takes the mode", async || node.log().to_lowercase().contains(&expected_log)).await;
        writer.await_progress(rounds(20, 8)).await;
    }
}

/// Plain clients are served until the last step and TLS clients from the first; no write of either fails. New certificates
/// take effect automatically, and a stopped node rejoins.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_changes_over_while_it_works() {
    let folder = tempfile::tempdir().expect("a directory");
    certify(folder.path()).await;
    let file = Some(configure_tls(folder.path(), "off"));
    let mut cluster = Cluster::start(Shape { file, groups: 2, ..Shape::default() }).await;
    let plain = connect(&cluster, Credentials::default()).await.expect("a plain cluster");
    let plainly = write(plain, "plain");
    change(&cluster, folder.path(), "accept", &plainly).await;

    let authority = folder.path().join("authority.pem");
    let trusting = || Credentials::default().with_authority(&authority).expect("an authority");
    let secure = connect(&cluster, trusting()).await.expect("both kinds are taken");
    let securely = write(secure, "secure");
    change(&cluster, folder.path(), "prefer", &securely).await;
    let plainly = plainly.stop().await;
    change(&cluster, folder.path(), "required", &securely).await;

    certify(folder.path()).await;
    for node in cluster.nodes() {
        let read = async || node.log().contains("certificates were read again");
        until("new certificates are read", read).await;
    }
    for id in 1..=3 {
        let node = cluster.node(id);
        node.stop().await;
        node.start();
        Cli::new(node.http())
            .expect(0, &format!("ready --timeout 30s --ca-file {}", authority.display()))
            .await;
    }
    let securely = securely.stop().await;

    let client = connect(&cluster, trusting()).await.expect("it is served");
    for (name, written) in [("plain", plainly), ("secure", securely)] {
        let last = written[0] - 1;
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

/// Starts an upstream that sends `greeting` on connect and in response to a request head.
async fn program(greeting: &'static [u8]) -> TcpServer {
    TcpServer::start(move |mut stream| async move {
        stream.write_all(greeting).await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") && stream.read_buf(&mut head).await? > 0 {}
        let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", head.len());
        stream.write_all(&[answer.as_bytes(), &head].concat()).await
    })
    .await
}

/// While a cluster switches to TLS, upstreams behind the balancer learn each client's protocol but never see the browser's
/// console token, and upstreams that send first still work.
#[tokio::test(flavor = "multi_thread")]
async fn programs_behind_the_balancer_do_not_notice() {
    let folder = tempfile::tempdir().expect("a directory");
    certify(folder.path()).await;
    let file = Some(configure_tls(folder.path(), "accept"));
    let (ports, mut cluster) = (Ports::take(2), Cluster::prepare(&Shape { file, ..one_node() }));
    cluster.node(1).enable_at("balancer", &format!("http={},tcp1={}", ports.address(0), ports.address(1)));
    cluster.start_all().await;
    let (web, mail) = (program(b"").await, program(b"220 hello\r\n").await);
    let config = json!({
        "routes": [{"pool": "web"}],
        "pools": {"web": {"backends": {&web.address: 1}}, "mail": {"backends": {&mail.address: 1}}},
        "ports": {"tcp1": "mail"},
    });
    cluster.api(1).send("PUT /v1/balancer", config).await.expect(200);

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
    assert_eq!(Connection::open(&ports.address(1)).await.line().await, "220 hello\r");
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
    let mut args = vec!["--config".to_owned(), configure_tls(folder.path(), "prefer").display().to_string()];
    args.extend(settings.into_iter().flat_map(|setting| ["--set".to_owned(), setting]));
    let mut node = Node::new(1, args, ports.address(1), folder.path().join("log"));
    node.start_and_wait().await;
    let config = json!({"routes": [{"pool": "web"}], "pools": {"web": {"service": "web"}}});
    node.api().send("PUT /v1/balancer", config).await.expect(200);
    let follows = async || node.log().contains("balancer follows a new configuration");
    until("a service has heard of it", follows).await;
    assert!(!node.log().contains("invalid peer certificate"), "{}", node.log());
}

/// Plain HTTP gets a 400 that mentions `https` at every HTTP port of a node that requires TLS, and the commands and the Rust client
/// report that cause.
#[tokio::test(flavor = "multi_thread")]
async fn plain_http_is_told_to_use_https() {
    let folder = tempfile::tempdir().expect("a directory");
    certify(folder.path()).await;
    let mut cluster =
        Cluster::prepare(&Shape { file: Some(configure_tls(folder.path(), "required")), ..one_node() });
    let addresses = ["balancer", "consul", "web"].map(|service| cluster.node(1).enable(service));
    cluster.node(1).start();
    let node = cluster.seeds().remove(0);
    for address in [&node].into_iter().chain(&addresses) {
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

/// Sends `preamble` in plaintext, and then shakes hands with `name`, offering `protocol`.
async fn handshake(
    folder: &Path,
    address: &str,
    preamble: &str,
    name: &'static str,
    protocol: &str,
) -> std::io::Result<TlsStream<TcpStream>> {
    let mut config = ::tls::client_config_with_ca(&folder.join("authority.pem")).expect("an authority");
    config.alpn_protocols = vec![protocol.into()];
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(preamble.as_bytes()).await?;
    TlsConnector::from(Arc::new(config)).connect(name.try_into().expect("a name"), socket).await
}

/// On a node that requires TLS, the balancer's ports redirect, terminate with HTTP/2 behind a PROXY header, and pass through. The
/// node accepts its certificate's name, and logs other names and refused senders.
#[tokio::test(flavor = "multi_thread")]
async fn ports_have_their_own_modes_and_names() {
    let scratch = tempfile::tempdir().expect("a directory");
    let folder = scratch.path();
    certify_as(folder, "127.0.0.1,shop.test").await;
    let file = Some(configure_tls(folder, "required"));
    let (ports, mut cluster) = (Ports::take(3), Cluster::prepare(&Shape { file, ..one_node() }));
    let (plain, secure, tcp) = (ports.address(0), ports.address(1), ports.address(2));
    let (api, node) = (cluster.seeds().remove(0), cluster.node(1));
    node.enable_at("balancer", &format!("http={plain}/redirect,https={secure},tcp1={tcp}/passthrough"));
    node.start();
    let (web, mail) = (program(b"").await, program(b"220 hello\r\n").await);
    let config = json!({
        "routes": [{"pool": "web"}],
        "pools": {"web": {"backends": {&web.address: 1}}, "mail": {"backends": {&mail.address: 1}}},
        "ports": {"tcp1": "mail"},
        "trusts": ["127.0.0.1"],
    });
    let trusting = ::tls::client_config_with_ca(&folder.join("authority.pem")).expect("an authority");
    let client =
        reqwest::Client::builder().no_proxy().tls_backend_preconfigured(trusting).build().expect("a client");
    eventually("the node takes a request under its certificate's name", || async {
        let request = client.put(format!("https://{api}/v1/balancer")).header("host", "shop.test");
        let request = request.header("content-type", "application/json").body(config.to_string());
        request.send().await.ok()?.error_for_status().ok()
    })
    .await;
    let redirected = eventually("the balancer knows its routes", || async {
        client.get(format!("http://{plain}/cart?x")).send().await.ok()?.error_for_status().ok()
    })
    .await;
    assert_eq!(redirected.url().as_str(), format!("https://{secure}/cart?x"));
    assert_eq!(Connection::open(&tcp).await.line().await, "220 hello\r");

    let preamble = "PROXY TCP4 192.0.2.7 127.0.0.1 5 443\r\n";
    let stream = handshake(folder, &secure, preamble, "shop.test", "h2").await.expect("it offers h2");
    let (mut sender, connection) = h2::client::handshake(stream).await.expect("it speaks HTTP/2");
    common::task::spawn(connection);
    let request = hyper::Request::get("https://shop.test/").header("x-forwarded-for", "192.0.2.66");
    let (response, _) = sender.send_request(request.body(()).expect("a request"), true).expect("a stream");
    let (mut body, mut head) = (response.await.expect("a response").into_body(), String::new());
    while let Some(piece) = body.data().await {
        head.push_str(&String::from_utf8_lossy(&piece.expect("a body")));
    }
    assert!(
        head.contains("x-forwarded-for: 192.0.2.7\r\n") && head.contains("x-forwarded-proto: https\r\n"),
        "{head}"
    );

    assert!(handshake(folder, &secure, "", "typo.test", "h2").await.is_err());
    let push = client.post(format!("https://{api}/v1/logs")).header("host", "alias.test");
    assert_eq!(push.send().await.expect("a response").status(), 403);
    for words in ["asks for typo.test", "alias.test", "a sender's token or host name is not allowed"] {
        until(words, async || node.log().contains(words)).await;
    }
}

/// Browsers keep HTTP/2 connections alive with pings, which must not hold a slot of the port for ever.
#[tokio::test(flavor = "multi_thread")]
async fn idle_http2_visitors_are_disconnected() {
    let mut cluster = Cluster::prepare(&one_node());
    let node = cluster.node(1);
    let address = node.enable("balancer");
    node.set("services.balancer.idle_timeout_ms=1000");
    node.start_and_wait().await;
    let (_sender, mut connection) =
        h2::client::handshake(TcpStream::connect(&address).await.unwrap()).await.unwrap();
    let mut pings = connection.ping_pong().unwrap();
    common::task::spawn(connection);
    let pinging = async { while pings.ping(h2::Ping::opaque()).await.is_ok() {} };
    tokio::time::timeout(tests::TEST_TIMEOUT, pinging).await.expect("the balancer ends the connection");
}

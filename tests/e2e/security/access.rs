//! Access tokens, from a cluster's first token to the audit log.

use crate::support::zookeeper::{self, ZooKeeperConnection};
use crate::support::{
    Api, ClusterExt, NodeExt, RunExt, ScratchDir, SecuredCluster, Shell, code_blocks, exchange, one_node,
    until,
};
use serde_json::json;
use std::time::Duration;
use tests::{Cluster, Ports, Run, Shape, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use zookeeper_wire::ErrorCode;

/// How long a listener may take to reject a client.
const REFUSAL_TIME: Duration = Duration::from_secs(10);

fn is_refused(run: &Run, code: &str) -> bool {
    run.code() != Some(0) && run.stderr.contains(code)
}

/// A cluster reads its first token from a file. Its holder creates and revokes other tokens, with immediate effect on all
/// nodes; a revoked token stays revoked whatever the file contains. The audit log names the caller. A creation with an
/// idempotency key takes effect once.
#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_created_revoked_and_audited() {
    let mut secured = SecuredCluster::start(Shape::default()).await;
    let await_status = async |secured: &SecuredCluster, token: &str, status| {
        for id in 1..=3 {
            secured.await_status(id, token.trim(), "/v1/kv/app/1", status).await;
        }
    };
    let as_first = secured.cli();
    as_first.expect(0, "token list").await;

    let app_token = as_first.text("token create app --role write --keys default/app/").await;
    let (app_token, as_app) = (app_token.trim(), secured.cli_as(&app_token));
    until("the new token is known", async || as_app.run("kv put app/1 v").await.status.success()).await;
    await_status(&secured, app_token, 200).await;
    assert!(is_refused(&as_app.run("kv put other v").await, "forbidden"));
    assert!(is_refused(&as_app.run("token list").await, "admin"));
    assert!(is_refused(&secured.cluster.cli().run("kv get app/1").await, "unauthorized"));

    as_first.expect(0, "token revoke app").await;
    await_status(&secured, app_token, 401).await;
    let audit = eventually("it is written down", async || {
        let audit = as_first.run("audit").await.text();
        (audit.contains("POST /v1/tokens") && audit.contains("DELETE /v1/tokens/app")).then_some(audit)
    })
    .await;
    let is_logged = secured.cluster.nodes().iter().any(|node| node.log().contains(&app_token[10..]));
    assert!(!audit.contains(app_token) && !is_logged);

    // A retry gets the first secret at any node, and does not bring a revoked token back.
    let create = async |id: u64| {
        let (key, description) = ([("idempotency-key", "k")], json!({"name": "retried", "role": "read"}));
        secured.api(id).send_with("POST /v1/tokens", &key, description).await.json()
    };
    let created = create(1).await;
    assert!(created["token"].is_string(), "{created}");
    assert_eq!(create(2).await, created);
    as_first.expect(0, "token revoke retried").await;
    assert_eq!(create(3).await, created);
    as_first.expect(3, "token show retried").await;

    let second_token = as_first.text("token create second --role admin").await;
    let as_second = secured.cli_as(&second_token);
    until("the first token is revoked", async || as_second.run("token revoke first").await.status.success())
        .await;
    for id in 1..=3 {
        secured.cluster.node(id).stop().await;
        secured.cluster.node(id).start_and_wait().await;
    }
    await_status(&secured, &second_token, 200).await;
    for id in 1..=3 {
        secured.api(id).get("/v1/kv/app/1").await.expect(401);
    }
}

/// If tokens are required and no admin exists, the log explains how to get the first token.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_admins_says_so() {
    let mut cluster = Cluster::start(one_node()).await;
    let node = cluster.node(1);
    node.kill().await;
    node.set("access.tokens=required");
    node.start();
    until("the log says what to do", async || node.log().contains("flotilla token first --to FILE")).await;
}

/// A token limited to some keys can renew leases attached to keys that it may write, regardless of who granted them, and can
/// revoke only its own leases.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_belongs_to_its_token() {
    let secured = SecuredCluster::start(Shape { groups: 3, ..Shape::default() }).await;
    let granted = async |api: &Api| {
        api.send("POST /v1/leases?ttl=60000", "").await.expect(200).json()["lease"].to_string()
    };
    let make = async |name: &str| {
        let description = json!({"name": name, "role": "write", "keys": [format!("default/{name}/")]});
        secured.api_as(2, &secured.create_token(description).await)
    };
    let admin = secured.api(2);
    let (ours, theirs) = (make("ours").await, make("theirs").await);
    let own = granted(&ours).await;
    let shared = granted(&admin).await;
    for (lease, api, key, status) in [
        (&own, &theirs, "theirs/1", 403),
        (&own, &ours, "ours/1", 201),
        (&shared, &admin, "ours/2", 201),
        (&shared, &theirs, "theirs/2", 403),
    ] {
        let put = api.send(&format!("PUT /v1/kv/{key}?lease={lease}"), "v").await;
        assert_eq!(put.status, status, "{key}: {put:?}");
    }
    for (lease, api, word, status) in [
        (&own, &theirs, "keepalive", 403),
        (&own, &theirs, "revoke", 403),
        (&shared, &theirs, "keepalive", 403),
        (&shared, &theirs, "revoke", 403),
        (&shared, &ours, "keepalive", 200),
        (&own, &ours, "keepalive", 200),
        (&own, &ours, "revoke", 200),
        (&own, &ours, "revoke", 404),
    ] {
        let reply = api.send(&format!("POST /v1/leases/{lease}/{word}"), "").await;
        assert_eq!(reply.status, status, "{word}: {reply:?}");
    }
    until("the key went with its lease", async || ours.get("/v1/kv/ours/1").await.status == 404).await;
    ours.get("/v1/kv/ours/2").await.expect(200);
    theirs.send(&format!("DELETE /v1/leases/{own}"), "").await.expect(404);
}

/// Every service port rejects clients without a token, or is closed if its protocol cannot ask for one.
#[tokio::test(flavor = "multi_thread")]
async fn every_listener_needs_a_token() {
    let (secured, _) = SecuredCluster::start_every_service().await;
    let listeners = secured.listeners().await;
    assert!(listeners.len() >= 9, "{listeners:?}");
    for listener in listeners {
        if listener["state"] == "failed" {
            assert!(listener["last_failure"].to_string().contains("access.public"), "{listener}");
            continue;
        }
        let address = listener["listen"].as_str().expect("an open door has an address");
        if listener["service"] == "kafka" {
            // Kafka has no message for a refusal: it answers ApiVersions (18), and closes the connection on Metadata (3).
            for (key, is_answered) in [(18, true), (3, false)] {
                let mut stream = TcpStream::connect(address).await.expect("it is open");
                let body: &[u8] = if key == 3 { &[0; 4] } else { &[] };
                let header = [0, 0, 0, 10 + body.len() as u8, 0, key, 0, 0, 0, 0, 0, 1, 0, 0];
                stream.write_all(&[&header[..], body].concat()).await.expect("written");
                let read = timeout(REFUSAL_TIME, stream.read(&mut [0; 4])).await.expect("in time");
                assert_eq!(read.expect("a gentle end") > 0, is_answered, "API {key}");
            }
            continue;
        }
        if listener["service"] == "zookeeper" {
            let mut connection = ZooKeeperConnection::open(address).await;
            assert_eq!(connection.result(zookeeper::get("/", false)).await, Err(ErrorCode::AUTH_REQUIRED));
            continue;
        }
        let mut answers = String::new();
        let line = if listener["service"] == "etcd" { "POST /v3/kv/range" } else { "GET /" };
        for text in ["PING\r\n", &format!("{line} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")] {
            answers += &timeout(REFUSAL_TIME, exchange(address, text))
                .await
                .expect("in time")
                .expect("a gentle end");
        }
        let is_refusal = ["unauthorized", "NOAUTH", "HTTP/1.1 401", "AccessDenied", "user name is empty"]
            .iter()
            .any(|word| answers.contains(word));
        assert!(
            is_refusal && !answers.contains("PONG") && !answers.contains("200 OK"),
            "{listener}: {answers}"
        );
    }
}

/// The page on security is true: its commands do what it says.
#[tokio::test(flavor = "multi_thread")]
async fn the_security_page_is_true() {
    let blocks = code_blocks("../docs/operate/security.md", &["sh"]);
    let [first, then] = blocks[..] else { panic!("the page has two blocks of commands: {blocks:?}") };
    let (ports, folder) = (Ports::take(2), ScratchDir::new());
    let shell = Shell::new(folder.root(), &ports.address(1));
    let ports_of_its_own =
        format!(" --peer-listen {} --http-listen {}\n", ports.address(0), ports.address(1));
    let server = first.trim_end().to_owned() + &ports_of_its_own;
    let secured = ["--ca-file", "certs/authority.pem", "--token-file", "first-token"].join(" ");
    let mut server = shell
        .command(&server.replace("\nflotilla server", "\nexec flotilla server"))
        .spawn()
        .expect("bash can be started");
    let list = format!("flotilla token list {secured}");
    until("the first token is known", async || shell.run(&list).await.status.success()).await;
    let stdout = shell.run(then).await.expect(0, &[]).text();
    assert!(stdout.contains("prometheus") && stdout.ends_with("hello"), "{stdout}");
    server.kill().await.expect("a child of ours can be killed");
}

//! Access tokens, from a cluster's first token to the audit log.

use reqwest::{Method, StatusCode};
use std::path::Path;
use std::time::Duration;
use tests::{Cluster, Node, Ports, Run, Shape, eventually, http, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a listener may take to reject a client.
const REFUSAL_TIME: Duration = Duration::from_secs(10);

/// Writes the token that a command prints to a file.
async fn token(file: &Path, args: &[&str]) -> String {
    let printed = run(args).await;
    assert_eq!(printed.code(), Some(0), "{args:?}: {}", printed.stderr);
    std::fs::write(file, &printed.stdout).expect("the test's directory can be written");
    String::from_utf8(printed.stdout).expect("text").trim().to_owned()
}

async fn status(node: &Node, token: &str) -> StatusCode {
    let get = http().get(format!("http://{}/v1/kv/app/1", node.http())).bearer_auth(token);
    get.send().await.expect("answered").status()
}

fn is_refused(run: &Run, code: &str) -> bool {
    run.code() != Some(0) && run.stderr.contains(code)
}

/// A cluster reads its first token from a file. Its holder creates and revokes other tokens, with immediate effect on all
/// nodes; a revoked token stays revoked whatever the file contains. The audit log names the caller.
#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_created_revoked_and_audited() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| directory.path().join(name);
    let (first, app) = (file("first"), file("app"));
    let first_token = token(&first, &["token", "first"]).await;
    let settings =
        vec!["access.tokens=required".to_owned(), format!("access.first_token_file={}", first.display())];
    let mut cluster = Cluster::start(Shape { settings, ..Shape::default() }).await;
    let seeds = cluster.seeds().join(",");
    let path = |file: &Path| file.display().to_string();
    let as_first = ["--token-file", &path(&first), "--nodes", &seeds].map(str::to_owned);
    let as_app = ["--token-file", &path(&app), "--nodes", &seeds].map(str::to_owned);
    let run_as = async |who: &[String], words: &str| {
        run(words.split(' ').map(str::to_owned).chain(who.iter().cloned())).await
    };
    eventually("the first token is known", async || {
        (run_as(&as_first, "token list").await.code() == Some(0)).then_some(())
    })
    .await;
    let create = ["token", "create", "app", "--role", "write", "--keys", "default/app/"];
    let app_token =
        token(&app, &create.iter().copied().chain(as_first.iter().map(String::as_str)).collect::<Vec<_>>())
            .await;
    eventually("the new token is known", async || {
        (run_as(&as_app, "kv put app/1 v").await.code() == Some(0)).then_some(())
    })
    .await;
    assert!(is_refused(&run_as(&as_app, "kv put other v").await, "forbidden"));
    assert!(is_refused(&run_as(&as_app, "token list").await, "admin"));
    assert!(is_refused(&run_as(&as_app[2..], "kv get app/1").await, "unauthorized"));
    for node in cluster.nodes() {
        eventually("each node knows it", async || {
            (status(node, &app_token).await == StatusCode::OK).then_some(())
        })
        .await;
    }

    assert_eq!(run_as(&as_first, "token revoke app").await.code(), Some(0));
    for node in cluster.nodes() {
        let refused = async || (status(node, &app_token).await == StatusCode::UNAUTHORIZED).then_some(());
        eventually("each node refuses it", refused).await;
    }
    let audit = eventually("it is written down", async || {
        let audit = String::from_utf8(run_as(&as_first, "audit").await.stdout).ok()?;
        (audit.contains("POST /v1/tokens") && audit.contains("DELETE /v1/tokens/app")).then_some(audit)
    })
    .await;
    assert!(
        !audit.contains(&app_token)
            && !cluster.nodes().iter().any(|node| node.log().contains(&app_token[10..]))
    );

    let second = file("second");
    let args: Vec<String> = "token create second --role admin".split(' ').map(str::to_owned).collect();
    let args: Vec<&str> = args.iter().chain(&as_first).map(String::as_str).collect();
    let second_token = token(&second, &args).await;
    let as_second = ["--token-file", &path(&second), "--nodes", &seeds].map(str::to_owned);
    eventually("the first token is revoked", async || {
        (run_as(&as_second, "token revoke first").await.code() == Some(0)).then_some(())
    })
    .await;
    for id in 1..=3 {
        let node = cluster.node(id);
        node.stop().await;
        node.start();
        node.ready().await;
    }
    for node in cluster.nodes() {
        let known = async || (status(node, &second_token).await == StatusCode::OK).then_some(());
        eventually("the tokens are read again", known).await;
        assert_eq!(status(node, &first_token).await, StatusCode::UNAUTHORIZED);
    }
}

/// If tokens are required and no admin exists, the log explains how to get the first token.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_admins_says_so() {
    let (ports, directory) = (Ports::take(2), tempfile::tempdir().expect("a directory"));
    let settings = [
        format!("data={}", directory.path().join("data").display()),
        format!("peer_listen={}", ports.address(0)),
        format!("http_listen={}", ports.address(1)),
        "access.tokens=required".to_owned(),
    ];
    let args = settings.into_iter().flat_map(|setting| ["--set".to_owned(), setting]).collect();
    let mut node = Node::new(1, args, ports.address(1), directory.path().join("log"));
    node.start();
    eventually("the log says what to do", async || {
        node.log().contains("flotilla token first --to FILE").then_some(())
    })
    .await;
}

/// A token limited to some keys can renew leases attached to keys that it may write, regardless of who granted them, and can
/// revoke only its own leases.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_belongs_to_its_token() {
    let directory = tempfile::tempdir().expect("a directory");
    let first = directory.path().join("first");
    let admin = token(&first, &["token", "first"]).await;
    let settings =
        vec!["access.tokens=required".to_owned(), format!("access.first_token_file={}", first.display())];
    let mut cluster = Cluster::start(Shape { groups: 3, settings, ..Shape::default() }).await;
    let node = format!("http://{}", cluster.node(2).http());
    let ask = async |method: Method, path: &str, token: &str, body: String| {
        let request = http().request(method, format!("{node}{path}")).bearer_auth(token).body(body);
        let answer = request.send().await.expect("answered");
        let (status, body) = (answer.status().as_u16(), answer.bytes().await.expect("a whole answer"));
        (status, serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default())
    };
    let granted = async |token: &str| {
        let (status, told) = ask(Method::POST, "/v1/leases?ttl=60000", token, String::new()).await;
        assert_eq!(status, 200, "{told}");
        told["lease"].to_string()
    };
    eventually("the first token is known", async || {
        (ask(Method::GET, "/v1/tokens", &admin, String::new()).await.0 == 200).then_some(())
    })
    .await;
    let make = async |name: &str| {
        let new = format!(r#"{{"name":"{name}","role":"write","keys":["default/{name}/"]}}"#);
        let (_, made) = ask(Method::POST, "/v1/tokens", &admin, new).await;
        made["token"].as_str().expect("a token").to_owned()
    };
    let (ours, theirs) = (make("ours").await, make("theirs").await);
    let own = granted(&ours).await;
    let shared = granted(&admin).await;
    for (lease, token, key, status) in [
        (&own, &theirs, "theirs/1", 403),
        (&own, &ours, "ours/1", 201),
        (&shared, &admin, "ours/2", 201),
        (&shared, &theirs, "theirs/2", 403),
    ] {
        let put = ask(Method::PUT, &format!("/v1/kv/{key}?lease={lease}"), token, "v".into()).await;
        assert_eq!(put.0, status, "{key}: {}", put.1);
    }
    for (lease, token, word, status) in [
        (&own, &theirs, "keepalive", 403),
        (&own, &theirs, "revoke", 403),
        (&shared, &theirs, "keepalive", 403),
        (&shared, &theirs, "revoke", 403),
        (&shared, &ours, "keepalive", 200),
        (&own, &ours, "keepalive", 200),
        (&own, &ours, "revoke", 200),
        (&own, &ours, "revoke", 404),
    ] {
        let response = ask(Method::POST, &format!("/v1/leases/{lease}/{word}"), token, String::new()).await;
        assert_eq!(response.0, status, "{word}: {}", response.1);
    }
    eventually("the key went with its lease", async || {
        (ask(Method::GET, "/v1/kv/ours/1", &ours, String::new()).await.0 == 404).then_some(())
    })
    .await;
    assert_eq!(ask(Method::GET, "/v1/kv/ours/2", &ours, String::new()).await.0, 200);
    assert_eq!(ask(Method::DELETE, &format!("/v1/leases/{own}"), &theirs, String::new()).await.0, 404);
}

/// Every service port rejects clients without a token, or is closed if its protocol cannot ask for one.
#[tokio::test(flavor = "multi_thread")]
async fn every_listener_needs_a_token() {
    let directory = tempfile::tempdir().expect("a directory");
    let first = directory.path().join("first");
    let admin = token(&first, &["token", "first"]).await;
    let sample = run(["server", "--sample-config"]).await;
    let sample = String::from_utf8(sample.stdout).expect("text");
    let services: Vec<(&str, bool)> = sample
        .split("\n[services.")
        .skip(1)
        .map(|service| (service.split(']').next().unwrap_or_default(), service.contains("\nlisten = ")))
        .collect();
    let ports = Ports::take(2 + u16::try_from(services.len()).expect("few"));
    let mut settings = vec![
        format!("data={}", directory.path().join("data").display()),
        format!("peer_listen={}", ports.address(0)),
        format!("http_listen={}", ports.address(1)),
        "access.tokens=required".to_owned(),
        format!("access.first_token_file={}", first.display()),
    ];
    for (port, (name, listens)) in (2..).zip(services) {
        settings.push(format!("services.{name}.enabled=true"));
        if listens {
            settings.push(format!("services.{name}.listen={}", ports.address(port)));
        }
    }
    let args = settings.into_iter().flat_map(|setting| ["--set".to_owned(), setting]).collect();
    let mut node = Node::new(1, args, ports.address(1), directory.path().join("log"));
    node.start();
    node.ready().await;
    let listeners = eventually("all doors are open or have failed", async || {
        let url = format!("http://{}/v1/services", node.http());
        let body = http().get(url).bearer_auth(&admin).send().await.ok()?.text().await.ok()?;
        let body: serde_json::Value = serde_json::from_str(&body).ok()?;
        let parts = body["parts"].as_array()?.clone();
        let listeners: Vec<_> = parts.into_iter().filter(|part| part["kind"] == "door").collect();
        listeners
            .iter()
            .all(|listener| listener["state"] == "running" || listener["state"] == "failed")
            .then_some(listeners)
    })
    .await;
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
        let mut answers = String::new();
        for text in ["PING\r\n", "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"] {
            let mut stream = TcpStream::connect(address).await.expect("it is open");
            stream.write_all(text.as_bytes()).await.expect("written");
            stream.shutdown().await.expect("done");
            let mut answer = Vec::new();
            timeout(REFUSAL_TIME, stream.read_to_end(&mut answer))
                .await
                .expect("in time")
                .expect("a gentle end");
            answers += &String::from_utf8_lossy(&answer);
        }
        let is_refusal = ["unauthorized", "NOAUTH", "HTTP/1.1 401", "AccessDenied"]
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
    let page = include_str!("../../../docs/reference/security.md");
    let blocks = page.split("```sh\n").skip(1).filter_map(|rest| Some(rest.split_once("```\n")?.0));
    let blocks: Vec<&str> = blocks.collect();
    let [first, then] = blocks[..] else { panic!("the page has two blocks of commands: {blocks:?}") };
    let (ports, directory) = (Ports::take(2), tempfile::tempdir().expect("a directory"));
    let programs = tests::binary().parent().expect("a program is in a folder").display().to_string();
    let shell = |script: &str| {
        let mut bash = tokio::process::Command::new("bash");
        let path = format!("{programs}:{}", std::env::var("PATH").unwrap_or_default());
        bash.args(["-ec", script]).env("PATH", path).env("FLOTILLA_NODES", ports.address(1));
        bash.current_dir(directory.path()).kill_on_drop(true);
        bash
    };
    let ports_of_its_own =
        format!(" --peer-listen {} --http-listen {}\n", ports.address(0), ports.address(1));
    let server = first.trim_end().to_owned() + &ports_of_its_own;
    let secured = ["--ca-file", "certs/authority.pem", "--token-file", "first-token"].join(" ");
    let mut server = shell(&server.replace("\nflotilla server", "\nexec flotilla server"))
        .spawn()
        .expect("bash can be started");
    eventually("the first token is known", async || {
        let listed = shell(&format!("flotilla token list {secured}")).output().await.ok()?;
        listed.status.success().then_some(())
    })
    .await;
    let ran = timeout(tests::TEST_TIMEOUT, shell(then).output())
        .await
        .expect("in time")
        .expect("bash can be started");
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    let stdout = String::from_utf8_lossy(&ran.stdout).into_owned();
    assert!(stdout.contains("prometheus") && stdout.ends_with("hello"), "{stdout}");
    server.kill().await.expect("a child of ours can be killed");
}

//! `flotilla run --app` on a cluster with TLS and tokens. The test connects in place of the program.

use super::{start_secure_cluster, statuses};
use crate::support::kafka::{EncodedFields, RawClient, batch, produce_request, produce_result, take_string};
use crate::support::{
    ChildExt, ClusterExt, RedisConnection, RunExt, certify, flotilla, output, until, until_some,
};
use bytes::Buf;
use std::collections::BTreeMap;
use std::fs;
use std::process::Stdio;
use tests::Node;
use tokio::net::TcpListener;

/// Prints its variables and how many sockets it holds. After SIGTERM it runs until its input ends.
const PROGRAM: &str = "trap 'echo stopping; read _; exit 5' TERM
    sleep 600 & env; echo SOCKETS=$(ls -l /proc/$$/fd | grep -c socket:); echo started; wait";

/// A program reaches every service with its variables alone, and nobody does without them. The relay outlasts a silent node,
/// a restart of all nodes with another authority, and the program's shutdown. It repeats no request that the silent node has got.
#[tokio::test(flavor = "multi_thread")]
async fn a_program_reaches_the_cluster_through_the_relay() {
    let (mut cluster, admin) = start_secure_cluster().await;
    admin.json("app create shop").await;
    admin.run("topic create shop.orders").await.expect(0, &[]);
    let as_admin = format!("--app shop {} -- true", admin.flags);
    output(&mut cluster.cli().subcommand("run").command(&as_admin))
        .await
        .expect(2, &["not that of the application"]);

    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = server.local_addr().unwrap().port().to_string();
    let mut command = flotilla();
    command.args(["run", "--app", "shop", "--port", &port, "--ttl", "3s", "--", "sh", "-c", PROGRAM]);
    command.env("XDG_CONFIG_HOME", admin.home.root()).env("FLOTILLA_TOKEN_FILE", cluster.path("first-token"));
    let mut run = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut lines, mut variables) = (run.stdout_lines(), BTreeMap::new());
    while let Some(line) = lines.next().await.filter(|line| line != "started") {
        variables.extend(line.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    assert!(!variables.contains_key("FLOTILLA_TOKEN_FILE"));
    assert!(variables["SOCKETS"].parse::<u32>().unwrap() >= 7, "the program keeps the ports taken");
    let token = &variables["FLOTILLA_TOKEN"];
    let is_registered = async || admin.run("registry shop").await.text().contains(&port);
    until("the program is registered", is_registered).await;

    let names =
        ["AWS_ENDPOINT_URL", "AWS_REGION", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "FLOTILLA_URL"];
    let dotenv =
        names.map(|name| format!("{name}='{}'\n", variables[name])).concat() + "AWS_CA_BUNDLE=/dev/null";
    let can_upload = async || statuses(&dotenv, "s3 shop/a -X PUT -d 1").await == "200";
    until("S3 accepts the signature", can_upload).await;
    let anonymous = "status $AWS_ENDPOINT_URL/shop/a; status $FLOTILLA_URL/v1/cluster";
    assert_eq!(statuses(&dotenv, anonymous).await, "403 401");

    let mut bootstrap = RawClient::authenticate(&variables["KAFKA_BOOTSTRAP_SERVERS"], token).await.unwrap();
    let mut found = bootstrap.call(10, 0, EncodedFields::default().string("shop.billing")).await;
    assert_eq!(found.get_i16(), 0);
    let (node, address) = (found.get_i32(), format!("{}:{}", take_string(&mut found), found.get_i32()));
    assert!(bootstrap.metadata(&["shop.orders"]).await.brokers.contains(&(node, address.clone())));
    // A broker's own port would require TLS.
    let mut coordinator = RawClient::authenticate(&address, token).await.unwrap();
    cluster.node(node as u64).signal("STOP");
    until("the node is frozen", async || is_frozen(&cluster.nodes()[node as usize - 1])).await;
    // The node never wakes up, so only a repetition at another node could store this record.
    let unanswered = produce_request("shop.orders", -1, 10_000, &batch(b"unanswered", 1, 1));
    assert_eq!(coordinator.try_call(0, 3, unanswered).await, None);
    until_some("another broker stands in", async || {
        let request = produce_request("shop.orders", -1, 10_000, &batch(b"v", 1, 1));
        let response = RawClient::authenticate(&address, token).await.ok()?.try_call(0, 3, request).await?;
        (produce_result(response).0 == 0).then_some(())
    })
    .await;
    until("uploads resume", can_upload).await;

    cluster.kill_all().await;
    let read_authority = || fs::read_to_string(admin.home.path("authority.pem")).unwrap();
    let (before, profile) = (read_authority(), &variables["FLOTILLA_CLUSTER_PROFILE"]);
    for name in ["authority.pem", "authority-key.pem"] {
        fs::remove_file(admin.home.path(name)).unwrap();
    }
    certify(admin.home.root()).await;
    fs::write(profile, fs::read_to_string(profile).unwrap().replace(&before, &read_authority())).unwrap();
    (1..=3).for_each(|id| cluster.node(id).start());
    admin.run("ready --timeout 60s").await.expect(0, &[]);
    until("the relay trusts the new authority", can_upload).await;
    let records = admin.run("topic consume shop.orders").await.expect(0, &[]).text();
    assert!(!records.is_empty() && records.lines().all(|value| value == "v"), "{records}");
    admin.run(&format!("registry delete shop 127.0.0.1:{port} --force")).await;
    until("the registration is renewed", is_registered).await;

    run.signal("TERM");
    lines.line_with("stopping").await;
    let mut redis = RedisConnection::open(variables["REDIS_URL"].rsplit(['@', '/']).nth(1).unwrap()).await;
    assert!(redis.call("GET a").await.starts_with("-NOAUTH"));
    redis.call_until(&format!("AUTH {token}"), "+OK").await;
    drop((redis, run.stdin.take()));
    assert_eq!(run.exit_code().await, Some(5));
}

/// A process's threads run on for a moment after SIGSTOP is sent.
fn is_frozen(node: &Node) -> bool {
    let mut threads =
        fs::read_dir(format!("/proc/{}/task", node.process_id())).expect("the node runs").flatten();
    threads
        .all(|thread| fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") T ")))
}

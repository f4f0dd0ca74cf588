//! `flotilla app`: isolation on a cluster with TLS and tokens, and interrupted commands.

mod relay;

use crate::support::{
    Cli, ClusterExt, Connection, DevCluster, RedisConnection, RunExt, ScratchDir, Socket, certify,
    configure_tls, flotilla, output, require_tokens, until,
};
use futures_util::future::join_all;
use reqwest::Url;
use serde_json::{Value, json};
use std::sync::Arc;
use tests::{Cluster, Run, Shape, command_without_settings};
use tokio::io::BufReader;
use tokio::process::Command;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// Requests that use nothing but an application's variables. Each prints its status.
const REQUESTS: &str = r#"
status() { curl -sS --noproxy '*' -o /dev/null -w '%{http_code} ' "$@"; }
api() { status --cacert "$FLOTILLA_CA_FILE" --oauth2-bearer "$FLOTILLA_TOKEN" "https://${FLOTILLA_NODES%%,*}/v1/$1" "${@:2}"; }
s3() {
    status --cacert "$AWS_CA_BUNDLE" --aws-sigv4 "aws:amz:$AWS_REGION:s3" -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
        -H x-amz-content-sha256:UNSIGNED-PAYLOAD "$AWS_ENDPOINT_URL/$1" "${@:2}"
}
"#;

/// The admin's command line, with profiles of its own.
struct AdminCli {
    cli: Cli,
    /// The flags for the admin's token and CA.
    flags: String,
    home: ScratchDir,
}

impl AdminCli {
    async fn run(&self, line: &str) -> Run {
        output(self.cli.command(&format!("{line} {}", self.flags)).env("XDG_CONFIG_HOME", self.home.root()))
            .await
    }

    async fn json(&self, line: &str) -> Value {
        self.run(&format!("{line} --output json")).await.expect(0, &[]).json()
    }

    /// `app env`, with nothing but the application's profile.
    async fn env(&self, name: &str, format: &str) -> Run {
        let words = ["app", "env", name, "--format", format];
        output(flotilla().args(words).env("XDG_CONFIG_HOME", self.home.root())).await.expect(0, &[])
    }

    async fn redis(&self, name: &str) -> RedisConnection<Box<dyn Socket>> {
        let variables = self.env(name, "json").await.json();
        let url = Url::parse(variables["REDIS_URL"].as_str().expect("a variable")).expect("a URL");
        let address = format!("{}:{}", url.host_str().expect("a host"), url.port().expect("a port"));
        let mut socket: Box<dyn Socket> = Box::new(Connection::open(&address).await.0.into_inner());
        if let Some((_, file)) = url.query_pairs().find(|(name, _)| name == "ssl_ca_certs") {
            let config = tls::client_config_with_ca(std::path::Path::new(&*file)).expect("a certificate");
            let name = ServerName::try_from("localhost").expect("a valid name");
            socket = Box::new(
                TlsConnector::from(Arc::new(config)).connect(name, socket).await.expect("a handshake"),
            );
        }
        let mut redis = RedisConnection(Connection(BufReader::new(socket)));
        assert_eq!(
            redis.call(&format!("AUTH {} {}", url.username(), url.password().expect("a token"))).await,
            "+OK"
        );
        assert_eq!(redis.call(&format!("SELECT {}", &url.path()[1..])).await, "+OK");
        redis
    }
}

async fn statuses(dotenv: &str, requests: &str) -> String {
    let mut bash = Command::from(command_without_settings("bash"));
    output(bash.arg("-uc").arg([dotenv, REQUESTS, requests].concat())).await.all_text().trim().to_owned()
}

async fn start_secure_cluster() -> (Cluster, AdminCli) {
    let home = ScratchDir::new();
    certify(home.root()).await;
    let file = Some(configure_tls(home.root(), "required"));
    let mut cluster = Cluster::prepare(&Shape { file, groups: 1, ..Shape::default() }.with_few_shards());
    require_tokens(&mut cluster).await;
    for service in ["redis", "s3", "kafka", "balancer"] {
        cluster.enable(service);
    }
    for id in 1..=3 {
        for service in ["registry", "topics"] {
            cluster.node(id).set(&format!("services.{service}.enabled=true"));
        }
        cluster.node(id).start();
    }
    let flags =
        format!("--ca-file {} --token-file {}", home.path("authority.pem"), cluster.path("first-token"));
    for node in cluster.nodes() {
        let (cli, line) = (Cli::new(node.http()), format!("token list {flags}"));
        cli.expect(0, &format!("ready --timeout 60s {flags}")).await;
        until("the node knows the admin", async || cli.run(&line).await.status.success()).await;
    }
    let admin = AdminCli { cli: cluster.cli(), flags, home };
    (cluster, admin)
}

/// Applications that are created at once reach nothing of each other, until an edit allows it. A rotation overlaps, and a
/// deleted application's data goes to no other.
#[tokio::test(flavor = "multi_thread")]
async fn applications_are_isolated_from_creation_to_deletion() {
    let (_cluster, admin) = start_secure_cluster().await;
    let lines = ["app create shop --domain shop.test --bucket media", "app create shop-x --domain x.test"];
    let created = join_all(lines.map(|line| admin.json(line))).await;
    let database = &created[0]["redis_database"];
    assert_ne!(database, &created[1]["redis_database"]);
    for host in ["Shop.test.", "x.test"] {
        admin.run(&format!("app create late --domain {host}")).await.expect(1, &["already routes"]);
    }
    admin.run("app show late").await.expect(3, &[]);
    admin.run("app edit shop --remove-domain typo.test").await.expect(0, &["has no domain typo.test"]);
    admin.run("app create first").await.expect(1, &["there is a token first"]);
    admin.run("app env shop").await.expect(1, &["needs the token of shop"]);
    let profile = created[0]["profile"].as_str().expect("a path");
    for (line, code, message) in [
        ("app rotate shop", 1, "needs an admin's token"),
        ("app env shop --host wrong.test", 0, "not for wrong.test"),
        ("app env shpo", 2, "there is no profile"),
    ] {
        let words = Vec::from_iter(line.split(' ').chain(["--profile", profile]));
        output(flotilla().args(words).env("XDG_CONFIG_HOME", admin.home.root()))
            .await
            .expect(code, &[message]);
    }

    let (mut own_redis, mut other_redis) = (admin.redis("shop").await, admin.redis("shop-x").await);
    assert_eq!(own_redis.call("SET session 1").await, "+OK");
    assert!(other_redis.call(&format!("SELECT {database}")).await.starts_with('-'));
    assert_eq!(other_redis.call("EXISTS session").await, ":0");
    other_redis.call("FLUSHALL").await;
    assert_eq!(own_redis.call("GET session").await, "1");

    let (own, other) = (admin.env("shop", "dotenv").await.text(), admin.env("shop-x", "dotenv").await.text());
    admin.run("topic create shop.orders").await.expect(0, &[]);
    let writes = "s3 shop/a -X PUT -d 1; s3 shop--media/a -X PUT -d 1; api spaces/app.shop/kv/a -X PUT -d 1";
    let reads = "s3 shop/a; api spaces/app.shop/kv/a; api topics/shop.orders; api services/applications/shop";
    let written = statuses(&own, writes).await;
    assert!(written.split(' ').all(|status| status.starts_with("20")), "{written}");
    assert_eq!(statuses(&own, reads).await, "200 200 200 200");
    assert_eq!(statuses(&other, writes).await, "403 403 403");
    assert_eq!(statuses(&other, reads).await, "403 403 403 403");
    assert_eq!(statuses(&own, "s3 shop-x/a -X PUT -d 1").await, "403");
    admin.json("app edit shop-x --add-scope files:read:shop").await;
    until("the scope applies", async || statuses(&other, reads).await == "200 403 403 403").await;

    // As if `app rotate` had died before it wrote the profile.
    let lost = admin.json("token rotate shop --keep 1h").await["token"].take();
    let lost = format!("{own}\nFLOTILLA_TOKEN={lost}\n");
    admin.run("app rotate shop --finish").await.expect(1, &["not the one that you hold"]);
    admin.json("app rotate shop --keep 1h").await;
    let rotated = admin.env("shop", "dotenv").await.text();
    assert_ne!(rotated, own);
    for dotenv in [&own, &rotated] {
        assert_eq!(statuses(dotenv, reads).await, "200 200 200 200");
    }

    let read_key = "api spaces/app.shop/kv/a";
    assert_eq!(statuses(&lost, read_key).await, "200");
    admin.json("app rotate shop --finish").await;
    for dotenv in [&own, &lost] {
        until("the old secret has ended", async || statuses(dotenv, read_key).await == "401").await;
    }
    assert_eq!(statuses(&rotated, reads).await, "200 200 200 200");
    // An admin cannot end the secret with which it asks.
    admin.json("token rotate first --keep 1h").await;
    admin.run("token rotate first --finish").await.expect(1, &["not the one that you hold"]);

    let own_scope = format!("redis:write:{}", created[1]["redis_database"]);
    admin.json(&format!("app edit shop-x --remove-scope {own_scope} --add-scope redis:write:9")).await;
    until("the variables follow the scope", async || {
        admin.env("shop-x", "dotenv").await.text().contains("/9?")
    })
    .await;

    let deleted = admin.run("app delete shop --yes").await.expect(0, &[]).text();
    for data in
        ["space app.shop", "Redis database", "bucket shop\n", "bucket shop--media", "topic shop.orders"]
    {
        assert!(deleted.contains(data), "{deleted}");
    }
    assert_ne!(&admin.json("app create late --domain shop.test").await["redis_database"], database);
    admin.run("app create shop").await.expect(1, &["--adopt"]);
    admin.json("app create shop --adopt").await;
    assert_eq!(admin.redis("shop").await.call("GET session").await, "1");
    assert_eq!(statuses(&rotated, "api spaces/app.shop/kv/a").await, "401");
}

/// A new application inherits no setting of its Redis database, and takes over no token that a restore has left under its name.
#[tokio::test(flavor = "multi_thread")]
async fn an_application_inherits_no_settings_or_tokens() {
    let mut dev = DevCluster::start(&["--nodes", "1", "--only", "redis"]).await;
    let admin = AdminCli { cli: dev.cli(1), flags: String::new(), home: ScratchDir::new() };
    admin.json("app create cache").await;
    assert_eq!(admin.redis("cache").await.call("CONFIG SET maxmemory-policy allkeys-lru").await, "+OK");
    for database in 2..=15 {
        admin.json(&format!("space create redis.{database}")).await;
    }
    admin.run("app create queue").await.expect(1, &["all 15 Redis databases", "--no-redis"]);
    admin.run("app show queue").await.expect(3, &[]);
    admin.json("app delete cache --yes").await;
    // The database may have no space yet.
    admin.run("space delete redis.1 --yes").await;
    until("the database is free", async || admin.run("app create queue").await.status.success()).await;
    until("the policy is reset", async || {
        admin.redis("queue").await.call("CONFIG GET maxmemory-policy").await == "maxmemory-policy noeviction"
    })
    .await;

    assert!(admin.run("app list").await.text().contains("ready"));
    admin.json("token edit queue --role write").await;
    admin.run("app rotate queue").await.expect(1, &["a role instead of scopes"]);
    admin.run("token delete queue").await.expect(0, &[]);
    admin.run("app show queue").await.expect(0, &["has no token"]);
    assert!(admin.run("app list").await.text().contains("no token"));
    admin.run("app rotate queue").await.expect(1, &["flotilla app create queue"]);
    dev.api(1).call("PUT /v1/spaces/access/kv/%7Btokens%7Dinactive%2Fqueue", json!({})).await;
    admin.run("app create queue").await.expect(1, &["resume tokens"]);
    admin.run("token delete queue").await.expect(0, &[]);
    admin.json("app create queue").await;
    dev.stop("TERM").await;
}

/// Without tokens and with one service, repeating a creation finishes it, and then leaves the secret alone.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_creation_is_finished_by_repeating_it() {
    let mut dev = DevCluster::start(&["--nodes", "1", "--only", "redis"]).await;
    let admin = AdminCli { cli: dev.cli(1), flags: String::new(), home: ScratchDir::new() };
    admin.json("space create redis.1").await;
    admin.run("app create shop --domain shop.test").await.expect(1, &["balancer"]);
    // A file is in the way of the profiles' folder.
    admin.home.write("flotilla", "");
    admin.run("app create shop").await.expect(1, &["profiles"]);
    assert_eq!(admin.json("app list").await["applications"][0]["state"], "creating");
    std::fs::remove_file(admin.home.join("flotilla")).unwrap();
    // As if the reply with the secret was lost.
    dev.api(1).call("POST /v1/tokens", json!({"name": "shop", "scopes": ["redis:write:2"]})).await;

    let created = admin.json("app create shop").await;
    assert_eq!((&created["state"], &created["redis_database"]), (&json!("ready"), &json!(2)));
    let variables = admin.env("shop", "json").await.json();
    assert!(variables["AWS_ENDPOINT_URL"].is_null(), "{variables}");
    admin.run("app create shop").await.expect(0, &["keeps its secret"]);
    assert_eq!(admin.env("shop", "json").await.json(), variables);
    assert_eq!(admin.redis("shop").await.call("SET a 1").await, "+OK");
    dev.stop("TERM").await;
}

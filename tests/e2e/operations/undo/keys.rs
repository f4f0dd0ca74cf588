//! Keys and spaces go back while the cluster runs.

use crate::operations::restore::waiting;
use crate::support::{
    ChildExt, Cli, ClusterExt, RedisConnection, RunExt, assert_file, in_time, one_node, put_file,
    start_redis, until,
};
use client::{Client, Operation, Range, Record, WatchTarget, WritePrecondition};
use std::sync::Arc;
use std::time::Duration;
use tests::Cluster;
use tokio::sync::Barrier;

/// Runs commands that must succeed, which are separated by semicolons.
pub(super) async fn run_all(cluster: &Cluster, lines: &str) {
    for line in lines.split("; ") {
        cluster.flotilla(0, line).await;
    }
}

async fn records(client: &Client) -> Vec<Record> {
    client.scan(Range::default()).collect(usize::MAX).await.expect("the cluster answers")
}

async fn listing(client: &Client) -> String {
    let pair = |record: &Record| format!("{}={}", record.key.escape_ascii(), record.value.escape_ascii());
    Vec::from_iter(records(client).await.iter().map(pair)).join(" ")
}

/// A prefix returns with its TTLs and sequences, beside or in place. Equal keys, held locks and other keys are not even rewritten.
#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_goes_back_and_nothing_else() {
    let cluster = Cluster::start(one_node()).await;
    let (client, cli, backup) = (cluster.client().await, cluster.cli(), cluster.path("backup"));
    client.put_next("a/", "old").await.unwrap();
    run_all(&cluster, "kv put a/gone old; kv put a/lock old; kv put a/timed old --ttl 1h; kv put b old")
        .await;
    run_all(
        &cluster,
        &format!("backup {backup}; kv delete a/gone; kv put a/timed old; kv put a/later new; kv put b new"),
    )
    .await;
    let lease = client.lease(Duration::from_secs(600)).await.unwrap();
    client.transaction().put_leased("a/lock", "held", lease.id()).commit().await.unwrap();
    let (before, restore) = (records(&client).await, format!("restore {backup} --prefix a/"));
    let whole_preview =
        cli.text(&format!("restore {backup} --space default --into-existing --dry-run")).await;
    assert!(!whole_preview.contains("a/lock"), "{whole_preview}");

    let totals = cli.json(&format!("{restore} --into-existing --yes")).await["totals"].clone();
    assert_eq!(
        ["created", "changed", "deleted"].map(|verb| totals[verb]["items"].as_u64().unwrap()),
        [1, 1, 0]
    );
    let preview = cli.text(&format!("{restore} --replace --dry-run")).await;
    assert!(preview.contains("delete\tspace default\ta/later") && !preview.contains("a/lock"), "{preview}");
    cli.expect(0, &format!("{restore} --replace --yes")).await;
    assert_eq!(listing(&client).await, "a/0000000001=old a/gone=old a/lock=held a/timed=old b=new");
    assert_eq!(records(&client).await.iter().filter(|record| before.contains(record)).count(), 3);
    assert!(format!("{:?}", client.key_lifetime(b"a/timed").await).contains("RemainingMs(3"));

    cli.expect(0, &format!("{restore} --as copy/")).await;
    assert!(listing(&client).await.ends_with("copy/gone=old copy/lock=old copy/timed=old"));
    assert_eq!(client.put_next("copy/", "new").await.unwrap().number, 2);
}

/// A watch that is open during a restore gets the differences as ordinary writes, and nothing else.
#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_sees_only_the_differences() {
    let cluster = Cluster::start(one_node()).await;
    let (client, backup) = (cluster.client().await, cluster.path("backup"));
    run_all(&cluster, &format!("kv put {{a}}/gone old; kv put {{a}}/same old; backup {backup}")).await;
    run_all(&cluster, "kv delete {a}/gone; kv put {a}/later new").await;
    let mut watch = client.watch(WatchTarget::prefix("{a}/")).await.unwrap();
    // The keys share a shard, so the last put follows all of the restore's writes.
    run_all(&cluster, &format!("restore {backup} --prefix {{a}}/ --replace --yes; kv put {{a}}/end new"))
        .await;
    let mut seen = Vec::new();
    while seen.last().is_none_or(|last| last != "Put {a}/end") {
        let batch = in_time(watch.next()).await.unwrap();
        assert!(!batch.compacted);
        seen.extend(batch.changes.iter().map(|it| format!("{:?} {}", it.kind, it.key.escape_ascii())));
    }
    seen.sort();
    assert_eq!(seen, ["Delete {a}/later", "Put {a}/end", "Put {a}/gone"]);
}

/// Without a selection, a deleted space returns, later spaces and schedules go, and a closed space gets its keys back but stays closed.
#[tokio::test(flavor = "multi_thread")]
async fn the_whole_cluster_goes_back() {
    let cluster = Cluster::start(one_node()).await;
    let (client, cli, backup) = (cluster.client().await, cluster.cli(), cluster.path("backup"));
    run_all(&cluster, "space create lost --keys-max 7; space create shut; kv put k old --space lost; kv put k old --space shut").await;
    let schedule = cluster.cli().subcommand("schedule");
    schedule.expect(0, "create earlier --every 1d -- true").await;
    cli.expect(0, &["backup", &backup]).await;
    run_all(&cluster, "space delete lost --yes; kv put k new --space shut; space set shut --access closed")
        .await;
    run_all(&cluster, "space create later; kv put k new --space later").await;
    schedule.expect(0, "create later --every 1d -- true").await;

    assert!(cli.text(&format!("restore {backup} --replace --dry-run")).await.contains("space shut\tk"));
    assert!(client.space("shut").get("k").await.is_err());
    cli.run(&format!("restore {backup} --replace --yes")).await.expect(0, &["stay as they are: tokens"]);
    let spaces = cli.json("space list").await.to_string();
    assert!(
        spaces.contains(r#""keys_max":7"#) && !spaces.contains("later") && spaces.contains("closed"),
        "{spaces}"
    );
    cli.expect(0, "space set shut --access full").await;
    assert_eq!([listing(&client.space("lost")).await, listing(&client.space("shut")).await], ["k=old"; 2]);
    let schedules = cli.text("schedule list").await;
    assert!(schedules.contains("earlier") && !schedules.contains("later"), "{schedules}");
    assert_eq!(cli.json("automation list").await["pauses"], serde_json::json!([]));
}

/// Each refusal names its cause. Neither it nor a dry run changes a key, or leaves a checkpoint.
#[tokio::test(flavor = "multi_thread")]
async fn refusals_and_dry_runs_change_nothing() {
    let cluster = Cluster::start(one_node()).await;
    let (client, cli) = (cluster.client().await, cluster.cli());
    let [dated, base, next, sealed, phrase] =
        ["dated", "base", "next", "sealed", "phrase"].map(|name| cluster.path(name));
    run_all(
        &cluster,
        &format!(
            "kv put k old; backup {dated} --dated; backup {base}; backup {next} --since {base}; kv put k new"
        ),
    )
    .await;
    std::fs::remove_dir_all(&base).unwrap();
    std::fs::write(&phrase, "the right passphrase").unwrap();
    let (before, latest) = (records(&client).await, format!("{dated} --at latest"));
    for (arguments, code, cause) in [
        (format!("{dated} --at 2001-01-01T00:00:00Z --key k"), 3, "before the first"),
        (format!("{next} --key k"), 1, "builds on"),
        (format!("{latest} --key k --passphrase-file {phrase}"), 1, "passphrase"),
        (format!("{latest} --prefix typo/ --replace --yes"), 3, "has nothing for"),
        (format!("{latest} --key k"), 1, "--into-existing"),
        (format!("{latest} --key k --replace"), 2, "--yes"),
        (format!("{latest} --into-existing"), 2, "space default: 0 created, 1 changed"),
        (format!("{latest} --space flotilla-trees"), 2, "--tree"),
        (format!("{latest} --key k --as copies/"), 2, "is a folder"),
        (format!("{latest} --space default --as access --replace --yes"), 1, "access"),
        ("--at latest".to_owned(), 2, "name their folder"),
        (format!("{latest} --dry-run"), 1, "holds keys"),
        (format!("{latest} --into-existing --dry-run"), 0, "Using the point of"),
        (format!("{latest} --replace --dry-run --output json"), 0, "Using the point of"),
    ] {
        cli.run(&format!("restore {arguments}")).await.expect(code, &[cause]);
    }
    cli.expect(0, &format!("restore-point record {sealed} --count 1 --passphrase-file {phrase}")).await;
    std::fs::write(&phrase, "a mistyped passphrase").unwrap();
    let mistyped = format!("restore --at latest --key k --replace --yes --passphrase-file {phrase}");
    cli.run(&mistyped).await.expect(1, &["another passphrase"]);
    assert_eq!(records(&client).await, before);
    assert!(!cli.text("space list").await.contains("flotilla-restore"));
}

/// The same command resumes with the same backup, although its time has come to mean a later one. Other restores are refused meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_restore_keeps_its_point() {
    let cluster = Cluster::start(one_node()).await;
    let (cli, dated, aside) = (cluster.cli(), cluster.path("dated"), cluster.path("aside"));
    run_all(&cluster, &format!("kv put k first; backup {dated} --dated; kv put k second")).await;
    let second = cli.json(&format!("backup {dated} --dated")).await["folder"].as_str().unwrap().to_owned();
    std::fs::rename(&second, &aside).unwrap();
    let (restore, barrier) =
        (format!("restore {dated} --at latest --key k --into-existing --yes"), Arc::new(Barrier::new(2)));
    let node = waiting(&cluster.seeds()[0], "POST /v1/services/pauses", &barrier).await;
    let mut killed = Cli::new(&node).spawn(&restore);
    in_time(barrier.wait()).await;
    killed.kill().await.unwrap();
    std::fs::rename(&aside, &second).unwrap();

    cli.run(&format!("restore {second} --key k --as copy")).await.expect(1, &["--key k --into-existing"]);
    cli.run(&restore).await.expect(0, &["Resuming with the point of"]);
    assert_eq!(listing(&cluster.client().await).await, "k=first");
}

/// What clients write after the plan was shown stays, in every kind of dataset. The run fails, and the next one asks again.
#[tokio::test(flavor = "multi_thread")]
async fn writes_after_the_plan_stay() {
    let (cluster, ports) = start_redis(one_node()).await;
    let client = cluster.client().await;
    let cli = cluster.cli();
    let api = cluster.api(1);
    let backup = cluster.path("backup");
    cli.expect(0, "tree set shop --retention 1h").await;
    let tree = client.tree("shop").unwrap();
    let write = async |name: &str, value: &str| {
        client.put(name, value).await.unwrap();
        tree.put(name, value).await.unwrap();
        put_file(&api, name, value.as_bytes()).await;
        RedisConnection::open(&ports.address(0)).await.call(&format!("SET {name} {value}")).await;
    };
    let expect = async |name: &str, value: &str| {
        assert_eq!(client.get(name).await.unwrap().unwrap().bytes, value, "{name}");
        assert_eq!(tree.get(name).await.unwrap().unwrap().value, value, "{name}");
        assert_file(&api, name, value.as_bytes()).await;
        assert_eq!(RedisConnection::open(&ports.address(0)).await.call(&format!("GET {name}")).await, value);
    };
    for name in ["busy", "quiet"] {
        write(name, "old").await;
    }
    cli.expect(0, &["backup", &backup]).await;
    for name in ["busy", "quiet"] {
        write(name, "wrong").await;
    }

    let barrier = Arc::new(Barrier::new(2));
    let delayed = Cli::new(&waiting(&cluster.seeds()[0], "POST /v1/services/pauses", &barrier).await);
    let restore = format!("restore {backup} --replace");
    let confirmed = format!("{restore} --yes");
    let (failed, ()) = tokio::join!(delayed.run(&confirmed), async {
        in_time(barrier.wait()).await;
        write("busy", "later").await;
        write("added", "later").await;
        barrier.wait().await;
    });
    failed.expect(1, &["since the plan stay, such as busy"]);
    cli.expect(2, &restore).await;
    for (name, value) in [("quiet", "old"), ("busy", "later"), ("added", "later")] {
        expect(name, value).await;
    }
    cli.expect(0, &confirmed).await;
    expect("busy", "old").await;
}

/// A run that sleeps while another finishes its restore writes nothing when it wakes.
#[tokio::test(flavor = "multi_thread")]
async fn a_superseded_run_writes_nothing() {
    const KEYS: usize = 20_000;
    let cluster = Cluster::start(one_node()).await;
    let (client, backup) = (cluster.client().await, cluster.path("backup"));
    let put_all = async |value: &str| {
        let puts =
            (0..KEYS).map(|number| Operation::put(format!("k{number}"), value, WritePrecondition::Any));
        assert!(client.batch(puts).await.iter().all(Result::is_ok));
    };
    let count =
        async |value: &str| records(&client).await.iter().filter(|record| record.value == value).count();
    put_all("old").await;
    cluster.flotilla(0, &["backup", &backup]).await;
    put_all("wrong").await;
    let restore = format!("restore {backup} --prefix k --replace --yes");
    let mut late = cluster.cli().spawn(&restore);
    until("a key is back", async || client.get("k0").await.unwrap().is_some_and(|it| it.bytes == "old"))
        .await;
    late.signal("STOP");
    cluster.flotilla(0, &restore).await;
    assert_eq!(count("old").await, KEYS);
    put_all("new").await;
    late.signal("CONT");
    late.exit_code().await;
    assert_eq!(count("new").await, KEYS);
}

//! Restores into clusters that already have tokens, keys, sequences or space rules.

use crate::operations::backup::{ask, within};
use crate::operations::procedures::s3_client::S3Key;
use client::{Client, Range, WritePrecondition};
use serde_json::Value;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tests::{Cluster, Ports, Run, Shape, eventually, http, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::Barrier;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

/// A cluster that requires tokens, and the arguments that pass its first token.
async fn guarded(shape: Shape, first: &Path) -> (Cluster, Vec<String>) {
    keep(first, run(["token", "first"]).await);
    let mut settings = shape.settings;
    settings
        .extend(["access.tokens=required".into(), format!("access.first_token_file={}", first.display())]);
    let cluster = Cluster::start(Shape { settings, ..shape }).await;
    let as_first = saying(first, &cluster);
    eventually("the first token is known", || async {
        (asked(&as_first, "token list").await.code() == Some(0)).then_some(())
    })
    .await;
    (cluster, as_first)
}

/// Writes the token that a command has printed to a file.
fn keep(file: &Path, printed: Run) {
    assert_eq!(printed.code(), Some(0), "{}", printed.stderr);
    std::fs::write(file, printed.stdout).expect("a file of the test's own");
}

fn saying(token: &Path, cluster: &Cluster) -> Vec<String> {
    let nodes = cluster.seeds().join(",");
    ["--token-file", &token.display().to_string(), "--nodes", &nodes].map(str::to_owned).into()
}

async fn asked(who: &[String], words: &str) -> Run {
    run(words.split(' ').map(str::to_owned).chain(who.iter().cloned())).await
}

/// A cluster that requires tokens, the arguments that pass its first token, and the address of its S3 port.
async fn guarded_with_s3(first: &Path) -> (Cluster, Vec<String>, String) {
    let s3 = Ports::take(1).address(0);
    let settings = vec!["services.s3.enabled=true".into(), format!("services.s3.listen={s3}")];
    let (cluster, as_first) = guarded(Shape { nodes: 1, settings, ..Shape::default() }, first).await;
    (cluster, as_first, s3)
}

/// Runs a command that must exit with `code`, and returns all that it has printed.
async fn said(who: &[String], code: i32, words: &str) -> String {
    let done = asked(who, words).await;
    assert_eq!(done.code(), Some(code), "{words}: {}", done.stderr);
    format!("{}{}", String::from_utf8_lossy(&done.stdout), done.stderr)
}

/// Waits until the S3 port answers a request of `key` with this text.
#[expect(clippy::disallowed_methods, reason = "signatures carry the client's time of day")]
async fn await_s3_answer(s3: &str, key: &S3Key, text: &str) {
    eventually(text, async || {
        let request = key.request(reqwest::Method::GET, s3, "/", service_recipes::now_ms().cast_signed());
        request.send().await.ok()?.text().await.ok()?.contains(text).then_some(())
    })
    .await;
}

/// S3 keys outlive their cluster if the operator has the recovery key. The role `backup` cannot choose one, a wrong one changes
/// nothing, and a cluster's own signing key is never replaced. Without it, backup, restore and the S3 port say what is needed.
#[tokio::test(flavor = "multi_thread")]
async fn s3_keys_are_restored_with_the_recovery_key() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| directory.path().join(name);
    let [plain, backup, recovery, wrong] =
        ["plain", "backup", "recovery", "wrong"].map(|name| file(name).display().to_string());
    let firsts = ["old", "new", "late"].map(file);
    let ((old, as_old, _), (_new, as_new, new_s3), (_late, as_late, late_s3)) =
        tokio::join!(guarded_with_s3(&firsts[0]), guarded_with_s3(&firsts[1]), guarded_with_s3(&firsts[2]));
    let issued = said(&as_old, 0, "token create app --role write --s3").await;
    let secret = issued.lines().find_map(|line| line.strip_prefix("AWS_SECRET_ACCESS_KEY=")).expect("a key");
    let key = S3Key { id: "fl_app".to_owned(), secret: secret.to_owned() };
    keep(&file("nightly"), asked(&as_old, "token create nightly --role backup").await);
    let as_nightly = saying(&file("nightly"), &old);
    assert!(said(&as_nightly, 0, &format!("backup {plain}")).await.contains("token recovery-key"));
    said(&as_nightly, 1, &format!("token recovery-key --to {wrong}")).await;
    let created = said(&as_old, 0, &format!("token recovery-key --to {recovery}")).await;
    let id = &created.split_once("recovery key ").expect("its id is printed").1[..8];
    let summary = said(&as_nightly, 0, &format!("backup {backup}")).await;
    assert!(summary.contains(id) && !summary.contains("token recovery-key"), "{summary}");

    assert!(said(&as_new, 1, &format!("restore {plain} --recovery-key {recovery}")).await.contains("rotate"));
    assert!(
        said(&as_new, 1, &format!("restore {backup} --recovery-key {wrong}")).await.contains("does not open")
    );
    said(&as_new, 0, &format!("restore {backup} --recovery-key {recovery}")).await;
    await_s3_answer(&new_s3, &key, "ListAllMyBucketsResult").await;

    assert!(said(&as_late, 0, &format!("restore {backup}")).await.contains("--recovery-key"));
    await_s3_answer(&late_s3, &key, "has no signing key").await;
    let only_key = format!("--space flotilla-signing --recovery-key {recovery}");
    let again = file("again").display().to_string();
    said(&as_new, 0, &format!("backup {again}")).await;
    said(&as_late, 0, &format!("restore {again} {only_key}")).await;
    await_s3_answer(&late_s3, &key, "ListAllMyBucketsResult").await;

    let (_other, as_other, _) = guarded_with_s3(&file("other")).await;
    said(&as_other, 0, "token create own --role write --s3").await;
    assert!(
        said(&as_other, 1, &format!("restore {backup} {only_key}")).await.contains("another signing key")
    );
}

/// A restore into a new cluster brings the backup's tokens and audit log, except revoked tokens, node tokens, and tokens
/// whose names are in use, such as the first. An existing cluster keeps its tokens: one revoked since the backup stays
/// revoked.
#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_restored_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| directory.path().join(name);
    let (old, as_old) = guarded(Shape::default(), &file("old")).await;
    for name in ["app", "gone"] {
        keep(&file(name), asked(&as_old, &format!("token create {name} --role write")).await);
    }
    assert_eq!(asked(&as_old, "token revoke gone").await.code(), Some(0));
    eventually("it is written down", || async {
        let audit = asked(&as_old, "audit").await.stdout;
        String::from_utf8_lossy(&audit).contains("DELETE /v1/tokens/gone").then_some(())
    })
    .await;
    let backup = within(&old, "backup");
    let backed_up = asked(&as_old, &format!("backup {backup}")).await;
    assert_eq!(backed_up.code(), Some(0), "{}", backed_up.stderr);

    let shape = Shape { nodes: 1, groups: 2, settings: vec!["shards=24".into()], ..Shape::default() };
    let (new, as_new) = guarded(shape, &file("new")).await;
    let restored = asked(&as_new, &format!("restore {backup}")).await;
    assert_eq!(restored.code(), Some(0), "{}", restored.stderr);
    let put = async |token: &str| asked(&saying(&file(token), &new), "kv put app/1 v").await;
    eventually("the old token is good in the new cluster", || async {
        (put("app").await.code() == Some(0)).then_some(())
    })
    .await;
    assert_eq!(put("new").await.code(), Some(0));
    for refused in ["gone", "old"] {
        assert!(put(refused).await.stderr.contains("unauthorized"), "{refused}");
    }
    let audit = asked(&as_new, "audit").await.stdout;
    let audit = String::from_utf8_lossy(&audit);
    assert!(audit.contains("DELETE /v1/tokens/gone") && audit.contains("POST /v1/spaces"), "{audit}");
    let kept = asked(&as_new, "kv scan --space access --prefix {tokens}/ --keys-only").await.stdout;
    let kept = String::from_utf8_lossy(&kept);
    assert!(kept.contains("node-1") && !kept.contains("node-2"), "{kept}");

    assert_eq!(asked(&as_new, "token revoke app").await.code(), Some(0));
    let restored = asked(&as_new, &format!("restore {backup} --into-existing")).await;
    assert_eq!(restored.code(), Some(0), "{}", restored.stderr);
    let listed = asked(&as_new, "token list").await.stdout;
    assert!(!String::from_utf8_lossy(&listed).contains("app"));
}

/// No number of a sequence is given twice after a restore: whether its last key is there or not, and whether the cluster was
/// behind the backup, or ahead of it.
#[tokio::test(flavor = "multi_thread")]
async fn numbers_are_given_once() {
    let [old, new] = [(); 2].map(|()| Cluster::start(Shape { nodes: 1, ..Shape::default() }));
    let (old, new) = (old.await, new.await);
    let [before, after] = [&old, &new].map(|cluster| Client::connect(cluster.seeds()));
    let (before, after) = (before.await.expect("it answers"), after.await.expect("it answers"));
    let take = async |client: &Client, prefix: &str, count: u64| {
        for number in 1..=count {
            assert_eq!(client.put_next(prefix, "v").await.expect("written").number, number);
        }
    };
    for prefix in ["jobs/", "behind/", "ahead/"] {
        take(&before, prefix, 3).await;
    }
    for gone in ["jobs/0000000001", "jobs/0000000002"] {
        before.delete(gone).await.expect("it was there");
    }
    take(&after, "behind/", 1).await;
    take(&after, "ahead/", 5).await;
    let backup = within(&old, "backup");
    ask(&old, 0, &["backup", &backup]).await;
    ask(&new, 0, &["restore", &backup, "--into-existing"]).await;
    after.delete("jobs/0000000003").await.expect("it was restored");
    for (prefix, next) in [("jobs/", 4), ("behind/", 4), ("ahead/", 6)] {
        assert_eq!(after.put_next(prefix, "v").await.expect("written").number, next, "{prefix}");
    }
}

/// A proxy in front of a node. `instead` gets each connection with its request first; a connection that it returns is
/// forwarded to the node.
async fn in_front<F>(node: &str, instead: impl Fn(TcpStream, String) -> F + Send + Sync + 'static) -> String
where
    F: Future<Output = Option<TcpStream>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("a bound address").to_string();
    let (node, instead) = (node.to_owned(), Arc::new(instead));
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.expect("somebody asks");
            let (node, instead) = (node.clone(), instead.clone());
            tokio::spawn(async move {
                let mut head = [0; 1 << 12];
                let length = stream.peek(&mut head).await.expect("a request");
                let asked = String::from_utf8_lossy(&head[..length]).into_owned();
                let Some(mut stream) = instead(stream, asked).await else { return };
                let mut node = TcpStream::connect(node).await.expect("the node listens");
                // Either side may go away first.
                drop(copy_bidirectional(&mut stream, &mut node).await);
            });
        }
    });
    address
}

/// A proxy that reports all spaces as empty, as a node does that gets no reply from the others.
async fn forgetful(node: String) -> String {
    let behind = node.clone();
    in_front(&node, move |stream, asked| tell_of_none(stream, asked, behind.clone())).await
}

async fn tell_of_none(mut stream: TcpStream, asked: String, node: String) -> Option<TcpStream> {
    if !asked.starts_with("GET /v1/spaces?") {
        return Some(stream);
    }
    let response = http().get(format!("http://{node}/v1/spaces")).send().await.expect("answered");
    let mut response: Value = serde_json::from_slice(&response.bytes().await.expect("whole")).expect("JSON");
    for space in response["spaces"].as_array_mut().expect("a list") {
        space["keys"] = 0.into();
    }
    assert_eq!(stream.read(&mut [0; 1 << 12]).await.expect("a request"), asked.len());
    let response = response.to_string();
    let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", response.len());
    stream.write_all((head + &response).as_bytes()).await.expect("the command listens");
    None
}

/// A node whose answer to the removal of a space is lost.
async fn losing_removals(node: String) -> String {
    let behind = node.clone();
    in_front(&node, move |mut stream, asked| {
        let node = behind.clone();
        async move {
            if !asked.starts_with("DELETE /v1/spaces/") {
                return Some(stream);
            }
            let mut node = TcpStream::connect(node).await.expect("the node listens");
            let mut bytes = vec![0; asked.len()];
            stream.read_exact(&mut bytes).await.expect("a request");
            node.write_all(&bytes).await.expect("the node listens");
            assert!(node.read(&mut bytes).await.expect("an answer") > 0);
            None
        }
    })
    .await
}

/// A proxy that holds requests starting with `line` until the test has passed the barrier twice; the first time is when such
/// a request has arrived.
async fn waiting(node: &str, line: &'static str, barrier: &Arc<Barrier>) -> String {
    let barrier = barrier.clone();
    in_front(node, move |stream, asked| {
        let barrier = barrier.clone();
        async move {
            if asked.starts_with(line) {
                barrier.wait().await;
                barrier.wait().await;
            }
            Some(stream)
        }
    })
    .await
}

/// A restore rejects a cluster that holds keys, even if the contacted node does not know of them.
#[tokio::test(flavor = "multi_thread")]
async fn restore_rejects_a_cluster_with_keys() {
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let client = Client::connect(cluster.seeds()).await.expect("the cluster answers");
    client.put("k", "old").await.expect("written");
    let backup = within(&cluster, "backup");
    ask(&cluster, 0, &["backup", &backup]).await;
    client.put("k", "new").await.expect("written");
    let node = forgetful(cluster.seeds().remove(0)).await;
    let refused = run(["restore", &backup, "--nodes", &node]).await;
    assert_eq!(refused.code(), Some(1), "{}", refused.stderr);
    assert!(refused.stderr.contains("--into-existing"), "{}", refused.stderr);
    let value = client.get("k").await.expect("read").expect("it is there");
    assert_eq!(value.bytes, "new");
}

/// Sends a signal to a command that has not been waited for.
async fn signal(child: &Child, name: &str) {
    let id = child.id().expect("it runs").to_string();
    let sent = Command::new("kill").args([&format!("-{name}"), &id]).status().await;
    assert!(sent.expect("kill can be started").success(), "SIG{name}");
}

async fn billing(cluster: &Cluster) -> (Value, Value) {
    let response = cluster.nodes()[0].get_json("/v1/spaces").await.expect("the node answers");
    let spaces = response["spaces"].as_array().expect("a list");
    let billing = spaces.iter().find(|space| space["name"] == "billing").expect("it is there");
    (billing["access"].clone(), billing["keys_max"].clone())
}

fn start(words: &[&str], nodes: &str) -> Child {
    Command::new(tests::binary())
        .args(words)
        .args(["--nodes", nodes])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("the binary can be started")
}

/// Starts a restore and waits until it has opened the space.
async fn begin(cluster: &Cluster, backup: &str) -> Child {
    let child = start(&["restore", backup, "--into-existing"], &cluster.seeds().join(","));
    eventually("the space is open", || async {
        (billing(cluster).await == ("full".into(), Value::Null)).then_some(())
    })
    .await;
    child
}

/// An interrupted restore puts a space's old rules back, unless they were changed meanwhile; after a killed restore, the
/// next restore of any backup does. A completed restore leaves the backup's rules.
#[tokio::test(flavor = "multi_thread")]
async fn rules_are_put_back() {
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let client = Client::connect(cluster.seeds()).await.expect("the cluster answers");
    let value = vec![b'v'; 1_000];
    let puts =
        (0..20_000).map(|number| client::Operation::put(number.to_string(), &value, WritePrecondition::Any));
    assert!(client.batch(puts).await.iter().all(Result::is_ok));
    ask(&cluster, 0, &["space", "add", "billing", "--keys-max", "1000"]).await;
    let [backup, other] = ["backup", "other"].map(|name| within(&cluster, name));
    ask(&cluster, 0, &["backup", &backup]).await;
    ask(&cluster, 0, &["backup", &other]).await;
    ask(&cluster, 0, &["space", "set", "billing", "--access", "read-only", "--keys-max", "5"]).await;
    let old = (Value::from("read-only"), Value::from(5));

    let mut restoring = begin(&cluster, &backup).await;
    signal(&restoring, "INT").await;
    assert_eq!(restoring.wait().await.expect("a child of ours").code(), Some(130));
    assert_eq!(billing(&cluster).await, old);

    let mut restoring = begin(&cluster, &backup).await;
    signal(&restoring, "STOP").await;
    ask(&cluster, 0, &["space", "set", "billing", "--access", "closed"]).await;
    signal(&restoring, "INT").await;
    signal(&restoring, "CONT").await;
    assert_eq!(restoring.wait().await.expect("a child of ours").code(), Some(130));
    assert_eq!(billing(&cluster).await, ("closed".into(), Value::Null));
    ask(&cluster, 0, &["space", "set", "billing", "--access", "read-only", "--keys-max", "5"]).await;

    let mut restoring = begin(&cluster, &backup).await;
    restoring.kill().await.expect("a child of ours can be killed");
    assert_ne!(billing(&cluster).await, old);
    let refused = ask(&cluster, 1, &["restore", &other, "--into-existing"]).await;
    assert!(refused.stderr.contains("another backup"), "{}", refused.stderr);
    assert_eq!(billing(&cluster).await, old);

    ask(&cluster, 0, &["restore", &backup]).await;
    assert_eq!(billing(&cluster).await, ("full".into(), 1_000.into()));
}

/// A restore succeeds if its last response is lost, or if it is interrupted while waiting for that response: it does not ask
/// the user to rerun it.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_answer_may_be_lost() {
    let [old, new] = [(); 2].map(|()| Cluster::start(Shape { nodes: 1, ..Shape::default() }));
    let (old, new) = (old.await, new.await);
    let client = Client::connect(old.seeds()).await.expect("the cluster answers");
    client.put("k", "v").await.expect("written");
    let backup = within(&old, "backup");
    ask(&old, 0, &["backup", &backup]).await;
    let node = losing_removals(new.seeds().remove(0)).await;
    let restored = run(["restore", &backup, "--nodes", &node]).await;
    assert_eq!(restored.code(), Some(0), "{}", restored.stderr);
    assert!(restored.stdout.starts_with(b"1 keys as of "));
    let ending = Arc::new(Barrier::new(2));
    let node = waiting(&new.seeds()[0], "DELETE /v1/spaces/", &ending).await;
    let mut restoring = start(&["restore", &backup, "--into-existing"], &node);
    ending.wait().await;
    signal(&restoring, "INT").await;
    ending.wait().await;
    assert_eq!(restoring.wait().await.expect("a child of ours").code(), Some(0));
}

/// Of two concurrent restores of different backups into a new cluster, one is rejected, whether the other is in progress
/// when it starts or has finished since its check.
#[tokio::test(flavor = "multi_thread")]
async fn backups_are_not_mixed() {
    let old = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let client = Client::connect(old.seeds()).await.expect("the cluster answers");
    let [first, second] = ["first", "second"].map(|name| within(&old, name));
    for backup in [&first, &second] {
        client.put(backup, "v").await.expect("written");
        ask(&old, 0, &["backup", backup]).await;
        client.delete(backup).await.expect("removed");
    }
    for (is_over, reason) in [(false, "another backup"), (true, "the cluster holds keys")] {
        let new = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
        let [beginning, ending] = [(); 2].map(|()| Arc::new(Barrier::new(2)));
        let late = restoring(&new, &second, "POST /v1/spaces?", &beginning).await;
        beginning.wait().await;
        let early = restoring(&new, &first, "DELETE /v1/spaces/", &ending).await;
        ending.wait().await;
        let (early, late) = if is_over {
            ending.wait().await;
            let early = early.await.expect("it ends");
            beginning.wait().await;
            (early, late.await.expect("it ends"))
        } else {
            beginning.wait().await;
            let late = late.await.expect("it ends");
            ending.wait().await;
            (early.await.expect("it ends"), late)
        };
        assert_eq!(early.code(), Some(0), "{}", early.stderr);
        assert_eq!(late.code(), Some(1), "{}", late.stderr);
        assert!(late.stderr.contains(reason), "{}", late.stderr);
        let client = Client::connect(new.seeds()).await.expect("the cluster answers");
        assert!(client.get(&first).await.expect("read").is_some());
        assert!(client.get(&second).await.expect("read").is_none());
        let spaces = ask(&new, 0, &["space", "list"]).await.stdout;
        assert!(!String::from_utf8_lossy(&spaces).contains("flotilla-restore"));
    }
}

/// Starts a restore that waits as [`waiting`] says.
async fn restoring(
    cluster: &Cluster,
    backup: &str,
    line: &'static str,
    barrier: &Arc<Barrier>,
) -> JoinHandle<Run> {
    let node = waiting(&cluster.seeds()[0], line, barrier).await;
    tokio::spawn(run(["restore".to_owned(), backup.to_owned(), "--nodes".to_owned(), node]))
}

/// A suspended restore that another command has taken over fails, and does not overwrite clients' newer values; in an
/// existing cluster, only its in-flight writes may.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_restore_overwrites_nothing() {
    let old = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let client = Client::connect(old.seeds()).await.expect("the cluster answers");
    let puts = |value: Vec<u8>| {
        (0..20_000)
            .map(move |number| client::Operation::put(number.to_string(), &value, WritePrecondition::Any))
    };
    assert!(client.batch(puts(vec![b'v'; 1_000])).await.iter().all(Result::is_ok));
    let backup = within(&old, "backup");
    ask(&old, 0, &["backup", &backup]).await;
    for (option, overwritten_max) in [(None, 0), (Some("--into-existing"), 1_001)] {
        let new = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
        let client = Client::connect(new.seeds()).await.expect("the cluster answers");
        let words: Vec<&str> = ["restore", &backup].into_iter().chain(option).collect();
        let mut late = start(&words, &new.seeds().join(","));
        eventually("some keys are restored", || async {
            let page = client.scan(Range::default()).next_page().await.ok()??;
            (!page.records.is_empty()).then_some(())
        })
        .await;
        signal(&late, "STOP").await;
        let halted = Instant::now();
        ask(&new, 0, &words).await;
        assert!(client.batch(puts(b"new".into())).await.iter().all(Result::is_ok));
        // It notes every five seconds how far it has come, and learns of the other then.
        sleep_until(halted + Duration::from_secs(5)).await;
        signal(&late, "CONT").await;
        assert_ne!(late.wait().await.expect("a child of ours").code(), Some(0));
        let records = client.scan(Range::default()).collect(usize::MAX).await.expect("read");
        let overwritten = records.iter().filter(|record| record.value != "new").count();
        assert!(overwritten <= overwritten_max, "{overwritten} of {}", records.len());
    }
}

/// A backup of a partly restored cluster fails, and the command says why.
#[tokio::test(flavor = "multi_thread")]
async fn half_a_restore_is_no_backup() {
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    ask(&cluster, 0, &["space", "add", "flotilla-restore"]).await;
    let backup = within(&cluster, "backup");
    let refused = ask(&cluster, 1, &["backup", &backup]).await;
    assert!(refused.stderr.contains("a restore is under way"), "{}", refused.stderr);
    ask(&cluster, 0, &["space", "remove", "flotilla-restore", "--yes"]).await;
    ask(&cluster, 0, &["backup", &backup]).await;
}

/// One space comes back from an incremental backup with its rules and sequences, also after its restore was killed, and
/// no other space changes.
#[tokio::test(flavor = "multi_thread")]
async fn one_space_is_restored() {
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    ask(&cluster, 0, &["space", "add", "billing", "--keys-max", "1000"]).await;
    let client = Client::connect(cluster.seeds()).await.unwrap();
    let space = client.space("billing");
    client.put("other", "old").await.unwrap();
    space.put("deleted", "v").await.unwrap();
    space.put_next("jobs/", "v").await.unwrap();
    let [whole, changes] = ["whole", "changes"].map(|name| within(&cluster, name));
    ask(&cluster, 0, &["backup", &whole]).await;
    space.delete("deleted").await.unwrap();
    space.delete("jobs/0000000001").await.unwrap();
    space.put("added", "v").await.unwrap();
    ask(&cluster, 0, &["kv", "--space", "billing", "put", "expires", "v", "--ttl", "1h"]).await;
    ask(&cluster, 0, &["backup", &changes, "--since", &whole]).await;
    client.put("other", "new").await.unwrap();

    let unknown = ask(&cluster, 1, &["restore", &changes, "--space", "biling"]).await;
    assert!(unknown.stderr.contains("it has: default, billing"), "{}", unknown.stderr);
    let restore = ["restore", &changes, "--space", "billing"];
    let full = ask(&cluster, 1, &restore).await;
    assert!(full.stderr.contains("the space billing holds keys"), "{}", full.stderr);

    ask(&cluster, 0, &["space", "remove", "billing", "--yes"]).await;
    let barrier = Arc::new(Barrier::new(2));
    let node = waiting(&cluster.seeds()[0], "PUT /v1/spaces/billing", &barrier).await;
    let mut killed = start(&restore, &node);
    tokio::time::timeout(tests::TEST_TIMEOUT, barrier.wait()).await.expect("the restore reaches the rules");
    killed.kill().await.unwrap();
    let other = ask(&cluster, 1, &["restore", &changes, "--into-existing"]).await;
    assert!(other.stderr.contains("with --space billing"), "{}", other.stderr);
    let resumed = ask(&cluster, 0, &restore).await;
    assert!(resumed.stdout.starts_with(b"2 keys as of "));

    assert_eq!(billing(&cluster).await, ("full".into(), 1_000.into()));
    let page = space.scan(Range::default()).next_page().await.unwrap().unwrap();
    assert_eq!(page.records.iter().map(|record| &record.key).collect::<Vec<_>>(), ["added", "expires"]);
    assert_eq!(space.put_next("jobs/", "v").await.unwrap().number, 2);
    assert_eq!(client.get("other").await.unwrap().unwrap().bytes, "new");
}

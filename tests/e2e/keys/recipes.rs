//! Locks and other recipes on real nodes: their guarantees while programs and tasks start, wait and are disconnected.

use crate::support::{ClusterExt, RunExt, ScratchDir, Shell, code_blocks, one_node, until};
use client::{Client, Code, Error};
use common::task::SpawnBoxed;
use service_recipes::{Barrier, Counter, Election, HolderInfo, Lock, Queue, RwLock, Semaphore};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tests::{Cluster, Shape, eventually, run};
use tokio::task::JoinSet;

const TTL: Duration = Duration::from_secs(2);

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start(Shape { groups: 2, ..Shape::default() }.with_fast_elections()).await;
    let client = cluster.client().await;
    (cluster, client)
}

/// Tracks the peak number of concurrent holders.
#[derive(Default)]
struct Room {
    inside: AtomicUsize,
    most: AtomicUsize,
}

impl Room {
    async fn visit(&self) {
        let inside = self.inside.fetch_add(1, Ordering::SeqCst) + 1;
        self.most.fetch_max(inside, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_millis(5)).await;
        self.inside.fetch_sub(1, Ordering::SeqCst);
    }

    fn most(&self) -> usize {
        self.most.load(Ordering::SeqCst)
    }
}

/// A lock has one holder at a time, with increasing fencing tokens; a semaphore respects its limit; a read-write lock has
/// one writer or several readers. Every waiter gets its turn.
#[tokio::test(flavor = "multi_thread")]
async fn holders_take_turns() {
    let (_cluster, client) = start().await;
    let (locked, places, written, shared) = <(Arc<Room>, Arc<Room>, Arc<Room>, Arc<Room>)>::default();
    let last = Arc::new(std::sync::Mutex::new(0));
    let mut tasks = JoinSet::new();
    for task in 0..6 {
        let (client, last) = (client.clone(), last.clone());
        let rooms = (locked.clone(), places.clone(), written.clone(), shared.clone());
        tasks.spawn_boxed(async move {
            let (locked, places, written, shared) = rooms;
            let (lock, semaphore) = (Lock::new(&client, "one"), Semaphore::new(&client, "three", 3));
            let rw_lock = RwLock::new(&client, "many");
            for round in 0..3 {
                let held = lock.acquire().await?;
                {
                    let mut last = last.lock().expect("no holder panics");
                    assert!(held.token() > *last, "{} after {last}", held.token());
                    *last = held.token();
                }
                locked.visit().await;
                held.release().await?;
                let held = semaphore.acquire().await?;
                places.visit().await;
                held.release().await?;
                if (task + round) % 3 == 0 {
                    let held = rw_lock.write().await?;
                    assert_eq!(shared.inside.load(Ordering::SeqCst), 0, "a writer is alone");
                    written.visit().await;
                    assert_eq!(shared.inside.load(Ordering::SeqCst), 0, "a writer is alone");
                    held.release().await?;
                } else {
                    let held = rw_lock.read().await?;
                    shared.visit().await;
                    held.release().await?;
                }
            }
            Ok::<(), Error>(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended.expect("no task panics").expect("the nodes answer");
    }
    assert_eq!((locked.most(), written.most()), (1, 1));
    assert!(places.most() <= 3, "{}", places.most());
}

/// A holder that disappears is succeeded when its lease expires, and its later writes that require the lease have no effect.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_holder_is_succeeded() {
    let (cluster, client) = start().await;
    let first = silent_leader(cluster.seeds()).await;
    assert_eq!(first.name, "first");
    let second = Election::new(&client, "lead", "second").campaign().await.expect("the nodes answer");
    assert!(second.token() > first.token);
    let write = client.transaction().while_alive(first.lease).put("k", "late").commit().await;
    assert!(matches!(write, Err(Error::Rejected { code: Code::LeaseEnded, .. })), "{write:?}");
}

/// Acquires leadership on a separate runtime, then drops the runtime with the tasks that renew it.
async fn silent_leader(seeds: Vec<String>) -> HolderInfo {
    let lead = async move {
        let client = Client::connect(seeds).await.expect("the nodes are ready");
        let election = Election::new(&client, "lead", "first").ttl(TTL);
        let held = election.campaign().await.expect("nobody leads");
        let leader = election.leader().await.expect("the nodes answer").expect("one leads");
        assert_eq!((leader.lease, leader.token), (held.lease(), held.token()));
        (held, leader)
    };
    let gone = common::task::spawn_blocking(|| {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let (held, leader) = runtime.block_on(lead);
        runtime.shutdown_background();
        drop(held);
        leader
    });
    gone.await.expect("the thread does not panic")
}

/// A holder whose key is deleted is notified, and its later writes have no effect.
#[tokio::test(flavor = "multi_thread")]
async fn a_holder_whose_key_is_deleted_is_fenced() {
    let (cluster, client) = start().await;
    let lock = Lock::new(&client, "job").ttl(TTL);
    let mut first = lock.acquire().await.expect("it is free");
    let write = || client.transaction().put("k", "v");
    let (key, expect) = first.guard();
    assert!(write().when(key, expect).while_alive(first.lease()).commit().await.expect("it holds").held);
    cluster.flotilla(0, "kv del locks/{job}/holder").await;
    let second = lock.acquire().await.expect("it is free again");
    let (key, expect) = first.guard();
    assert!(!write().when(key, expect).commit().await.expect("the nodes answer").held);
    first.lost().await;
    eventually("its lease has ended, too", async || write().while_alive(first.lease()).commit().await.err())
        .await;
    second.release().await.expect("the nodes answer");
}

/// A claimed item returns to the queue unless it is completed.
#[tokio::test(flavor = "multi_thread")]
async fn items_come_back_unless_they_are_done() {
    let (_cluster, client) = start().await;
    let queue = Queue::new(&client, "work").ttl(TTL);
    for item in ["a", "b"] {
        queue.push(item).await.expect("the nodes answer");
    }
    let take = async || queue.take().await.expect("the nodes answer");
    let (first, second) = (take().await, take().await);
    assert_eq!((&first.item[..], &second.item[..]), (&b"a"[..], &b"b"[..]));
    assert!(queue.try_take().await.expect("the nodes answer").is_none());
    second.done().await.expect("nobody else has it");
    drop(first);
    let again = take().await;
    assert_eq!(again.item, b"a");
    assert_eq!(queue.try_pop().await.expect("the nodes answer"), None, "somebody works on it");
    again.done().await.expect("nobody else has it");
    assert!(queue.try_take().await.expect("the nodes answer").is_none());
}

/// Each addition counts once, items are dequeued once and in order, and no task passes a barrier before all have arrived.
#[tokio::test(flavor = "multi_thread")]
async fn counters_queues_and_barriers_work_concurrently() {
    const WORKERS: u64 = 4;
    const ITEMS: u64 = 6;
    let (_cluster, client) = start().await;
    let come = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..WORKERS {
        let (client, come) = (client.clone(), come.clone());
        tasks.spawn_boxed(async move {
            come.fetch_add(1, Ordering::SeqCst);
            Barrier::new(&client, "start", WORKERS as usize).wait().await?;
            assert_eq!(come.load(Ordering::SeqCst), WORKERS as usize);
            let (counter, queue) = (Counter::new(&client, "sum"), Queue::new(&client, "work"));
            for item in 0..ITEMS {
                counter.add(2).await?;
                queue.push(item.to_string()).await?;
            }
            Ok::<(), Error>(())
        });
    }
    let queue = Queue::new(&client, "work");
    let mut seen = vec![0; ITEMS as usize];
    for _ in 0..WORKERS * ITEMS {
        let item = queue.pop().await.expect("the nodes answer");
        let item: usize = String::from_utf8(item).expect("digits").parse().expect("a number");
        assert!(item == 0 || seen[item - 1] > seen[item], "{item} comes after those of its worker before it");
        seen[item] += 1;
    }
    while let Some(ended) = tasks.join_next().await {
        ended.expect("no task panics").expect("the nodes answer");
    }
    assert_eq!(queue.try_pop().await.expect("the nodes answer"), None);
    assert_eq!(Counter::new(&client, "sum").get().await.expect("a number"), (2 * WORKERS * ITEMS) as i64);
}

/// `flotilla lock` runs a program exclusively, passes it the lock's details, and exits as the program does.
#[tokio::test(flavor = "multi_thread")]
async fn programs_run_under_a_lock() {
    let (cluster, client) = start().await;
    let nodes = cluster.seeds().join(",");
    let lock = async |more: &[&str]| run([&["lock", "job", "--nodes", &nodes], more].concat()).await;
    let output = lock(&["--", "sh", "-c", "echo $FLOTILLA_FENCING_TOKEN $FLOTILLA_LEASE; exit 7"]).await;
    assert_eq!(output.code(), Some(7));
    let numbers = output.text();
    assert_eq!(
        numbers.split_whitespace().filter(|number| number.parse::<u64>().is_ok()).count(),
        2,
        "{numbers}"
    );
    let held = Lock::new(&client, "job").acquire().await.expect("it is free");
    let refused = lock(&["--now", "--", "echo", "no"]).await;
    assert_eq!((refused.code(), refused.stdout.len()), (Some(75), 0));
    held.release().await.expect("the nodes answer");
    assert_eq!(lock(&["--", "true"]).await.code(), Some(0));
    assert_eq!(lock(&["--", "/no/such/program"]).await.code(), Some(127));
    // What a program leaves behind, deaf to SIGTERM, is gone before others have the lock.
    let script = "(trap '' TERM; exec sleep 62.5) & exit 3";
    assert_eq!(lock(&["--", "sh", "-c", script]).await.code(), Some(3));
    assert!(!has_process("sleep 62.5"));
    // The lock is revoked: the program gets SIGTERM and exits in its own time, and so do its children.
    let script = "trap 'sleep 0.2; echo told; exit 3' TERM; sleep 61.5 & wait";
    let arguments = ["--ttl", "4s", "--", "sh", "-c", script];
    let (ended, ()) = tokio::join!(lock(&arguments), async {
        // If the lock were revoked before its holder learned of the grant, the holder would acquire it again.
        until("the program runs", async || has_process("sleep 61.5")).await;
        client.delete("locks/{job}/holder").await.expect("somebody holds it");
    });
    assert_eq!((ended.code(), &ended.stdout[..]), (Some(124), &b"told\n"[..]));
    assert!(ended.stderr.contains("was lost"), "{ended:?}");
    assert!(!has_process("sleep 61.5"));
}

/// Whether there is a process of exactly this command line.
fn has_process(command: &str) -> bool {
    let found = std::process::Command::new("pgrep").args(["-f", "-x", command]).output().expect("pgrep runs");
    !found.stdout.is_empty()
}

/// Runs the two requests of the manual that take the lock `backup`. Returns the lease and the fencing token.
async fn lock_by_curl(node: &str) -> Option<(u64, u64)> {
    let blocks = code_blocks("../docs/use/keys/locks.md", &["sh"]);
    let block = blocks.iter().find(|block| block.contains("If-None-Match")).expect("the example");
    let commands = block.replace("127.0.0.1:7101", node);
    let folder = ScratchDir::new();
    let shell = Shell::new(folder.root(), node).with_variable("no_proxy", "*");
    let output = shell.run(&format!("{commands}echo \"$lease $token\"")).await;
    if !output.status.success() {
        assert!(output.stderr.contains("412"), "{output:?}");
        return None;
    }
    let printed = output.text();
    let (lease, token) = printed.trim().split_once(' ').expect("two numbers");
    Some((lease.parse().expect("a lease"), token.parse().expect("a fencing token")))
}

/// The lock that the page takes with curl is the lock of the command line and of Rust: they exclude each other, and share one
/// series of fencing tokens.
#[tokio::test(flavor = "multi_thread")]
async fn two_http_requests_take_the_same_lock() {
    let cluster = Cluster::start(one_node()).await;
    let client = cluster.client().await;
    let (node, lock) =
        (cluster.seeds().remove(0), Lock::new(&client, "backup").ttl(Duration::from_secs(600)));
    let before = lock.acquire().await.unwrap();
    assert_eq!(lock_by_curl(&node).await, None);
    let token_before = before.token();
    before.release().await.unwrap();

    let (lease, token) = eventually("curl takes the free lock", || lock_by_curl(&node)).await;
    let holder = lock.holder().await.unwrap().expect("the holder's value is understood");
    assert_eq!((holder.lease.0, holder.token), (lease, token));
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert_eq!(run(["lock", "backup", "--now", "--nodes", &node, "--", "true"]).await.code(), Some(75));

    let (api, line) = (cluster.api(1), format!("POST /v1/leases/{lease}/revoke"));
    let (_, after) = tokio::join!(api.call(&line, ""), lock.acquire());
    assert!(token_before < token && token < after.unwrap().token());
}

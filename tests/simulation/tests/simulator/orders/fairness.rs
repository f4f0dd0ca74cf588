//! What transactions rely on all the time can still be written, and still ends.

use super::cluster::{Cluster, ClusterShape};
use client::{Code, Error, Transaction, WritePrecondition};
use common::task::SpawnBoxed;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The longest that a writer waits behind transactions.
const WRITE_TIME_MAX: Duration = Duration::from_secs(1);

/// Two groups on disks that take 2 ms for a sync.
async fn cluster() -> Cluster {
    let delays = (Duration::from_micros(200), Duration::from_millis(1));
    Cluster::start(ClusterShape {
        groups: 2,
        delays,
        sync_delay: Duration::from_millis(2),
        ..ClusterShape::default()
    })
    .await
}

/// Clients that write keys of their own in the last group, one transaction after the other, each of which rests on what `relying`
/// says; until one of them is refused.
async fn depend(
    cluster: &Cluster,
    clients: u64,
    relying: impl Fn(Transaction) -> Transaction + Clone + Send + 'static,
) -> JoinSet<Error> {
    let mut working = JoinSet::new();
    for number in 1..=clients {
        let (client, relying) = (cluster.connect(number).await, relying.clone());
        let own = format!("{}{number}", cluster.name_in(true));
        working.spawn_boxed(async move {
            loop {
                let transaction = relying(client.transaction()).put(&own, "done");
                if let Err(error @ Error::Rejected { .. }) = transaction.commit().await {
                    return error;
                }
            }
        });
    }
    working
}

/// A writer of a key gets its turn within a second, though 64 clients lock the key with one transaction after the other: as one that
/// they rely on, or as one that they change.
#[tokio::test(start_paused = true)]
async fn writers_get_their_turn() {
    let cluster = cluster().await;
    let operator = cluster.connect(100).await;
    for (changes, clients) in [(false, 64), (true, 8)] {
        let key = format!("{}may-work-{changes}", cluster.name_in(false));
        operator.put(&key, "yes").await.unwrap();
        let locked = key.clone();
        let working = depend(&cluster, clients, move |transaction| match changes {
            false => transaction.when(&locked, WritePrecondition::Present),
            true => transaction.put(&locked, "changed"),
        });
        let mut working = working.await;
        sleep(Duration::from_millis(200)).await;
        for round in 0..3 {
            let began = Instant::now();
            operator.put(&key, "no").await.unwrap();
            let took = began.elapsed();
            assert!(
                took <= WRITE_TIME_MAX,
                "write {round} took {took:?}, transactions change the key: {changes}"
            );
        }
        working.shutdown().await;
    }
}

/// A transaction that changes a key gets its turn among those that rely on it.
#[tokio::test(start_paused = true)]
async fn transactions_that_change_a_key_get_their_turn() {
    let cluster = cluster().await;
    let (key, other) =
        (format!("{}may-work", cluster.name_in(false)), format!("{}other", cluster.name_in(true)));
    let operator = cluster.connect(100).await;
    operator.put(&key, "yes").await.unwrap();
    let relied = key.clone();
    let _working =
        depend(&cluster, 8, move |transaction| transaction.when(&relied, WritePrecondition::Present)).await;
    sleep(Duration::from_millis(200)).await;
    let began = Instant::now();
    operator.transaction().put(&key, "no").put(&other, "no").commit().await.unwrap();
    assert!(began.elapsed() <= 2 * WRITE_TIME_MAX, "{:?}", began.elapsed());
}

/// A lease that its holder does not keep alive ends in time, though there is always a transaction that rests on it.
#[tokio::test(start_paused = true)]
async fn a_lease_that_is_relied_on_ends() {
    const TTL: Duration = Duration::from_secs(2);
    let cluster = cluster().await;
    let lease = cluster.connect(100).await.lease_near(cluster.name_in(false), TTL).await.unwrap();
    let id = lease.id();
    let mut working = depend(&cluster, 4, move |transaction| transaction.while_alive(id)).await;
    let refused =
        timeout(2 * TTL, working.join_next()).await.expect("the lease is alive after twice its time");
    let refused = refused.unwrap().unwrap();
    assert!(matches!(refused, Error::Rejected { code: Code::LeaseEnded, .. }), "{refused:?}");
}

/// A key with a time to live goes in time, though there is always a transaction that relies on it.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_relied_on_expires() {
    const TTL: Duration = Duration::from_secs(2);
    let cluster = cluster().await;
    let (key, operator) = (format!("{}hint", cluster.name_in(false)), cluster.connect(100).await);
    operator.transaction().put_for(&key, "for a while", TTL).commit().await.unwrap();
    let (written, relied) = (Instant::now(), key.clone());
    let _working =
        depend(&cluster, 4, move |transaction| transaction.when(&relied, WritePrecondition::Present)).await;
    while operator.get(&key).await.unwrap().is_some() {
        assert!(written.elapsed() < 2 * TTL, "the key is there after twice its time");
        sleep(Duration::from_millis(50)).await;
    }
}

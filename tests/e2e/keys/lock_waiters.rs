//! Waiters of a lock over a real node: what each costs, and what cannot block them. The tests count requests, not time.

use crate::support::one_node;
use client::{Client, Config, Http, Range, Request, Response, Transport, TransportError};
use futures_util::future::{BoxFuture, join_all};
use service_recipes::{Lock, Semaphore, claims};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tests::{Cluster, TEST_TIMEOUT, eventually};
use tokio::time::timeout;

/// No lease needs a renewal during a test.
const TTL: Duration = Duration::from_secs(600);

/// Counts watch requests, and optionally rejects them.
#[derive(Debug)]
struct WatchCounter {
    http: Http,
    watches: AtomicUsize,
    refuses_watches: bool,
}

impl Transport for WatchCounter {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        if request.path.contains("/watch?") {
            self.watches.fetch_add(1, Ordering::Relaxed);
            if self.refuses_watches {
                return Box::pin(async { Ok(Response { status: 429, ..Response::default() }) });
            }
        }
        self.http.send(request)
    }
}

async fn connect(cluster: &Cluster, refuses_watches: bool) -> (Client, Arc<WatchCounter>) {
    let http = Http::new(&Config::default()).expect("the defaults are valid");
    let counter = Arc::new(WatchCounter { http, watches: AtomicUsize::new(0), refuses_watches });
    let client = Client::builder().seeds(cluster.seeds()).transport(counter.clone()).connect().await;
    (client.expect("the node is ready"), counter)
}

async fn await_waiters(client: &Client, prefix: &str, count: usize) {
    eventually("all waiters are queued", || async {
        let waiters = client.scan(Range::prefix(format!("{prefix}waiters/"))).collect(usize::MAX).await;
        (waiters.ok()?.len() == count).then_some(())
    })
    .await;
}

/// A waiter of a lock or a semaphore is woken a few times, whether 5 or 50 wait; waiters are not listed as holders.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_costs_the_same_with_ten_times_as_many() {
    const WATCH_REQUESTS_PER_WAITER_MAX: usize = 8;
    let cluster = Cluster::start(one_node()).await;
    let (client, counter) = connect(&cluster, false).await;
    let (lock, semaphore) = (Lock::new(&client, "a").ttl(TTL), Semaphore::new(&client, "a", 1).ttl(TTL));
    for (prefix, count) in [("locks/{a}/", 5), ("locks/{a}/", 50), ("semaphores/{a}/", 50)] {
        let acquire = async || {
            let held =
                if prefix.starts_with("locks") { lock.acquire().await } else { semaphore.acquire().await };
            held.expect("the node answers")
        };
        let first = acquire().await;
        let waiters = (0..count).map(async |_| acquire().await.release().await.expect("the node answers"));
        tokio::join!(join_all(waiters), async {
            await_waiters(&client, prefix, count).await;
            assert_eq!(claims(&client, 100).await.expect("the node answers").len(), 1);
            first.release().await.expect("the node answers");
        });
        let watches = counter.watches.swap(0, Ordering::Relaxed);
        assert!(
            watches <= WATCH_REQUESTS_PER_WAITER_MAX * count,
            "{watches} for {count} waiters at {prefix}"
        );
    }
}

/// A waiter gets a free lock although its predecessors are dead or its watches are refused. Far back in the queue it holds no
/// watch.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_depends_on_neither_predecessors_nor_watches() {
    let cluster = Cluster::start(one_node()).await;
    let watch_requests = async |name: &str, dead: usize, refuses_watches: bool| {
        let (client, counter) = connect(&cluster, refuses_watches).await;
        let (lock, prefix) = (Lock::new(&client, name).ttl(TTL), format!("locks/{{{name}}}/"));
        let first = lock.acquire().await.expect("it is free");
        for number in 0..dead {
            client.put(format!("{prefix}waiters/{number:020}"), "").await.expect("the node answers");
        }
        let (second, ()) = tokio::join!(timeout(TEST_TIMEOUT, lock.acquire()), async {
            await_waiters(&client, &prefix, dead + 1).await;
            first.release().await.expect("the node answers");
        });
        second.expect("the waiter is not blocked").expect("the node answers");
        counter.watches.load(Ordering::Relaxed)
    };
    let (behind_one, behind_many, _, _) = tokio::join!(
        watch_requests("one", 1, false),
        watch_requests("many", 130, false),
        watch_requests("refused", 0, true),
        watch_requests("", 0, false),
    );
    assert_eq!((behind_one > 0, behind_many), (true, 0));
}

//! `try_transact` on a cluster of two groups: own errors, scans, sequences, appends, leases and fences.

use crate::support::{ClusterExt, until};
use client::{Client, Code, Draft, Error, Range, Version, WritePrecondition};
use common::task::SpawnBoxed;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tests::{Cluster, Shape, TEST_TIMEOUT};
use tokio::task::JoinSet;

#[derive(Debug, PartialEq)]
enum ShopError {
    SoldOut,
    Store(Error),
}

impl From<Error> for ShopError {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

async fn stored(client: &Client, key: &str) -> Option<String> {
    client.get(key).await.expect("a read").map(|value| text(&value.bytes))
}

async fn stored_keys(client: &Client, prefix: &str) -> Vec<String> {
    let records = client.scan(Range::prefix(prefix)).collect(usize::MAX).await.expect("a scan");
    records.iter().map(|record| text(&record.key)).collect()
}

fn is_lease_ended(result: &Result<(), Error>) -> bool {
    matches!(result, Err(Error::Rejected { code: Code::LeaseEnded, .. }))
}

/// Inside a transaction, errors, scans, sequences, appends, leases and fences keep the guarantees of the manual.
#[tokio::test(flavor = "multi_thread")]
async fn everything_works_inside_a_transaction() {
    let cluster = Cluster::start(Shape { groups: 2, ..Shape::default() }).await;
    let client = cluster.patient_client().await;
    concurrent_orders_leave_no_gap(&client).await;
    an_error_rests_on_consistent_reads(&client).await;
    numbers_skip_existing_keys(&client).await;
    concurrent_scans_allow_no_write_skew(&client, "seats/").await;
    concurrent_scans_allow_no_write_skew(&client, "{seats}/").await;
    scans_conflict_within_their_bounds(&client).await;
    scans_see_own_writes(&client).await;
    keys_end_with_their_lease_or_ttl(&client).await;
    a_false_condition_ends_the_transaction(&client).await;
}

/// Twelve orders for eight items, beside plain writes to the same sequence: the four that fail write nothing and take no number.
async fn concurrent_orders_leave_no_gap(client: &Client) {
    client.put("stock", "8").await.expect("a write");
    let mut orders = JoinSet::new();
    for _ in 0..12 {
        let client = client.clone();
        orders.spawn_boxed(async move {
            let order = client.try_transact(async |t| {
                let number = t.put_next("orders/", "order").await?.number;
                t.append("journal", format!("{number} "));
                let stock: u64 =
                    text(&t.get("stock").await?.expect("it was written")).parse().expect("a number");
                t.put("stock", stock.checked_sub(1).ok_or(ShopError::SoldOut)?.to_string());
                Ok(number)
            });
            order.await
        });
    }
    for _ in 0..3 {
        client.put_next("orders/", "plain").await.expect("a write");
    }
    let (sold, refused): (Vec<Result<u64, ShopError>>, Vec<_>) =
        orders.join_all().await.into_iter().partition(Result::is_ok);
    assert_eq!(refused, [const { Err(ShopError::SoldOut) }; 4]);
    let mut numbers: Vec<u64> = sold.into_iter().flatten().collect();
    numbers.sort_unstable();
    let journal: String = numbers.iter().map(|number| format!("{number} ")).collect();
    assert_eq!(stored(client, "journal").await, Some(journal), "numbers follow the commit order");
    let all: Vec<_> = (1..=11).map(|number| format!("orders/{number:010}")).collect();
    assert_eq!(stored_keys(client, "orders/").await, all);
    assert_eq!(client.put_next("orders/", "plain").await.expect("a write").number, 12);
}

/// A closure that sees an item in neither place, because it moved between two reads, runs again instead of failing.
async fn an_error_rests_on_consistent_reads(client: &Client) {
    client.put("shelf", "item").await.expect("a write");
    let found = client.try_transact(async |t| {
        let in_cart = t.get("cart").await?;
        client
            .transaction()
            .when("shelf", WritePrecondition::Present)
            .delete("shelf")
            .put("cart", "item")
            .commit()
            .await?;
        in_cart.or(t.get("shelf").await?).ok_or(ShopError::SoldOut)
    });
    assert_eq!(found.await, Ok("item".into()));
}

/// One transaction takes several numbers of several sequences and skips keys that exist; a deleted key's number is not reused.
async fn numbers_skip_existing_keys(client: &Client) {
    client.put_next("{n}/a/", "").await.expect("a write");
    client.put("{n}/a/0000000003", "by name").await.expect("a write");
    client.put("{n}/b/0000000041", "imported").await.expect("a write");
    let numbers = client.try_transact(async |t| {
        let (a, b, c) =
            tokio::try_join!(t.put_next("{n}/a/", ""), t.put_next("{n}/a/", ""), t.put_next("{n}/b/", ""))?;
        t.delete(&c.key);
        Ok::<_, Error>([a.number.min(b.number), a.number.max(b.number), c.number])
    });
    assert_eq!(numbers.await, Ok([2, 4, 42]));
    assert_eq!(stored(client, "{n}/a/0000000003").await.as_deref(), Some("by name"));
    assert_eq!(client.put_next("{n}/b/", "").await.expect("a write").number, 43);
}

/// Six transactions see an empty prefix at the same time, and each adds its own key if there are fewer than two: two succeed.
async fn concurrent_scans_allow_no_write_skew(client: &Client, prefix: &str) {
    const GUESTS: usize = 6;
    let (all_scanned, scans) = (tokio::sync::Barrier::new(GUESTS), AtomicUsize::new(0));
    let book = async |t: Draft, guest: usize| {
        let taken = t.scan(Range::prefix(prefix)).collect(usize::MAX).await?.len();
        if scans.fetch_add(1, Ordering::SeqCst) < GUESTS {
            all_scanned.wait().await;
        }
        t.put(format!("{prefix}{guest}"), "");
        if taken < 2 { Ok(()) } else { Err(ShopError::SoldOut) }
    };
    let book = &book;
    let bookings = (0..GUESTS).map(|guest| client.try_transact(move |t| book(t, guest)));
    let refused: Vec<_> =
        futures_util::future::join_all(bookings).await.into_iter().filter_map(Result::err).collect();
    assert_eq!(refused, [const { ShopError::SoldOut }; GUESTS - 2], "{prefix}");
    assert_eq!(stored_keys(client, prefix).await.len(), 2, "{prefix}");
}

/// A scan of `b` and `d` out of `b`, `d`, `f`, in pages of one, runs again after a write up to `d`, and not after one beyond.
async fn scans_conflict_within_their_bounds(client: &Client) {
    let cases = [
        ("a", Some("new"), 2),
        ("c", Some("new"), 2),
        ("d", Some("new"), 2),
        ("b", None, 2),
        ("e", Some("new"), 1),
        ("f", None, 1),
    ];
    for (name, value, runs_expected) in cases {
        let prefix = format!("bounds-{name}/");
        let keys = ["b", "d", "f"].iter();
        keys.fold(client.transaction(), |all, key| all.put(format!("{prefix}{key}"), ""))
            .commit()
            .await
            .expect("a write");
        let runs = AtomicUsize::new(0);
        let scan = client.try_transact(async |t| {
            t.scan(Range { page_records: 1, ..Range::prefix(&prefix) }).collect(2).await?;
            let (key, other) = (format!("{prefix}{name}"), client.transaction());
            match (runs.fetch_add(1, Ordering::SeqCst), value) {
                (0, Some(value)) => other.put(key, value).commit().await.map(drop),
                (0, None) => other.delete(key).commit().await.map(drop),
                _ => Ok(()),
            }
        });
        assert_eq!((scan.await, runs.load(Ordering::SeqCst)), (Ok(()), runs_expected), "{name}");
    }
}

/// A scan shows the transaction's own puts, appends and deletes, and may cover more keys than a transaction has conditions.
async fn scans_see_own_writes(client: &Client) {
    for half in [0..600, 600..1_200] {
        let puts = half.fold(client.transaction(), |all, number| all.put(format!("own/{number:04}"), "v"));
        puts.commit().await.expect("a write");
    }
    let seen = client.try_transact(async |t| {
        t.delete("own/0001");
        t.append("own/0002", "+");
        t.put("own/0002a", "new");
        t.put("own/0000", "before the range");
        let range = Range { after: Some("own/0000".into()), ..Range::prefix("own/") };
        let first = t.scan(range).collect(3).await?;
        let first: Vec<_> =
            first.iter().map(|found| format!("{}={}", text(&found.key), text(&found.value))).collect();
        Ok::<_, Error>((first.join(" "), t.scan(Range::prefix("own/")).collect(usize::MAX).await?.len()))
    });
    assert_eq!(seen.await, Ok(("own/0002=v+ own/0002a=new own/0003=v".to_owned(), 1_200)));
    assert_eq!(stored(client, "own/0002").await.as_deref(), Some("v+"));
}

/// Keys written with a lease or a TTL end with it, also after an append, and an ended lease fails the transaction.
async fn keys_end_with_their_lease_or_ttl(client: &Client) {
    let lease = client.lease(TEST_TIMEOUT).await.expect("a lease");
    let id = lease.id();
    let write = client.try_transact(async |t| {
        t.put_leased("ending/leased", "a", id);
        t.put_for("ending/timed", "a", Duration::from_millis(100));
        t.append("ending/timed", "b");
        Ok::<_, Error>(())
    });
    write.await.expect("a commit");
    let append = async |t: Draft| {
        t.while_alive(id);
        t.append("ending/leased", "b");
        Ok(())
    };
    assert_eq!(client.try_transact(append).await, Ok(()));
    assert_eq!(stored(client, "ending/leased").await.as_deref(), Some("ab"));
    lease.revoke().await.expect("the lease ends");
    until("both keys end", async || stored_keys(client, "ending/").await.is_empty()).await;
    assert!(is_lease_ended(&client.try_transact(append).await));
}

/// A former holder's fence, or a false `when`, ends the transaction at once and writes nothing.
async fn a_false_condition_ends_the_transaction(client: &Client) {
    let write = async |fence, value: &str| {
        let fenced = client.try_transact(async |t| {
            t.when_held(&fence);
            t.put("fenced", value);
            Ok(())
        });
        fenced.await
    };
    let lock = client.lock("fenced");
    let first = lock.acquire().await.expect("a free lock");
    let former = first.fence();
    assert_eq!(write(first.fence(), "first").await, Ok(()));
    first.release().await.expect("a release");
    let second = lock.acquire().await.expect("a free lock");
    assert_eq!(write(lock.fence_for_token(second.token()), "second").await, Ok(()));
    assert!(
        !client
            .transaction()
            .when_held(&former)
            .put("fenced", "late")
            .commit()
            .await
            .expect("an answer")
            .held
    );
    assert!(is_lease_ended(&write(former, "late").await));
    let create = client.try_transact(async |t| {
        t.when("fenced", WritePrecondition::Absent);
        t.put("fenced", "created");
        Ok(())
    });
    assert_eq!(create.await, Err(Error::VersionMismatch { current: Version(2) }));
    assert_eq!(stored(client, "fenced").await.as_deref(), Some("second"));
}

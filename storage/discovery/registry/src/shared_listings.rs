//! Lets clients that ask the same question at once share one read and one encoded response.
//!
//! A caller only gets the result of a read that began after its call, so a linearizable read stays linearizable. Nothing is cached.

use bytes::Bytes;
use client::{Error, meter_kept_bytes};
use service_host::{MemoryAccount, Reservation, client_rejection, count_scans_times};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use tokio::sync::{Mutex, OwnedMutexGuard};

/// A record exists as stored, as decoded, and in a response that escapes it.
const COPIES: usize = 4;

/// A body of up to this size belongs to its connection, and reserves nothing.
const UNCOUNTED_BYTES_MAX: usize = 16 << 10;

/// A read, which returns a [`SharedResponse`]'s summary and body.
pub type ListingRead<'a, T, E> = Pin<Box<dyn Future<Output = Result<(T, Vec<u8>), E>> + Send + 'a>>;

/// The queries in progress, by a key that contains all that their responses depend on.
#[derive(Debug)]
pub struct SharedListings<T, E> {
    queries: parking_lot::Mutex<BTreeMap<String, Arc<SharedQuery<T, E>>>>,
}

/// An encoded response. Clones share its bytes and their reservation.
#[derive(Clone, Debug)]
pub struct SharedResponse<T> {
    /// What callers need to know of the body, such as its hash.
    pub summary: T,
    body: Bytes,
    memory: Arc<Mutex<Reservation>>,
}

#[derive(Debug)]
struct SharedQuery<T, E> {
    /// Changes only under the lock of all queries.
    callers: AtomicU64,
    reads_begun: AtomicU64,
    /// The result of the read that began last. Locked while that runs.
    result: Mutex<Option<Result<SharedResponse<T>, E>>>,
}

/// One caller's part in a shared query. The last one to be dropped removes the query.
struct SharedQueryCallerGuard<'a, T, E> {
    listings: &'a SharedListings<T, E>,
    key: &'a str,
    query: Arc<SharedQuery<T, E>>,
}

/// A body that is sent under its listing's own reservation.
struct BorrowingBody {
    body: Bytes,
    _memory: OwnedMutexGuard<Reservation>,
}

impl<T, E> Default for SharedListings<T, E> {
    fn default() -> Self {
        Self { queries: parking_lot::Mutex::default() }
    }
}

impl<T: Clone, E: Clone + From<Error>> SharedListings<T, E> {
    /// The result of `read`, whose scans wait for `account`, or that of another caller with the same `key`. Others may depend on
    /// the future, so the caller must keep polling it or drop it.
    ///
    /// # Errors
    /// That of the read, for all who shared it.
    pub async fn get<'a>(
        &self,
        key: &str,
        account: &MemoryAccount,
        read: &(dyn Fn() -> ListingRead<'a, T, E> + Sync),
    ) -> Result<SharedResponse<T>, E> {
        let caller = self.join(key);
        let SharedQuery { reads_begun, result, .. } = &*caller.query;
        let earlier_reads = reads_begun.load(SeqCst);
        let mut result = result.lock().await;
        if let Some(shared) = result.as_ref().filter(|_| reads_begun.load(SeqCst) > earlier_reads) {
            return shared.clone();
        }
        *result = None;
        // Lets the watchers join that the same change has woken.
        tokio::task::yield_now().await;
        reads_begun.fetch_add(1, SeqCst);
        result.insert(read_within_memory(account, read).await).clone()
    }

    fn join<'a>(&'a self, key: &'a str) -> SharedQueryCallerGuard<'a, T, E> {
        let new_query =
            || Arc::new(SharedQuery { callers: 0.into(), reads_begun: 0.into(), result: Mutex::new(None) });
        let mut queries = self.queries.lock();
        let query = queries.entry(key.to_owned()).or_insert_with(new_query).clone();
        query.callers.fetch_add(1, SeqCst);
        SharedQueryCallerGuard { listings: self, key, query }
    }
}

impl<T> SharedResponse<T> {
    /// The body for the connection of `account`, which counts all of it: any client that stalls keeps it alive, and must be
    /// evictable. One at a time borrows the listing's reservation for that, so all are served even if no second one fits.
    pub async fn into_body(self, account: &MemoryAccount) -> Bytes {
        let Self { body, memory, .. } = self;
        if body.len() <= UNCOUNTED_BYTES_MAX {
            return body;
        }
        tokio::select! {
            biased;
            mut borrowed = memory.lock_owned() => {
                let previous = std::mem::replace(&mut *borrowed, account.empty());
                borrowed.merge(previous);
                Bytes::from_owner(BorrowingBody { body, _memory: borrowed })
            }
            own = account.reserve_without_deadline(body.len()..=body.len()) => Bytes::from_owner(own.attach_to(body)),
        }
    }
}

/// A body that finds no room is dropped, and read again once there is.
async fn read_within_memory<'a, T, E: From<Error>>(
    account: &MemoryAccount,
    read: &(dyn Fn() -> ListingRead<'a, T, E> + Sync),
) -> Result<SharedResponse<T>, E> {
    let mut expected_bytes = 0_usize;
    loop {
        let reading = async {
            meter_kept_bytes(expected_bytes.div_ceil(COPIES)).await?;
            read().await
        };
        let (result, mut memory) = count_scans_times(COPIES, account, reading).await;
        let (summary, body) = result?;
        let bytes = if body.len() > UNCOUNTED_BYTES_MAX { body.len() } else { 0 };
        memory.shrink_to(bytes);
        if expected_bytes > 0 || memory.grow_if_free(bytes - memory.units()) {
            memory.grow(bytes - memory.units()).await.map_err(client_rejection)?;
            return Ok(SharedResponse {
                summary,
                body: body.into_boxed_slice().into(),
                memory: Arc::new(Mutex::new(memory)),
            });
        }
        expected_bytes = bytes;
    }
}

impl<T, E> Drop for SharedQueryCallerGuard<'_, T, E> {
    fn drop(&mut self) {
        let mut queries = self.listings.queries.lock();
        if self.query.callers.fetch_sub(1, SeqCst) == 1 {
            queries.remove(self.key);
        }
    }
}

impl AsRef<[u8]> for BorrowingBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use service_host::{BudgetHolder, MemoryClass, RequestMemory};
    use std::time::Duration;
    use tokio::time::{sleep, timeout};

    const SECOND: Duration = Duration::from_secs(1);

    /// A node with room for one body. A read takes a second, as does sending its result.
    struct Fixture {
        listings: SharedListings<u64, Error>,
        memory: RequestMemory,
        reads: AtomicU64,
    }

    impl Fixture {
        fn new() -> Self {
            Self {
                listings: SharedListings::default(),
                memory: RequestMemory::with_capacity(200_000),
                reads: 0.into(),
            }
        }

        async fn read(&self) -> Result<(u64, Vec<u8>), Error> {
            let number = self.reads.fetch_add(1, SeqCst);
            sleep(SECOND).await;
            Ok((number, vec![0; 100_000]))
        }

        /// Returns the number of the read that the client got.
        async fn serve(&self, key: usize, arrival: Duration) -> u64 {
            sleep(arrival).await;
            let account =
                self.memory.account("test", MemoryClass::Read).with_holder(&BudgetHolder::default());
            let listing =
                self.listings.get(&key.to_string(), &account, &|| Box::pin(self.read())).await.unwrap();
            let (number, body) = (listing.summary, listing.into_body(&account).await);
            sleep(SECOND).await;
            assert_eq!(self.memory.held_bytes(), body.len());
            number
        }

        fn assert_idle(&self) {
            assert!(self.listings.queries.lock().is_empty() && self.memory.refusals().summaries().is_empty());
            assert_eq!(self.memory.held_bytes(), 0);
        }
    }

    /// A thousand clients share one read, but not the one that began before they came.
    #[tokio::test(start_paused = true)]
    async fn a_crowd_shares_a_later_read() {
        let fixture = Fixture::new();
        let crowd = join_all((0..1_000).map(|_| fixture.serve(0, SECOND / 2)));
        let (first, crowd) = tokio::join!(fixture.serve(0, Duration::ZERO), crowd);
        assert!(crowd.iter().all(|number| *number > first && *number == crowd[0]));
        fixture.assert_idle();
    }

    /// Different queries wait for each other's memory, and a client that leaves blocks nobody.
    #[tokio::test(start_paused = true)]
    async fn different_queries_take_turns() {
        let fixture = Fixture::new();
        let others = join_all((0..50).map(|key| fixture.serve(key, SECOND / 4)));
        let (left, _) =
            tokio::join!(async { timeout(SECOND / 2, fixture.serve(0, Duration::ZERO)).await }, others);
        assert!(left.is_err());
        fixture.assert_idle();
    }
}

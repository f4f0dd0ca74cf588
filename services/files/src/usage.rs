//! Counts the files and bytes of buckets for the console.
//!
//! No total is stored, because every write would have to update it in another shard. Each view of the page instead continues the
//! counts of its buckets for a bounded time, so a large bucket shows a lower bound until its first count ends.

use crate::wire::BucketInfo;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use service_host::Failure;
use service_objects::{Error, ListRequest, Objects};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A view starts no listing after this time.
const COUNTING_TIME: Duration = Duration::from_millis(120);
const LISTINGS_IN_FLIGHT_MAX: usize = 4;
const BUCKETS_MAX: usize = 4_096;

/// A view abandons its listings after this time. The pages that it has counted stay counted.
const COUNTING_TIMEOUT: Duration = Duration::from_secs(3);

/// A bucket is counted again after this long for each of its files, which bounds the load of an open page.
const PAUSE_MS_PER_FILE: u64 = 2;

/// A number of files and their total size.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub files: u64,
    pub bytes: u64,
}

/// What a node knows of one bucket's size.
#[derive(Clone, Debug, Default)]
pub(crate) struct BucketUsageScan {
    /// The last complete count, and when it began.
    pub complete: Option<(Usage, Instant)>,
    /// The running count, up to the key `after`.
    pub partial: Usage,
    after: String,
    began: Option<Instant>,
    /// When to continue. The bucket that has waited longest goes first.
    due: Option<Instant>,
}

/// A node's counts, by each bucket's name and creation time.
#[derive(Default)]
pub(crate) struct UsageCache(Mutex<HashMap<(String, u64), BucketUsageScan>>);

impl Usage {
    pub(crate) fn add_file(&mut self, size: u64) {
        self.files += 1;
        self.bytes += size;
    }
}

impl UsageCache {
    pub(crate) fn get(&self, bucket: &BucketInfo) -> BucketUsageScan {
        self.0.lock().get(&(bucket.name.clone(), bucket.created_ms)).cloned().unwrap_or_default()
    }

    /// Continues the counts that are due. Concurrent calls may repeat work, but each stores a consistent count.
    pub(crate) async fn advance(
        &self,
        objects: &Objects,
        mut buckets: Vec<&BucketInfo>,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + COUNTING_TIME;
        buckets.sort_by_cached_key(|bucket| self.get(bucket).due);
        let counts =
            Vec::from_iter(buckets.into_iter().map(|bucket| self.advance_bucket(objects, bucket, deadline)));
        run_counts(counts).await
    }

    async fn advance_bucket(
        &self,
        objects: &Objects,
        bucket: &BucketInfo,
        deadline: Instant,
    ) -> Result<(), Error> {
        let mut count = self.get(bucket);
        let mut has_more = count.due <= Some(Instant::now());
        while has_more && Instant::now() < deadline {
            let request = ListRequest { after: &count.after, ..ListRequest::default() };
            let page = objects.list(&bucket.name, &request).await?;
            has_more = page.next.is_some();
            count.add_page(page.entries.iter().map(|file| file.info.size), page.next, Instant::now());
            self.store(bucket, count.clone());
        }
        Ok(())
    }

    fn store(&self, bucket: &BucketInfo, count: BucketUsageScan) {
        let mut counts = self.0.lock();
        if counts.len() == BUCKETS_MAX {
            counts.clear();
        }
        counts.insert((bucket.name.clone(), bucket.created_ms), count);
    }
}

impl BucketUsageScan {
    fn add_page(&mut self, sizes: impl IntoIterator<Item = u64>, next: Option<String>, now: Instant) {
        let began = *self.began.get_or_insert(now);
        sizes.into_iter().for_each(|size| self.partial.add_file(size));
        match next {
            Some(after) => (self.after, self.due) = (after, Some(now)),
            None => {
                let due = Some(now + Duration::from_millis(self.partial.files * PAUSE_MS_PER_FILE));
                *self = Self { complete: Some((self.partial, began)), due, ..Self::default() };
            }
        }
    }
}

async fn run_counts(counts: Vec<impl Future<Output = Result<(), Error>>>) -> Result<(), Failure> {
    let results = stream::iter(counts).buffer_unordered(LISTINGS_IN_FLIGHT_MAX).collect::<Vec<_>>();
    let Ok(results) = timeout(COUNTING_TIMEOUT, results).await else {
        return Err(format!("listing the files took over {} s", COUNTING_TIMEOUT.as_secs()).into());
    };
    let failure =
        results.into_iter().filter_map(Result::err).find(|error| !matches!(error, Error::NoSuchBucket));
    failure.map_or(Ok(()), |error| Err(error.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A total appears with the last page, and stays until the next count ends.
    #[test]
    fn only_a_finished_count_is_a_total() {
        let mut count = BucketUsageScan::default();
        for (size, next, total) in
            [(1, Some("a"), None), (2, None, Some(3)), (4, Some("a"), Some(3)), (8, None, Some(12))]
        {
            count.add_page([size], next.map(str::to_owned), Instant::now());
            assert_eq!(count.complete.map(|(usage, _)| usage.bytes), total);
        }
    }

    /// A listing that never answers does not block the page, and a deleted bucket is no failure.
    #[tokio::test(start_paused = true)]
    async fn a_stuck_listing_times_out() {
        let failure = run_counts(vec![std::future::pending()]).await.unwrap_err();
        assert_eq!(failure.to_string(), "listing the files took over 3 s");
        run_counts(vec![std::future::ready(Err(Error::NoSuchBucket))]).await.unwrap();
    }
}

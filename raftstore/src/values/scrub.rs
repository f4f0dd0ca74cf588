//! Reads all of a replica's values now and then, so that damage to a cold one is repaired while other replicas still have it.

use super::read::read_pinned;
use super::reclamation::select_pinned;
use super::repair::ValueReader;
use crate::consensus::state_machine::SharedStateMachine;
use common::btree::CollectBTree;
use futures_util::future::BoxFuture;
use raftstore_machine::ColdValue;
use std::time::Duration;
use tokio::time::sleep;

/// The time before the first pass, and between two.
const FIRST_DELAY: Duration = Duration::from_secs(3_600);
const INTERVAL: Duration = Duration::from_secs(7 * 86_400);

/// A replica's pass reads at most this much; a value counts for at least a page.
const BYTES_PER_SECOND: f64 = (4 << 20) as f64;
const PAGE_BYTES: usize = 4 << 10;

/// Never returns. A failed read reports its file, which reclamation then replaces.
pub(crate) async fn scrub_values(shared: &SharedStateMachine) {
    sleep(FIRST_DELAY).await;
    loop {
        let mut cursor = Some(Vec::new());
        while let Some(from) = cursor {
            let values;
            (values, cursor) = select_pinned(shared, &from, &mut |_| true);
            let bytes: usize = values
                .iter()
                .flat_map(|it| it.value.extents())
                .map(|it| it.record_bytes().max(PAGE_BYTES))
                .sum();
            drop(read_pinned(&values).await);
            drop(values);
            sleep(Duration::from_secs_f64(bytes.max(PAGE_BYTES) as f64 / BYTES_PER_SECOND)).await;
        }
        sleep(INTERVAL).await;
    }
}

/// See [`Group::find_unreadable_values`](crate::Group::find_unreadable_values).
pub(crate) fn find_unreadable<'a>(
    reader: &'a ValueReader,
    cursor: &'a [u8],
) -> BoxFuture<'a, (Vec<ColdValue>, Option<Vec<u8>>)> {
    Box::pin(async move {
        let damaged = reader.shared.values.lock_files().damaged_files().collect_set();
        if damaged.is_empty() {
            return (Vec::new(), None);
        }
        let (values, next) =
            select_pinned(&reader.shared, cursor, &mut |location| damaged.contains(&location.file()));
        let results = reader.read_boxed(&values).await;
        let failed = values.into_iter().zip(results).filter(|(_, result)| result.is_err());
        (failed.map(|(pinned, _)| pinned.value).collect(), next)
    })
}

//! The workload for everything with a TTL: creates an entry, renews it a few times, and reads it until it is gone. Each request
//! goes to a random node, so entries are written by one clock and judged by another.

use crate::context::Context;
use crate::model::expiry::{self, Entry};
use crate::report::Report;
use futures_util::future::join_all;
use std::io;
use std::time::Duration;
use tokio::time::sleep;

/// How many renewed entries of one kind exist at a time.
const CLIENTS: usize = 2;

const RENEWALS_MAX: u32 = 4;

/// Clients read an entry at least this often, and three times in each TTL.
const READ_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// One kind of entry.
pub(super) trait Expiring: Sync {
    /// The subject in the report.
    const SUBJECT: &'static str;

    /// How long an entry lasts after its creation or renewal.
    const TTL: Duration;

    /// Creates an entry and returns the id by which the service knows it. `number` is unique within the kind.
    fn create(&self, node: usize, number: usize) -> impl Future<Output = io::Result<String>> + Send;

    /// Whether the whole entry exists.
    fn read(&self, node: usize, id: &str) -> impl Future<Output = io::Result<bool>> + Send;
}

/// A kind of entry that clients can renew.
pub(super) trait Renewable: Expiring {
    /// Renews the entry's TTL; false if the entry is gone.
    fn renew(&self, node: usize, id: &str) -> impl Future<Output = io::Result<bool>> + Send;
}

/// Runs and checks entries that clients renew.
pub(super) async fn run_renewed<K: Renewable>(context: &Context, kind: &K) -> Report {
    let client = |index| async move {
        let (mut numbers, mut entries) = ((index..).step_by(CLIENTS), Vec::new());
        while let Some(mut entry) = create(context, kind, &mut numbers).await {
            renew(context, kind, &mut entry).await;
            await_expiry(context, kind, &mut entry).await;
            entries.push(entry);
        }
        entries
    };
    Report::of(K::SUBJECT, expiry::check(&join_all((0..CLIENTS).map(client)).await.concat(), true))
}

/// Runs and checks entries that are written once, one after another.
pub(super) async fn run_unrenewed<K: Expiring>(context: &Context, kind: &K) -> Report {
    let (mut numbers, mut entries) = (0.., Vec::new());
    while let Some(mut entry) = create(context, kind, &mut numbers).await {
        await_expiry(context, kind, &mut entry).await;
        entries.push(entry);
    }
    Report::of(K::SUBJECT, expiry::check(&entries, false))
}

/// Creates an entry, unless it would outlast the run. A creation with an unknown outcome is abandoned together with its number.
async fn create<K: Expiring>(
    context: &Context,
    kind: &K,
    numbers: impl Iterator<Item = usize>,
) -> Option<Entry> {
    for number in numbers {
        context.sleep_ms(0..=500).await;
        if !context.has_time_for(K::TTL) {
            break;
        }
        let node = context.pick_node();
        if let (span, Some(id)) = context.call(node, kind.create(node, number)).await {
            return Some(Entry::new(id, Some(K::TTL), span));
        }
    }
    None
}

async fn renew<K: Renewable>(context: &Context, kind: &K, entry: &mut Entry) {
    for _ in 0..context.random(1..=RENEWALS_MAX) {
        let due = context.now() + K::TTL.mul_f64(context.random(0.1..0.5));
        while context.now() < due {
            if !read(context, kind, entry).await {
                return;
            }
        }
        if !context.has_time_for(K::TTL) {
            return;
        }
        let node = context.pick_node();
        match context.call(node, kind.renew(node, &entry.name)).await {
            (span, Some(true)) => entry.writes.push(span),
            (span, Some(false)) => return entry.reads.push((span, false)),
            (_, None) => entry.has_unknown_write = true,
        }
    }
}

async fn await_expiry<K: Expiring>(context: &Context, kind: &K, entry: &mut Entry) {
    let overdue_at = entry.overdue_at(context.duration);
    let mut may_exist = entry.reads.iter().all(|(_, is_present)| *is_present);
    while may_exist && Some(context.now()) < overdue_at {
        may_exist = read(context, kind, entry).await;
    }
}

/// Reads the entry, and waits until the next read is due; false if the entry is gone.
async fn read<K: Expiring>(context: &Context, kind: &K, entry: &mut Entry) -> bool {
    let node = context.pick_node();
    let (span, is_present) = context.call(node, kind.read(node, &entry.name)).await;
    entry.reads.extend(is_present.map(|is_present| (span, is_present)));
    if is_present == Some(false) {
        return false;
    }
    sleep(READ_INTERVAL_MAX.min(K::TTL / 3).mul_f64(context.random(0.4..1.0))).await;
    true
}

//! Finds the value files that are missing, too short or another replica's, before a starting replica serves.
//!
//! The keys say how long each file must be, so this works for files of any level. It runs after the log is replayed: a file that no
//! key needs by then may have been [released](super::release) on a full disk.

use super::read::read_records;
use super::reclamation::select_pinned;
use crate::consensus::state_machine::SharedStateMachine;
use crate::storage::snapshot::SnapshotHandle;
use raftstore_machine::ValueLocation;
use std::collections::BTreeMap;

/// A file without an id is tested by its shortest value, unless that is longer than this.
const PROBE_BYTES_MAX: u32 = 64 << 10;

/// How many files are tested at once.
const PROBES_MAX: usize = 128;

/// What the keys need of a file.
struct LiveRecords {
    end: u64,
    shortest: ValueLocation,
}

/// Reports such files as damaged, which has them replaced. Reads at most one record of each. The loaded `snapshot` gives up
/// the missing files that no key needs, so it is replaced instead of being sent.
pub(crate) async fn check_value_files(shared: &SharedStateMachine, snapshot: &SnapshotHandle) {
    let files = snapshot.value_files();
    if files.is_empty() {
        return;
    }
    let (live, mut probes) = (find_live_records(shared).await, Vec::new());
    for (number, file) in &files {
        let Some(&LiveRecords { end, shortest }) = live.get(number) else {
            if file.bytes() == 0 {
                snapshot.release_value_files(&[*number]);
                shared.values.lock_files().release(&[*number]);
            }
            continue;
        };
        match file.bytes() {
            0 => file.report_damage(&"the file is missing or empty"),
            bytes if bytes < end => {
                file.report_damage(&format_args!("the file has {bytes} of at least {end} bytes"))
            }
            _ => probes.push((file, file.id_record().unwrap_or(shortest))),
        }
    }
    probes.retain(|(_, record)| record.length <= PROBE_BYTES_MAX);
    for probes in probes.chunks(PROBES_MAX) {
        drop(read_records(probes).await);
    }
}

async fn find_live_records(shared: &SharedStateMachine) -> BTreeMap<u32, LiveRecords> {
    let (mut live, mut cursor) = (BTreeMap::<u32, LiveRecords>::new(), Some(Vec::new()));
    while let Some(from) = cursor {
        (_, cursor) = select_pinned(shared, &from, &mut |location| {
            let records = live.entry(location.file()).or_insert(LiveRecords { end: 0, shortest: location });
            records.end = records.end.max(location.offset() + location.record_bytes() as u64);
            if location.length < records.shortest.length {
                records.shortest = location;
            }
            false
        });
        tokio::task::yield_now().await;
    }
    live
}

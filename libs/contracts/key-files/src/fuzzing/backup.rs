//! Fuzz target for backup entries: any input is decoded or rejected, and decoded entries round-trip.

use crate::backup_entry::{BackupEntryOrTombstone, BackupKeyExpiry, EntrySortKey, KeyOrSequenceValue};

/// Reads entries up to the first invalid one.
pub fn read_entries(mut bytes: &[u8]) {
    let mut last = bytes;
    while let Ok(Some(entry)) = BackupEntryOrTombstone::<KeyOrSequenceValue>::read_entry(&mut bytes) {
        let mut again = Vec::new();
        entry.write_entry(&mut again).expect("there is room in memory");
        let same: BackupEntryOrTombstone<KeyOrSequenceValue> =
            BackupEntryOrTombstone::read_entry(&mut &again[..])
                .expect("it was written")
                .expect("there is one");
        assert!(same == entry && bytes.len() < last.len());
        last = bytes;
    }
}

/// Entries as they are written.
pub fn sample_entries() -> Vec<Vec<u8>> {
    let key = |stay| KeyOrSequenceValue::Key { value: b"value".to_vec(), version: 7, stay };
    let held = [
        Some(key(BackupKeyExpiry::Forever)),
        Some(key(BackupKeyExpiry::Until(1 << 40))),
        Some(key(BackupKeyExpiry::Lease(10_000))),
        Some(KeyOrSequenceValue::Sequence(42)),
        None,
    ];
    let place = EntrySortKey { shard: 3, space: 1, key: b"key".to_vec(), ..EntrySortKey::default() };
    let written = held.into_iter().map(|held| {
        let mut bytes = Vec::new();
        BackupEntryOrTombstone { place: place.clone(), held }
            .write_entry(&mut bytes)
            .expect("there is room in memory");
        bytes
    });
    let one_by_one: Vec<Vec<u8>> = written.collect();
    let all = one_by_one.concat();
    one_by_one.into_iter().chain([all]).collect()
}

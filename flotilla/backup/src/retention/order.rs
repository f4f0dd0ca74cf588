//! The order in which the dated backups of one folder were taken.
//!
//! Each backup gets the number after the highest in its folder, so no clock decides the order. Backups of earlier builds have no
//! number: each comes before the first numbered backup that found it in the folder, and among themselves they go by their names.

use crate::format::manifest::{BackupOrderPosition, StoredBackup};
use common::sort::SortIndirect;

/// The dated backups of a folder with their places, the newest first.
pub(crate) struct SortedBackupList(Vec<RankedBackup>);

/// A backup in a [`SortedBackupList`].
pub(crate) struct RankedBackup {
    pub(crate) backup: StoredBackup,
    /// It has no number and is dated after a backup that followed it. One of the two clocks was wrong, so it may be the newest
    /// of the unnumbered backups or the oldest.
    pub(crate) is_order_unknown: bool,
    rank: BackupAgeSortKey,
}

/// Sorts from the oldest to the newest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BackupAgeSortKey {
    /// Its number; without one, that of the backup that followed it.
    number: u64,
    is_numbered: bool,
    /// The latest plausible name in its chain: a backup is newer than those on which it builds, whatever its own name says.
    date: String,
    chain_length: usize,
}

impl SortedBackupList {
    /// Orders `backups`. `now` is the name that a backup taken now would have.
    pub(crate) fn new(backups: &[StoredBackup], now: &str) -> Self {
        let mut ranked: Vec<_> = backups.iter().map(|backup| rank_backup(backup, backups, now)).collect();
        ranked.sort_indirect_by(|one, other| other.rank.cmp(&one.rank));
        Self(ranked)
    }

    /// The backups, the newest first.
    pub(crate) fn newest_first(&self) -> impl DoubleEndedIterator<Item = &RankedBackup> {
        self.0.iter()
    }

    /// The newest backup whose place is known.
    pub(crate) fn newest(&self) -> Option<&StoredBackup> {
        self.newest_first().find(|ranked| !ranked.is_order_unknown).map(|ranked| &ranked.backup)
    }

    /// The position of the next backup.
    pub(crate) fn next_backup_position(&self) -> BackupOrderPosition {
        let backups = || self.newest_first().map(|ranked| &ranked.backup);
        let unnumbered = backups().filter(|backup| backup.number().is_none());
        BackupOrderPosition {
            number: backups().filter_map(StoredBackup::number).max().unwrap_or(0).saturating_add(1),
            unnumbered: unnumbered.map(|backup| backup.manifest.id.clone()).collect(),
        }
    }
}

fn rank_backup(backup: &StoredBackup, all: &[StoredBackup], now: &str) -> RankedBackup {
    let name = backup.folder_name();
    if let Some(number) = backup.number() {
        let rank = BackupAgeSortKey { number, is_numbered: true, date: name, chain_length: 0 };
        return RankedBackup { backup: backup.clone(), is_order_unknown: false, rank };
    }
    let successors = all.iter().filter_map(|other| {
        let position = other.manifest.position.as_ref()?;
        position.unnumbered.contains(&backup.manifest.id).then(|| (position.number, other.folder_name()))
    });
    let (number, date_max) = successors.min().unwrap_or_else(|| (u64::MAX, now.to_owned()));
    let (chain, _) = backup.clone().available_chain();
    let is_order_unknown = name > date_max;
    let base_dates =
        chain.iter().map(StoredBackup::folder_name).filter(|date| is_dated_name(date) && *date <= date_max);
    let rank = BackupAgeSortKey {
        number,
        is_numbered: false,
        date: base_dates.fold(name, Ord::max),
        chain_length: chain.len(),
    };
    RankedBackup { backup: backup.clone(), is_order_unknown, rank }
}

/// Whether `name` is that of a dated backup.
pub(crate) fn is_dated_name(name: &str) -> bool {
    name.len() == "2026-12-21T03-00-00Z".len()
        && name.ends_with('Z')
        && name.bytes().enumerate().all(|(at, byte)| match at {
            4 | 7 | 13 | 16 => byte == b'-',
            10 => byte == b'T',
            19 => byte == b'Z',
            _ => byte.is_ascii_digit(),
        })
}

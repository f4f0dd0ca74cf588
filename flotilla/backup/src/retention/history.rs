//! Applies a retention rule to a history of dated backups or restore points. It reads no file and no clock.

use crate::format::manifest::BackupManifest;
use shardctrler::BackupRetention;

/// What a backup would bring back.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BackupCoverage {
    /// It lacks no shard, tree or value.
    pub(crate) has_all_keys: bool,
    /// Nor a chunk.
    pub(crate) is_complete: bool,
    pub(crate) has_whole_files: bool,
}

/// One backup, as the rule sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetentionCandidate {
    pub(crate) recorded_ms: u64,
    pub(crate) coverage: BackupCoverage,
    /// Whether it restores.
    pub(crate) is_intact: bool,
    /// Whether it may take the place of others. It is then intact.
    pub(crate) counts: bool,
}

/// What the rule says of one backup. Those that others build on must stay too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetentionVerdict {
    /// The last tier that keeps it.
    pub(crate) tier: usize,
    /// In the unit of [`BackupRetention::age_max`].
    pub(crate) age: u64,
    pub(crate) is_expired: bool,
    /// Whether a coarser tier has taken over. One that does not count may be repaired until it expires.
    pub(crate) is_thinned: bool,
    /// Whether no later one brings back what it does. It stays, whatever its age.
    pub(crate) is_irreplaceable: bool,
}

impl From<&BackupManifest> for BackupCoverage {
    fn from(manifest: &BackupManifest) -> Self {
        Self {
            has_all_keys: manifest.describe_missing_keys().is_none(),
            is_complete: manifest.is_complete(),
            has_whole_files: manifest.has_whole_files(),
        }
    }
}

/// A verdict for each of the `entries`, which begin with the oldest.
pub(crate) fn judge_history(entries: &[RetentionCandidate], rule: &BackupRetention) -> Vec<RetentionVerdict> {
    let now_ms = entries.last().map_or(0, |latest| latest.recorded_ms);
    let criteria: [fn(BackupCoverage) -> bool; 4] = [
        |it| it.has_all_keys,
        |it| it.is_complete,
        |it| it.has_whole_files,
        |it| it.is_complete && it.has_whole_files,
    ];
    let last_whole =
        criteria.map(|is_whole| entries.iter().rposition(|it| it.is_intact && is_whole(it.coverage)));
    let mut later = entries.iter().filter(|entry| entry.counts).count() as u64;
    let mut last_ms = None;
    let mut last_complete_ms = None;
    let verdicts = entries.iter().enumerate().map(
        |(index, &RetentionCandidate { recorded_ms, coverage, counts, .. })| {
            // An incomplete one does not stand in for the complete ones of its period.
            let tier =
                rule.tier_of(if coverage.is_complete { last_complete_ms } else { last_ms }, recorded_ms);
            if counts {
                (last_ms, later) = (Some(recorded_ms), later - 1);
                last_complete_ms = last_ms.filter(|_| coverage.is_complete).or(last_complete_ms);
            }
            let age = if rule.count().is_some() { later } else { now_ms.saturating_sub(recorded_ms) };
            RetentionVerdict {
                tier,
                age,
                is_expired: age > rule.age_max(),
                is_thinned: counts && rule.is_thinned(tier, recorded_ms, now_ms),
                is_irreplaceable: last_whole.contains(&Some(index)),
            }
        },
    );
    verdicts.collect()
}

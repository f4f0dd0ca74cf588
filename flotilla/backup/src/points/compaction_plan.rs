//! Decides which restore points are rewritten and which go. It reads no file and no clock.
//!
//! *Shortening* bounds every point's chain. It merges the run of links in which the largest has the smallest share, as size-tiered
//! compaction does. So a byte moves only into a link that is larger by some factor, and is copied a logarithmic number of times.
//!
//! *Pruning* applies the retention rule. A point that stays is rewritten on its nearest ancestor that stays. Dropping the oldest
//! points takes a new full point, so they wait until their changes pay for it, or until they are overdue.

use super::catalog::{CatalogPoint, chain_indexes};
use crate::retention::history::{RetentionCandidate, RetentionVerdict, judge_history};
use crate::store::point_name::PointKey;
use shardctrler::BackupRetention;

/// Compaction shortens longer chains.
pub(super) const CHAIN_TARGET: usize = 32;

/// What a link costs besides its data.
const LINK_OVERHEAD_BYTES: u64 = 4 << 10;

/// Expired points go when their changes reach this fraction of the full point,
const CHANGES_DIVISOR: u64 = 2;
/// or when the oldest is overdue by this fraction of the retention.
const OVERDUE_DIVISOR: u64 = 4;

/// A new generation to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PointRewrite {
    pub(super) point: PointKey,
    /// An earlier point; `None` makes it full.
    pub(super) base: Option<PointKey>,
}

/// What the retention rule asks for.
#[derive(Debug, Default)]
pub(super) struct PruningPlan {
    /// The oldest first.
    pub(super) rewrites: Vec<PointRewrite>,
    /// The newest first. Each may go only when nothing builds on it.
    pub(super) removals: Vec<PointKey>,
}

/// The next merge, if a chain is too long.
pub(super) fn plan_shortening(points: &[CatalogPoint], rule: &BackupRetention) -> Option<PointRewrite> {
    let index = points.iter().position(|point| point.is_intact() && point.chain_length > CHAIN_TARGET)?;
    choose_merge(points, index, rule)
}

/// The best merge among the newest [`CHAIN_TARGET`] links of the chain of the point at `index`.
pub(super) fn choose_merge(
    points: &[CatalogPoint],
    index: usize,
    rule: &BackupRetention,
) -> Option<PointRewrite> {
    let verdicts = judge_points(points, rule);
    let links = chain_indexes(points, index).filter(|link| points[*link].base_index.is_some());
    let links = Vec::from_iter(links.take(CHAIN_TARGET));
    let cost = |link: usize| points[link].summary.stored_bytes.saturating_add(LINK_OVERHEAD_BYTES) as f64;
    let (mut best, mut best_share) = (None, f64::INFINITY);
    for (at, &newest) in links.iter().enumerate() {
        let (mut largest, mut total) = (cost(newest), cost(newest));
        // A link must not skip a point that outlives it: pruning will need that one as a base.
        for &oldest in
            links[at + 1..].iter().take_while(|link| verdicts[**link].tier <= verdicts[newest].tier)
        {
            (largest, total) = (largest.max(cost(oldest)), total + cost(oldest));
            if largest / total < best_share {
                best_share = largest / total;
                best =
                    Some(PointRewrite { point: points[newest].name.key, base: points[oldest].summary.base });
            }
        }
    }
    best
}

/// Plans nothing while the latest point is broken.
pub(super) fn plan_pruning(points: &[CatalogPoint], rule: &BackupRetention) -> PruningPlan {
    let verdicts = judge_points(points, rule);
    let mut stays = Vec::from_iter(
        points
            .iter()
            .zip(&verdicts)
            .map(|(point, it)| point.is_intact() && (is_full(point) || !it.is_thinned)),
    );
    let start = choose_history_start(points, &stays, &verdicts, rule.age_max());
    let Some(start) = start.filter(|_| points.last().is_some_and(CatalogPoint::is_intact)) else {
        return PruningPlan::default();
    };
    stays[..start].fill(false);
    let rewrites = (start..points.len()).filter(|index| stays[*index]).filter_map(|index| {
        let current = points[index].base_index?;
        let base =
            chain_indexes(points, current).find(|link| stays[*link]).or((index > start).then_some(start));
        (base != Some(current)).then(|| PointRewrite {
            point: points[index].name.key,
            base: base.map(|base| points[base].name.key),
        })
    });
    let removals = points.iter().enumerate().rev().filter(|(index, point)| {
        let is_due = if point.is_intact() { !stays[*index] } else { verdicts[*index].is_expired };
        is_due && !point.is_pinned && !verdicts[*index].is_irreplaceable
    });
    PruningPlan {
        rewrites: rewrites.collect(),
        removals: removals.map(|(_, point)| point.name.key).collect(),
    }
}

/// The index of the oldest point that stays. It is full, or becomes so.
fn choose_history_start(
    points: &[CatalogPoint],
    stays: &[bool],
    verdicts: &[RetentionVerdict],
    age_max: u64,
) -> Option<usize> {
    let first_live = (0..points.len()).find(|at| stays[*at] && !verdicts[*at].is_expired)?;
    let full = (0..=first_live).rfind(|at| stays[*at] && is_full(&points[*at]))?;
    let changes = (full + 1..=first_live).filter(|at| stays[*at]).map(|at| points[at].summary.stored_bytes);
    let is_paid_for =
        changes.fold(0, u64::saturating_add) >= points[full].summary.stored_bytes / CHANGES_DIVISOR;
    let is_overdue = verdicts[full].age > age_max.saturating_add(age_max / OVERDUE_DIVISOR);
    Some(if is_paid_for || is_overdue { first_live } else { full })
}

fn judge_points(points: &[CatalogPoint], rule: &BackupRetention) -> Vec<RetentionVerdict> {
    let entries = points.iter().map(|point| RetentionCandidate {
        recorded_ms: point.summary.recorded_ms,
        coverage: point.summary.coverage,
        is_intact: point.is_intact(),
        counts: point.is_intact(),
    });
    judge_history(&Vec::from_iter(entries), rule)
}

fn is_full(point: &CatalogPoint) -> bool {
    point.summary.base.is_none()
}

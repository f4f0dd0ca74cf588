//! Decides which restore points are rewritten and which go. It reads no file and no clock.
//!
//! *Shortening* bounds every point's chain. It merges the run of links in which the largest has the smallest share, as size-tiered
//! compaction does. So a byte moves only into a link that is larger by some factor, and is copied a logarithmic number of times.
//!
//! *Pruning* applies the retention rule. A point that stays is rewritten on its nearest ancestor that stays. Dropping the oldest
//! points takes a new full point, so they wait until their changes pay for it, or until they are overdue.

use super::catalog::{CatalogPoint, PointSummary, chain_indexes};
use crate::store::point_name::PointKey;
use shardctrler::PointRetention;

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
pub(super) fn plan_shortening(points: &[CatalogPoint], rule: &PointRetention) -> Option<PointRewrite> {
    let index = points.iter().position(|point| point.is_intact() && point.chain_length > CHAIN_TARGET)?;
    choose_merge(points, index, rule)
}

/// The best merge among the newest [`CHAIN_TARGET`] links of the chain of the point at `index`.
pub(super) fn choose_merge(
    points: &[CatalogPoint],
    index: usize,
    rule: &PointRetention,
) -> Option<PointRewrite> {
    let tiers = assign_tiers(points, rule);
    let links = chain_indexes(points, index).filter(|link| points[*link].base_index.is_some());
    let links = Vec::from_iter(links.take(CHAIN_TARGET));
    let cost = |link: usize| points[link].summary.stored_bytes.saturating_add(LINK_OVERHEAD_BYTES) as f64;
    let (mut best, mut best_share) = (None, f64::INFINITY);
    for (at, &newest) in links.iter().enumerate() {
        let (mut largest, mut total) = (cost(newest), cost(newest));
        // A link must not skip a point that outlives it: pruning will need that one as a base.
        for &oldest in links[at + 1..].iter().take_while(|link| tiers[**link] <= tiers[newest]) {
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
pub(super) fn plan_pruning(points: &[CatalogPoint], rule: &PointRetention) -> PruningPlan {
    let Some(latest) = points.last().filter(|point| point.is_intact()) else { return PruningPlan::default() };
    let now_ms = latest.summary.recorded_ms;
    let mut stays = Vec::from_iter(points.iter().zip(assign_tiers(points, rule)).map(|(point, tier)| {
        point.is_intact() && (is_full(point) || !rule.is_thinned(tier, point.summary.recorded_ms, now_ms))
    }));
    let Some(start) = choose_history_start(points, &stays, rule, now_ms) else {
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
    let criteria: [fn(&PointSummary) -> bool; 3] =
        [|it| it.is_complete, |it| it.has_whole_files, |it| it.is_complete && it.has_whole_files];
    let last_whole =
        criteria.map(|is_whole| points.iter().rposition(|it| it.is_intact() && is_whole(&it.summary)));
    let removals = points.iter().enumerate().rev().filter(|(index, point)| {
        // A broken point may be repaired until it expires.
        let is_due =
            if point.is_intact() { !stays[*index] } else { age_ms(point, now_ms) > rule.age_ms_max() };
        is_due && !point.is_pinned && !last_whole.contains(&Some(*index))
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
    rule: &PointRetention,
    now_ms: u64,
) -> Option<usize> {
    let age_ms_max = rule.age_ms_max();
    let first_live = (0..points.len()).find(|at| stays[*at] && age_ms(&points[*at], now_ms) <= age_ms_max)?;
    let full = (0..=first_live).rfind(|at| stays[*at] && is_full(&points[*at]))?;
    let changes = (full + 1..=first_live).filter(|at| stays[*at]).map(|at| points[at].summary.stored_bytes);
    let is_paid_for =
        changes.fold(0, u64::saturating_add) >= points[full].summary.stored_bytes / CHANGES_DIVISOR;
    let is_overdue = age_ms(&points[full], now_ms) > age_ms_max.saturating_add(age_ms_max / OVERDUE_DIVISOR);
    Some(if is_paid_for || is_overdue { first_live } else { full })
}

/// The last tier that keeps each point. A point that is broken or incomplete does not stand in for those after it that are not.
fn assign_tiers(points: &[CatalogPoint], rule: &PointRetention) -> Vec<usize> {
    let (mut last_intact_ms, mut last_complete_ms) = (None, None);
    let tiers = points.iter().map(|point| {
        let PointSummary { recorded_ms, is_complete, .. } = point.summary;
        let tier = rule.tier_of(if is_complete { last_complete_ms } else { last_intact_ms }, recorded_ms);
        if point.is_intact() {
            last_intact_ms = Some(recorded_ms);
            last_complete_ms = last_intact_ms.filter(|_| is_complete).or(last_complete_ms);
        }
        tier
    });
    tiers.collect()
}

fn is_full(point: &CatalogPoint) -> bool {
    point.summary.base.is_none()
}

fn age_ms(point: &CatalogPoint, now_ms: u64) -> u64 {
    now_ms.saturating_sub(point.summary.recorded_ms)
}

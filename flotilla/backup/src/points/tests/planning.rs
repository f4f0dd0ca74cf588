//! The cost of compaction over long histories, without files. No change overwrites another, which is the worst case.

use crate::points::catalog::{CatalogPoint, PointSummary, index_of, link_points};
use crate::points::compaction_plan::{CHAIN_TARGET, PointRewrite, plan_pruning, plan_shortening};
use crate::retention::history::BackupCoverage;
use crate::store::point_name::{PointKey, PointName};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use shardctrler::BackupRetention;

const FULL_BYTES: u64 = 1 << 40;

#[derive(Default)]
struct SimulatedFolder {
    points: Vec<CatalogPoint>,
    /// The sum of the changes up to each point, by its number.
    changed_bytes: Vec<u64>,
    merged_bytes: u64,
    full_rewrites: u64,
}

impl SimulatedFolder {
    fn append_point(&mut self, bytes: u64) {
        let number = self.changed_bytes.len() as u64;
        self.changed_bytes.push(self.changed_bytes.last().unwrap_or(&0) + bytes);
        let base = self.points.last().map(|point| point.name.key);
        let summary = PointSummary {
            base,
            recorded_ms: number * 60_000,
            stored_bytes: if base.is_some() { bytes } else { FULL_BYTES },
            coverage: BackupCoverage { is_complete: true, ..BackupCoverage::default() },
            ..PointSummary::default()
        };
        self.points.push(CatalogPoint::new(PointName::new(number, 0).unwrap(), summary));
        link_points(&mut self.points);
    }

    fn rewrite_point(&mut self, PointRewrite { point, base }: PointRewrite) {
        let changed = |key: PointKey| self.changed_bytes[key.number as usize];
        let bytes = base.map(|base| changed(point) - changed(base));
        self.merged_bytes += bytes.unwrap_or(0);
        self.full_rewrites += u64::from(base.is_none());
        let index = index_of(&self.points, point).unwrap();
        let summary = &mut self.points[index].summary;
        (summary.base, summary.stored_bytes) = (base, bytes.unwrap_or(FULL_BYTES));
        link_points(&mut self.points);
    }

    fn compact(&mut self, rule: &BackupRetention) {
        let plan = plan_pruning(&self.points, rule);
        plan.rewrites.iter().for_each(|rewrite| self.rewrite_point(*rewrite));
        self.points.retain(|point| !plan.removals.contains(&point.name.key));
        link_points(&mut self.points);
        while let Some(rewrite) = plan_shortening(&self.points, rule) {
            self.rewrite_point(rewrite);
        }
    }
}

/// Chains stay short, the rule's whole duration stays restorable, each change is copied a few times, and a large full point is
/// rewritten only when it is overdue.
#[test]
fn compaction_costs_in_proportion_to_the_changes() {
    for (seed, rule, kept_minutes, points_max, full_rewrites_max) in [
        (1, "all:2h,1h:2d,1d:14d", 20_160, 260, 0),
        (2, "all:20m,10m:4h,2h:1d", 1_440, 90, 8),
        (3, "all:4h", 240, 302, 70),
        (4, "1h:1d", 1_440, 95, 8),
        (5, "241", 240, 302, 70),
    ] {
        let (rule, mut random) = (rule.parse::<BackupRetention>().unwrap(), StdRng::seed_from_u64(seed));
        let mut folder = SimulatedFolder::default();
        for minute in 0..4_400_u64 {
            folder.append_point(10_000_u64 << random.random_range(0..8_u32));
            folder.compact(&rule);
            let points = &folder.points;
            assert!(
                points.iter().all(|it| it.is_intact() && it.chain_length <= CHAIN_TARGET),
                "{rule} at {minute}"
            );
            assert!(points[0].name.key.number <= minute.saturating_sub(kept_minutes), "{rule} at {minute}");
            assert!(
                points.len() <= points_max && points.last().unwrap().name.key.number == minute,
                "{rule} at {minute}"
            );
        }
        let amplification = folder.merged_bytes / folder.changed_bytes.last().unwrap();
        assert!(amplification < 10, "{rule}: {amplification}");
        assert!(folder.full_rewrites <= full_rewrites_max, "{rule}: {}", folder.full_rewrites);
    }
}

//! The clock jumps and pauses of a run, drawn from its seed before it begins.
//!
//! ```text
//!           0 %                        55 %             90 %   100 %
//!  clocks   │ a minority is wrong       │ all are wrong  │ right │
//!  pauses   │ of a minority at a time, one after another │       │
//! ```

use crate::cluster::Fault;
use common::sort::SortIndirect;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

const SECOND_MS: i64 = 1_000;
const MINUTE_MS: i64 = 60 * SECOND_MS;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
const YEAR_MS: i64 = 365 * DAY_MS;

/// The magnitudes of clock offsets. Each class is equally likely.
const OFFSET_CLASSES: [RangeInclusive<i64>; 5] = [
    2 * SECOND_MS..=20 * SECOND_MS,
    MINUTE_MS..=HOUR_MS,
    HOUR_MS..=DAY_MS,
    DAY_MS..=YEAR_MS,
    YEAR_MS..=10 * YEAR_MS,
];

/// The magnitudes of an offset that all clocks share. A schedule waits for a small step back to pass and does not wait for a large
/// one, so a run has time to see it continue after either.
const SHARED_OFFSET_CLASSES: [RangeInclusive<i64>; 2] =
    [2 * SECOND_MS..=8 * SECOND_MS, DAY_MS..=10 * YEAR_MS];

/// The parts of the duration after which more than a minority of clocks is wrong, and after which all faults have ended.
const MINORITY_END: f64 = 0.55;
const FAULTS_END: f64 = 0.9;

/// No node is paused during this first part, so that the first pause finds entries, holders and subscribers to disturb.
const WARM_UP: Duration = Duration::from_secs(3);

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// One pause of each plan is at least this long, which outlasts the leases that nodes hold.
const LONG_PAUSE_MIN: Duration = Duration::from_secs(13);

/// Added to the time between two jumps of one clock. A node takes a long jump ahead for a suspension, and refuses connections for a
/// second after it.
const JUMP_GAP_MIN: Duration = Duration::from_secs(2);

/// How long the same minority has wrong clocks.
const MINORITY_TERM: Duration = Duration::from_secs(120);

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed of the plan and of the workloads' choices.
    pub seed: u64,
    /// The number of nodes.
    pub node_count: usize,
    /// How long the workloads run before they settle. At its end all nodes run and all clocks are right.
    pub duration: Duration,
    /// Each node's clock offset, which the driver sets before it starts the node.
    pub initial_offsets_ms: Vec<i64>,
    /// The faults in order, each with its time since the workloads started.
    pub events: Vec<(Duration, Fault)>,
}

impl Plan {
    /// The shortest duration in which the workloads reach their minimum counts.
    pub const DURATION_MIN: Duration = Duration::from_secs(24);

    /// Draws a plan. No pause is longer than half the duration.
    ///
    /// # Panics
    /// With fewer than three nodes, or a duration below [`DURATION_MIN`](Self::DURATION_MIN).
    pub fn generate(seed: u64, node_count: usize, duration: Duration) -> Self {
        assert!(node_count >= 3, "a plan needs three nodes to pause one: {node_count}");
        assert!(duration >= Self::DURATION_MIN, "the duration is too short: {duration:?}");
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut plan =
            Self { seed, node_count, duration, initial_offsets_ms: vec![0; node_count], events: Vec::new() };
        plan.add_minority_jumps(rng);
        plan.add_jumps_of_all(rng);
        for lane in 0..plan.minority() {
            plan.add_pauses(rng, lane);
        }
        plan.events.sort_indirect_by_key(|(at, _)| *at);
        plan
    }

    fn minority(&self) -> usize {
        (self.node_count - 1) / 2
    }

    /// The time until the next event of a kind. Longer runs leave the cluster more time in between.
    fn draw_gap(&self, rng: &mut StdRng) -> Duration {
        let gap_max = (self.duration / 20).clamp(Duration::from_millis(2_500), Duration::from_secs(15));
        rng.random_range(Duration::from_secs(1)..=gap_max)
    }

    fn set_clock(&mut self, at: Duration, node: usize, offset_ms: i64) {
        match at.is_zero() {
            true => self.initial_offsets_ms[node] = offset_ms,
            false => self.events.push((at, Fault::SetClock { node, offset_ms })),
        }
    }

    fn add_minority_jumps(&mut self, rng: &mut StdRng) {
        let mut nodes: Vec<usize> = (0..self.node_count).collect();
        let (mut at, end) = (Duration::ZERO, self.duration.mul_f64(MINORITY_END));
        while at < end {
            nodes.shuffle(rng);
            let term_end = end.min(at + MINORITY_TERM);
            let wrong = &nodes[..self.minority()];
            while at < term_end {
                for &node in wrong {
                    self.set_clock(at, node, draw_offset_ms(rng, &OFFSET_CLASSES));
                }
                at += JUMP_GAP_MIN + self.draw_gap(rng);
            }
            for &node in wrong {
                self.set_clock(term_end, node, 0);
            }
            at = term_end;
        }
    }

    /// Each clock jumps on its own. In half of the plans all clocks first jump to the same wrong time.
    fn add_jumps_of_all(&mut self, rng: &mut StdRng) {
        let (mut start, end) = (self.duration.mul_f64(MINORITY_END), self.duration.mul_f64(FAULTS_END));
        if rng.random_bool(0.5) {
            let offset_ms = draw_offset_ms(rng, &SHARED_OFFSET_CLASSES);
            for node in 0..self.node_count {
                self.set_clock(start, node, offset_ms);
            }
            start += (end - start) / 2;
        }
        for node in 0..self.node_count {
            let mut at = start;
            while at < end {
                self.set_clock(at, node, draw_offset_ms(rng, &OFFSET_CLASSES));
                at += JUMP_GAP_MIN + self.draw_gap(rng);
            }
            self.set_clock(end, node, 0);
        }
    }

    /// Pauses one node after another. Lanes share no node, and there are as many as a minority has nodes.
    fn add_pauses(&mut self, rng: &mut StdRng, lane: usize) {
        let longest = PAUSE_MAX.min(self.duration / 2);
        let mut pauses = vec![(self.draw_gap(rng), rng.random_range(LONG_PAUSE_MIN.min(longest)..=longest))];
        let mut left = self.duration.mul_f64(FAULTS_END) - WARM_UP - pauses[0].0 - pauses[0].1;
        loop {
            let gap = self.draw_gap(rng);
            let Some(room) = left.checked_sub(gap).filter(|room| *room >= PAUSE_MIN) else { break };
            // Uniform in the logarithm, so that pauses of a few seconds are as frequent as long ones.
            let length = Duration::from_secs_f64(longest.min(room).as_secs_f64().powf(rng.random()));
            pauses.push((gap, length));
            left = room.saturating_sub(length);
        }
        pauses.shuffle(rng);
        let nodes: Vec<usize> = (lane..self.node_count).step_by(self.minority()).collect();
        let mut at = WARM_UP;
        for (gap, length) in pauses {
            let node = nodes[rng.random_range(0..nodes.len())];
            self.events.push((at + gap, Fault::Pause { node }));
            at += gap + length;
            self.events.push((at, Fault::Resume { node }));
        }
    }
}

fn draw_offset_ms(rng: &mut StdRng, classes: &[RangeInclusive<i64>]) -> i64 {
    let class = classes[rng.random_range(0..classes.len())].clone();
    rng.random_range(class) * if rng.random_bool(0.5) { 1 } else { -1 }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, node_count, duration, initial_offsets_ms, events } = self;
        writeln!(
            f,
            "seed {seed}, {node_count} nodes, {duration:?}, initial offsets {initial_offsets_ms:?} ms"
        )?;
        events.iter().try_for_each(|(at, fault)| writeln!(f, "{:8.2}s  {fault}", at.as_secs_f64()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn plans() -> impl Iterator<Item = Plan> {
        let shapes = [(3, 24), (3, 26), (5, 120), (4, 900)];
        (0..50).flat_map(move |seed| {
            shapes.map(|(nodes, s)| Plan::generate(seed, nodes, Duration::from_secs(s)))
        })
    }

    /// The same seed gives the same plan, and another seed another.
    #[test]
    fn the_seed_decides_the_plan() {
        let plan = |seed| Plan::generate(seed, 3, Duration::from_secs(60));
        assert_eq!(plan(1), plan(1));
        assert_ne!(plan(1).events, plan(2).events);
    }

    /// Pauses last 1 to 60 s, one of them long, leave a majority running, and end within the duration.
    #[test]
    fn pauses_leave_a_majority() {
        for plan in plans() {
            let (mut paused, mut longest) = (BTreeMap::new(), Duration::ZERO);
            for &(at, fault) in &plan.events {
                match fault {
                    Fault::Pause { node } => assert_eq!(paused.insert(node, at), None, "{plan}"),
                    Fault::Resume { node } => {
                        let length = at - paused.remove(&node).unwrap();
                        assert!((PAUSE_MIN..=PAUSE_MAX).contains(&length), "{plan}");
                        longest = longest.max(length);
                    }
                    Fault::SetClock { .. } => {}
                }
                assert!(paused.len() * 2 < plan.node_count && at < plan.duration, "{plan}");
            }
            assert!(paused.is_empty() && longest >= LONG_PAUSE_MIN.min(plan.duration / 2), "{plan}");
        }
    }

    /// A minority of clocks is wrong at first, all are at some time after, and none at the end. Offsets range from
    /// seconds to years in both directions.
    #[test]
    fn clocks_go_wrong_and_come_right() {
        let mut drawn = Vec::new();
        for plan in plans() {
            let (mut offsets, mut wrong_max) = (plan.initial_offsets_ms.clone(), 0);
            for &(at, fault) in &plan.events {
                let Fault::SetClock { node, offset_ms } = fault else { continue };
                offsets[node] = offset_ms;
                drawn.push(offset_ms);
                let wrong = offsets.iter().filter(|offset| **offset != 0).count();
                assert!(at >= plan.duration.mul_f64(MINORITY_END) || wrong * 2 < plan.node_count, "{plan}");
                wrong_max = wrong_max.max(wrong);
            }
            assert_eq!((wrong_max, offsets), (plan.node_count, vec![0; plan.node_count]), "{plan}");
        }
        for class in OFFSET_CLASSES {
            assert!([1, -1].iter().all(|sign| drawn.iter().any(|offset| class.contains(&(offset * sign)))));
        }
    }
}

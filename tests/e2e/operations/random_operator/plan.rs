//! What a seed decides: the cluster, and rounds of routine steps that each end with a disaster.

use std::time::Duration;
use tests::Dice;

pub const TOPICS: usize = 3;
const ROUNDS: usize = 2;

/// Two nodes have one replica, which is the smallest cluster that can lose one of its groups. Three nodes have three.
#[derive(Clone, Copy, Debug)]
pub struct ClusterLayout {
    pub nodes: u64,
    /// The others join.
    pub founders: u64,
    pub groups: u64,
    pub shards: u64,
}

impl ClusterLayout {
    fn random(dice: &mut Dice) -> Self {
        let nodes = [1, 2, 2, 2, 3, 3][dice.within(0..6) as usize];
        let groups = dice.within(1..3) + u64::from(nodes == 2);
        Self { nodes, groups, founders: dice.within(1..nodes + 1), shards: dice.within(5..13) }
    }

    pub fn replicas(self) -> usize {
        if self.nodes == 3 { 3 } else { 1 }
    }
}

/// Nodes and groups are given by their position, because ids change.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Backup {
        is_incremental: bool,
    },
    /// Which topics keep their records; the others expire them at once.
    SetRetention([bool; TOPICS]),
    MoveShard {
        shard: u64,
        group: usize,
    },
    KillNode(usize),
    /// A mistake: the last backup is restored into the cluster that is in use.
    RestoreOverData,
    /// The node without the controller is lost. Its groups come back from its disk, or from the last backup.
    GiveUp {
        is_disk_left: bool,
    },
    /// The last backup is restored into a new cluster.
    LoseAllDisks(ClusterLayout),
    /// All nodes stop, and the `lost` ones after the `survivor` lose their disks. A new cluster gets what `recover` finds.
    Recover {
        survivor: usize,
        lost: usize,
        into: ClusterLayout,
    },
    /// The same after all others have gone back to older copies of their disks, and have served without the survivor `starts` times.
    RollBackMajority {
        survivor: usize,
        starts: u64,
        into: ClusterLayout,
    },
}

#[derive(Debug)]
pub struct Plan {
    pub seed: u64,
    pub layout: ClusterLayout,
    pub keeps_records: [bool; TOPICS],
    /// Each with the time after which a first run of its commands is killed, if they are run twice.
    pub steps: Vec<(Step, Option<Duration>)>,
}

impl Plan {
    pub fn new(seed: u64) -> Self {
        let dice = &mut Dice::from_seed(seed);
        let (first, keeps_records) = (ClusterLayout::random(dice), random_retention(dice));
        let (mut layout, mut steps) = (first, Vec::new());
        for _ in 0..ROUNDS {
            for _ in 0..dice.within(1..4) {
                steps.push(routine_step(dice, layout));
            }
            steps.push(disaster(dice, &mut layout));
        }
        let with_kill = |step| (step, toss(dice).then(|| Duration::from_millis(dice.within(0..2_000))));
        Self { seed, layout: first, keeps_records, steps: steps.into_iter().map(with_kill).collect() }
    }
}

fn routine_step(dice: &mut Dice, layout: ClusterLayout) -> Step {
    match dice.within(0..8) {
        0 | 1 => Step::Backup { is_incremental: toss(dice) },
        2..=4 => Step::SetRetention(random_retention(dice)),
        5 => Step::MoveShard {
            shard: dice.within(0..layout.shards),
            group: dice.within(0..layout.groups) as usize,
        },
        6 => Step::KillNode(dice.within(0..layout.nodes) as usize),
        _ => Step::RestoreOverData,
    }
}

/// Updates `layout` if a new cluster takes over.
fn disaster(dice: &mut Dice, layout: &mut ClusterLayout) -> Step {
    let (survivor, into) = (dice.within(0..layout.nodes) as usize, ClusterLayout::random(dice));
    let step = match (layout.nodes, dice.within(0..8)) {
        (2, 0..=5) => return Step::GiveUp { is_disk_left: dice.within(0..4) == 0 },
        (3, 0..4) => Step::RollBackMajority { survivor, starts: dice.within(0..3), into },
        (3, 4..=6) => Step::Recover { survivor, lost: dice.within(1..3) as usize, into },
        (1 | 2, 3..=6) => Step::Recover { survivor, lost: 0, into },
        _ => Step::LoseAllDisks(into),
    };
    *layout = into;
    step
}

fn random_retention(dice: &mut Dice) -> [bool; TOPICS] {
    [(); TOPICS].map(|()| dice.within(0..5) < 3)
}

fn toss(dice: &mut Dice) -> bool {
    dice.within(0..2) == 0
}

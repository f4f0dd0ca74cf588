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

/// What a restore selects.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    Prefix,
    Space,
    RedisDatabase,
    Tree,
    Bucket,
    File,
    Topic,
    Application,
}

/// Seeds take these in turn, so any three in a row restore every part. The copies that `--as` makes of one set do not overlap.
pub const PART_SETS: [&[Part]; 3] = [
    &[Part::Space, Part::File, Part::Tree],
    &[Part::Bucket, Part::Topic, Part::Prefix],
    &[Part::Application, Part::RedisDatabase],
];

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
    /// Commands that could discard data are run without a terminal, and without the options that would consent to that.
    OmitOptions,
    /// The next three steps each damage the shop, and go back to this point.
    RecordPoint {
        is_scheduled: bool,
    },
    RestorePart {
        part: Part,
        replaces: bool,
    },
    RewindTree,
    ReplaceCluster,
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
        let mut steps = Vec::from_iter(steps.into_iter().map(with_kill));
        let later = steps.split_off(dice.within(0..steps.len() as u64 + 1) as usize);
        steps.extend(undo_steps(dice, seed).into_iter().chain(later));
        Self { seed, layout: first, keeps_records, steps }
    }
}

/// Every other step is interrupted.
fn undo_steps(dice: &mut Dice, seed: u64) -> Vec<(Step, Option<Duration>)> {
    let mut steps = vec![Step::RewindTree];
    for &part in PART_SETS[seed as usize % PART_SETS.len()] {
        // `--into-existing` refuses a topic with other records.
        let replaces = matches!(part, Part::Topic | Part::Application) || toss(dice);
        steps.insert(dice.within(0..steps.len() as u64 + 1) as usize, Step::RestorePart { part, replaces });
    }
    steps.insert(0, Step::RecordPoint { is_scheduled: seed.is_multiple_of(2) });
    steps.push(Step::ReplaceCluster);
    let kills =
        (seed..).map(|turn| turn.is_multiple_of(2).then(|| Duration::from_millis(dice.within(0..1_000))));
    steps.into_iter().zip(kills).collect()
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
        _ => Step::OmitOptions,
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

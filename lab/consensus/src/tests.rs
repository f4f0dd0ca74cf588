//! Both demonstrations from the outside: what their scenarios show, that nodes agree, and that a seed repeats a run.

use crate::DEMONSTRATIONS;
use crate::script::SCENARIOS;
use lab_timeline::{CellState, Timeline};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::Command;
use test_support::rounds;

fn run(name: &str, seed: u64, given: &[(&str, &str)]) -> Timeline {
    let demonstration = DEMONSTRATIONS.iter().find(|it| it.name == name).unwrap();
    let arguments = demonstration.arguments(seed, given.iter().copied()).unwrap();
    (demonstration.run)(&arguments).unwrap_or_else(|error| panic!("{name}, seed {seed}, {given:?}: {error}"))
}

fn says(timeline: &Timeline, words: &str) -> bool {
    timeline.steps.iter().any(|step| step.sentence.contains(words))
}

/// Any actions in any order, and then a repair and one more write.
fn wild_run(name: &str, seed: u64) -> Timeline {
    let actions = [
        "write",
        "write",
        "write 1",
        "write isolated",
        "snapshot",
        "crash leader",
        "crash 2",
        "restart",
        "restart 3",
        "isolate leader",
        "isolate follower",
        "heal",
        "heal",
    ];
    let mut rng = StdRng::seed_from_u64(seed);
    let mut faults = String::new();
    for _ in 0..rng.random_range(4..16) {
        faults += actions.choose(&mut rng).unwrap();
        faults += [", ", " and "].choose(&mut rng).unwrap();
    }
    faults += "heal and restart, write";
    let (nodes, loss) = (["3", "5"].choose(&mut rng).unwrap(), ["0", "0.1", "0.3"].choose(&mut rng).unwrap());
    run(name, seed, &[("faults", &faults), ("nodes", nodes), ("loss", loss)])
}

/// No two lanes ever show different final values at one index.
fn assert_agreement(timeline: &Timeline) {
    let mut values = BTreeMap::new();
    let cells = timeline.steps.iter().flat_map(|step| &step.lanes).flat_map(|lane| &lane.cells);
    for cell in cells.filter(|cell| cell.state == CellState::Settled) {
        let (index, value) = cell.label.split_once(':').unwrap();
        assert_eq!(*values.entry(index).or_insert(value), value, "{} at {index}", timeline.title);
    }
}

/// The run itself fails if two state machines differ; this checks the drawn logs too.
#[test]
fn nodes_agree_whatever_happens() {
    for (name, seeds) in [("raft", rounds(30, 8)), ("paxos", rounds(500, 150))] {
        let mut committed = 0.0;
        for seed in 0..seeds {
            let timeline = wild_run(name, seed);
            assert_agreement(&timeline);
            committed += timeline.results["committed"];
        }
        assert!(committed > seeds as f64, "{name} committed only {committed} writes");
    }
}

/// A hash of many runs of both demonstrations.
fn digest() -> String {
    let mut hasher = DefaultHasher::new();
    for seed in 100..rounds(115, 104) {
        format!("{:?}", ["raft", "paxos"].map(|name| wild_run(name, seed))).hash(&mut hasher);
    }
    format!("digest {:016x}", hasher.finish())
}

#[test]
#[ignore = "a_seed_repeats_a_run runs this in a process of its own"]
fn print_digest() {
    println!("{}", digest());
}

/// tokio draws other random numbers for each runtime and each process, and none of them may show.
#[test]
fn a_seed_repeats_a_run() {
    let mut other = Command::new(std::env::current_exe().unwrap());
    let other = other.args(["print_digest", "--ignored", "--nocapture"]).output().unwrap();
    let (here, there) = (digest(), String::from_utf8(other.stdout).unwrap());
    assert!(there.contains(&here), "{here}, but another process says: {there}");
    assert_eq!(here, digest());
    for name in ["raft", "paxos"] {
        assert_ne!(run(name, 1, &[]).steps, run(name, 2, &[]).steps);
    }
}

#[test]
fn scenarios_are_short_and_end_with_equal_logs() {
    for name in ["raft", "paxos"] {
        for scenario in SCENARIOS.iter().filter(|scenario| **scenario != "random") {
            let timeline = run(name, 1, &[("scenario", scenario)]);
            assert!((8..=60).contains(&timeline.steps.len()), "{}: {}", timeline.title, timeline.steps.len());
            let lanes = &timeline.steps.last().unwrap().lanes;
            assert_eq!(lanes.iter().filter(|lane| lane.role == "leader").count(), 1, "{}", timeline.title);
            assert!(
                lanes.iter().all(|lane| lane.fields.last() == lanes[0].fields.last()),
                "{}",
                timeline.title
            );
            let all = timeline.tables[0].rows.last().unwrap();
            assert_eq!(all[1], timeline.results["messages"].to_string());
        }
    }
}

#[test]
fn raft_scenarios_show_what_they_are_named_for() {
    for seed in 1..=5 {
        let results = |scenario, names: [&str; 2]| {
            let timeline = run("raft", seed, &[("scenario", scenario)]);
            names.map(|name| timeline.results[name])
        };
        assert_eq!(results("leader-crash", ["leaders", "committed"]), [2.0, 2.0], "seed {seed}");
        assert_eq!(results("partition", ["overwritten", "committed"]), [2.0, 2.0], "seed {seed}");
        assert_eq!(results("snapshot", ["snapshots", "committed"]), [1.0, 4.0], "seed {seed}");
        assert_eq!(results("duel", ["leaders", "committed"]), [1.0, 3.0], "seed {seed}");
    }
}

#[test]
fn paxos_differs_from_raft() {
    for seed in 1..=5 {
        let both = |scenario| ["raft", "paxos"].map(|name| run(name, seed, &[("scenario", scenario)]));
        let [raft, paxos] = both("holes");
        assert!(says(&paxos, "slot 2 stays a hole") && says(&paxos, "a no-op in slot 2"), "seed {seed}");
        assert_eq!([raft.results["committed"], paxos.results["committed"]], [2.0, 3.0], "seed {seed}");
        let [raft, paxos] = both("duel");
        assert!(
            says(&paxos, "duels") && paxos.results["elections"] > raft.results["elections"],
            "seed {seed}"
        );
    }
}

#[test]
fn a_minority_commits_nothing() {
    for name in ["raft", "paxos"] {
        let timeline = run(
            name,
            1,
            &[("faults", "crash follower and crash follower and write, write 3, crash isolated")],
        );
        assert_eq!([timeline.results["writes"], timeline.results["committed"]], [2.0, 0.0]);
        assert!(says(&timeline, "without a majority") && says(&timeline, "no isolated node to crash"));
    }
}

/// A write that a majority has stored may still commit after the majority is gone.
#[test]
fn losing_the_majority_rules_out_only_new_writes() {
    let timeline = run("raft", 1, &[("faults", "write and isolate follower and isolate follower")]);
    assert!(says(&timeline, "no new write can be committed") && says(&timeline, "commits entry 2"));
}

/// What the manual's page on Paxos says of this scenario.
#[test]
fn paxos_keeps_the_write_behind_a_hole_and_raft_deletes_it() {
    let [paxos, raft] = ["paxos", "raft"].map(|name| run(name, 1, &[("scenario", "holes")]));
    assert!(says(&paxos, "stays a hole") && says(&paxos, r#"a no-op in slot 2 and "c" in slot 3"#));
    assert!(says(&raft, r#"deletes its entries 3-4 ("b" and "c")"#));
}

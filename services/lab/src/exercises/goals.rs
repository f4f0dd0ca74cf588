//! Exercises in which the learner chooses some parameters of a demonstration, and its `results` decide.

use super::verdict::ExerciseVerdict;
use crate::validation::run_validated;
use lab_library::{DemonstrationRequest, find_demonstration};
use service_cli::Failure;
use std::collections::BTreeMap;

/// Something to achieve in a demonstration.
pub(super) struct DemonstrationGoal {
    pub(super) name: &'static str,
    pub(super) task: &'static str,
    demonstration: &'static str,
    /// The parameters that the task sets.
    fixed: &'static [(&'static str, &'static str)],
    /// The parameters that the learner may set.
    free: &'static [&'static str],
    /// The results that `is_reached` gets, in its order. One that the run lacks is NaN, which fails every comparison.
    figures: &'static [&'static str],
    is_reached: fn(&[f64]) -> bool,
    hint: &'static str,
}

pub(super) const GOALS: &[DemonstrationGoal] = &[
    DemonstrationGoal {
        name: "raft",
        task: "Get three entries overwritten.",
        demonstration: "raft",
        fixed: &[],
        free: &["faults"],
        figures: &["overwritten"],
        is_reached: |it| it[0] >= 3.0,
        hint: "Write to the isolated leader several times, joined by \"and\", before it steps down. Then write to the others, \
               and heal.",
    },
    DemonstrationGoal {
        name: "snapshots",
        task: "Among five nodes, make two receive a snapshot.",
        demonstration: "raft",
        fixed: &[("nodes", "5")],
        free: &["faults"],
        figures: &["snapshots"],
        is_reached: |it| it[0] >= 2.0,
        hint: "A node needs a snapshot only if it was away while the leader compacted. Five nodes can spare two.",
    },
    DemonstrationGoal {
        name: "paxos",
        task: "Among five nodes, have three leaders in turn, and commit three writes.",
        demonstration: "paxos",
        fixed: &[("nodes", "5")],
        free: &["faults"],
        figures: &["leaders", "committed"],
        is_reached: |it| it[0] >= 3.0 && it[1] >= 3.0,
        hint: "Each crash of a leader brings a new one, as long as three nodes run.",
    },
    DemonstrationGoal {
        name: "heartbeats",
        task: "Never have two leaders, and let node 3 lead in the end.",
        demonstration: "election",
        fixed: &[],
        free: &["quorum", "priorities"],
        figures: &["max_leaders", "final_leader"],
        is_reached: |it| it[0] == 1.0 && it[1] == 3.0,
        hint: "The quorum is none or majority. The priorities are five numbers with commas, and the highest leads.",
    },
    DemonstrationGoal {
        name: "gossip",
        task: "Inform 50 nodes within 300 ms, although a fifth of the messages is lost.",
        demonstration: "gossip",
        fixed: &[("nodes", "50"), ("loss", "0.2"), ("failures", "0")],
        free: &["fan-out", "interval"],
        figures: &["informed", "rumour_ms"],
        is_reached: |it| it[1] <= 300.0,
        hint: "More peers per round mean fewer rounds, and a shorter interval means faster rounds. With bad luck \
               the rumour dies out before it reaches the last node.",
    },
    DemonstrationGoal {
        name: "vector-clocks",
        task: "Make last-write-wins lose exactly four items.",
        demonstration: "vector-clocks",
        fixed: &[],
        free: &["writes"],
        figures: &["lww_lost"],
        is_reached: |it| it[0] == 4.0,
        hint: "The two sides write in turn, and the side that did not write last loses all its items.",
    },
    DemonstrationGoal {
        name: "clocks",
        task: "Find delays with which NTP makes the clock worse.",
        demonstration: "clocks",
        fixed: &[],
        free: &["request-delay", "reply-delay"],
        figures: &["skew_ms", "error_ms"],
        is_reached: |it| it[1] > it[0].abs(),
        hint: "The error after NTP is half the difference between the two delays. It must exceed the skew before.",
    },
    DemonstrationGoal {
        name: "replicas",
        task: "Get no stale read, and no read at the leader.",
        demonstration: "replicas",
        fixed: &[],
        free: &["reads"],
        figures: &["stale_reads", "leader_reads"],
        is_reached: |it| it[0] == 0.0 && it[1] == 0.0,
        hint: "A replica can wait for a write if the client names it. `flotilla lab replicas --help` lists the modes.",
    },
    DemonstrationGoal {
        name: "hashing",
        task: "Bring the ring's fullest node within 10% of the average.",
        demonstration: "hashing",
        fixed: &[],
        free: &["virtual-nodes"],
        figures: &["ring_imbalance"],
        is_reached: |it| it[0] <= 1.1,
        hint: "One arc is a matter of luck. The sum of many short arcs is close to the average.",
    },
];

impl DemonstrationGoal {
    pub(super) fn usage(&self) -> String {
        let flags = self.free.iter().map(|flag| format!(" --{flag} {}", flag.to_uppercase()));
        format!("{}{}", self.name, flags.collect::<String>())
    }

    /// Runs the demonstration with the learner's flags.
    pub(super) fn check(&self, words: &[String]) -> Result<ExerciseVerdict, Failure> {
        let usage = || Failure::Usage(format!("usage: flotilla lab exercise {}", self.usage()));
        let given = self.parse_flags(words).ok_or_else(usage)?;
        let demonstration = find_demonstration(self.demonstration).expect("a goal names a demonstration");
        let settings = self.fixed.iter().copied().chain(given);
        let experiment = DemonstrationRequest::new(demonstration, settings)?;
        let results = run_validated(&experiment).map_err(Failure::Usage)?.results;
        let figures =
            Vec::from_iter(self.figures.iter().map(|name| *results.get(*name).unwrap_or(&f64::NAN)));
        let (found, command) = (self.describe(&results), experiment.command_line());
        let hint = format!("{}\nYour run has {found}. {}\nWatch it: {command}", self.task, self.hint);
        Ok(ExerciseVerdict::solved_if((self.is_reached)(&figures), hint))
    }

    /// Accepts `--NAME VALUE` and `--NAME=VALUE`, for the free parameters only.
    fn parse_flags<'a>(&self, words: &'a [String]) -> Option<Vec<(&'a str, &'a str)>> {
        let (mut words, mut given) = (words.iter(), Vec::new());
        while let Some(word) = words.next() {
            let flag = word.strip_prefix("--")?;
            given.push(flag.split_once('=').or_else(|| Some((flag, words.next()?.as_str())))?);
        }
        given.iter().all(|(name, _)| self.free.contains(name)).then_some(given)
    }

    fn describe(&self, results: &BTreeMap<String, f64>) -> String {
        let figures = self.figures.iter().map(|name| match results.get(*name) {
            Some(value) => format!("{name} = {}", (value * 1_000.0).round() / 1_000.0),
            None => format!("no {name}"),
        });
        Vec::from_iter(figures).join(" and ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_free_parameters_can_be_set() {
        let gossip = GOALS.iter().find(|goal| goal.name == "gossip").unwrap();
        let count = |line: &str| {
            gossip.parse_flags(&Vec::from_iter(line.split_whitespace().map(str::to_owned))).map(|it| it.len())
        };
        assert_eq!([count(""), count("--fan-out 5 --interval=50")], [Some(0), Some(2)]);
        for line in ["--nodes 2", "--seed=2", "--fan-out", "5", "--", "--fan-out 5 5"] {
            assert_eq!(count(line), None, "{line}");
        }
    }
}

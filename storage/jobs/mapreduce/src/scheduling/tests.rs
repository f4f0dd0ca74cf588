//! Tests that a job completes from any state, with workers that die at the worst moments.

use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

const PLAN: JobPlan = JobPlan { attempt: 1, maps: 5, reducers: 3 };

/// A simulated job without real workers.
#[derive(Default)]
struct SimulatedJob {
    orders: Vec<(String, Task)>,
    runs: BTreeMap<u32, String>,
    outputs: BTreeSet<u32>,
    now_ms: u64,
}

impl SimulatedJob {
    fn next(&self) -> Vec<CoordinatorAction> {
        let Self { orders, runs, outputs, now_ms } = self;
        // All attempts start at cluster time 0.
        let started_ms = |state: &Task| matches!(state, Task::Running { .. }).then_some(0);
        let orders: Vec<SchedulableTask<'_>> = orders
            .iter()
            .map(|(name, state)| SchedulableTask { name, state, started_ms: started_ms(state) })
            .collect();
        next_actions(&JobSnapshot { orders: &orders, runs, outputs, now_ms: *now_ms })
    }

    /// Executes the next actions and returns the job's final state, if it has ended.
    fn step(&mut self) -> Option<JobState> {
        for next in self.next() {
            match next {
                CoordinatorAction::Submit { name, .. } => {
                    assert!(self.orders.iter().all(|(known, _)| *known != name), "{name} is new");
                    self.orders.push((name, Task::Waiting));
                }
                CoordinatorAction::Cancel(name) => self.set(&name, Task::Cancelled),
                CoordinatorAction::DiscardRuns(number, name) => {
                    assert_eq!(self.runs.remove(&number), Some(name));
                }
                CoordinatorAction::End(state, _) => return Some(state),
            }
        }
        None
    }

    fn set(&mut self, name: &str, state: Task) {
        self.orders.iter_mut().find(|(known, _)| known == name).expect("it was handed in").1 = state;
    }

    /// Completes a task as its executor would.
    fn complete_task(&mut self, at: usize, dice: &mut StdRng) {
        let name = self.orders[at].0.clone();
        let (step, number, turn) = parse_task_name(&name).unwrap();
        let mut result = PhaseTaskResult { took_ms: 100, ..PhaseTaskResult::default() };
        match step {
            JobPhase::Plan => result.plan = Some(PLAN),
            JobPhase::Map => drop(self.runs.entry(number).or_insert_with(|| format!("{name} {turn}"))),
            // One reducer in three finds that a worker and its runs are lost.
            JobPhase::Reduce if dice.random_bool(0.3) => {
                let gone = dice.random_range(0..PLAN.maps);
                result.lost = self.runs.get(&gone).map(|name| (gone, name.clone())).into_iter().collect();
            }
            JobPhase::Reduce => drop(self.outputs.insert(number)),
            JobPhase::Finish | JobPhase::Tidy => assert_eq!(self.outputs.len(), 3),
        }
        self.set(&name, Task::Done { result: json!(result) });
    }
}

/// For any order of completion and any lost runs, the job ends with all output, and no task name is submitted twice.
#[test]
fn jobs_end_whatever_is_lost() {
    for seed in 0..200 {
        let mut dice = StdRng::seed_from_u64(seed);
        let mut world = SimulatedJob::default();
        let mut steps = 0;
        while world.step().is_none_or(|state| {
            assert_eq!(state, JobState::Done, "seed {seed}");
            false
        }) {
            steps += 1;
            assert!(steps < 10_000, "seed {seed} goes on for ever");
            let open: Vec<usize> =
                (0..world.orders.len()).filter(|at| !world.orders[*at].1.is_over()).collect();
            if !open.is_empty() {
                world.complete_task(open[dice.random_range(0..open.len())], &mut dice);
            }
        }
        assert_eq!(world.outputs.len(), 3);
    }
}

/// A slow task gets a speculative execution once no other task is queued; the first to finish cancels the other.
#[test]
fn slow_tasks_run_twice() {
    let mut world = SimulatedJob::default();
    world.step();
    world.set(
        "plan",
        Task::Done { result: json!(PhaseTaskResult { plan: Some(PLAN), ..PhaseTaskResult::default() }) },
    );
    world.step();
    let mut dice = StdRng::seed_from_u64(1);
    (1..5).for_each(|at| world.complete_task(at, &mut dice));
    // Wall time, here a day ahead, plays no part.
    world.set("map/00004/1", Task::Running { worker: "w".into(), since_ms: 86_400_000 });
    world.now_ms = SLOW_MS_MIN;
    assert_eq!(world.next(), []);
    world.now_ms += 1;
    assert!(matches!(&world.next()[..], [CoordinatorAction::Submit { name, .. }] if name == "map/00004/2"));
    world.step();
    assert_eq!(world.next(), []);
    world.complete_task(6, &mut dice);
    assert_eq!(world.next()[0], CoordinatorAction::Cancel("map/00004/1".to_owned()));
}

/// A task that fails permanently fails the job with its reason.
#[test]
fn failures_end_jobs() {
    let mut world = SimulatedJob::default();
    world.step();
    world.set(
        "plan",
        Task::Done { result: json!(PhaseTaskResult { plan: Some(PLAN), ..PhaseTaskResult::default() }) },
    );
    world.step();
    world.set("map/00002/1", Task::Failed { why: "exit code 1".into() });
    let why = "map/00002/1: exit code 1".to_owned();
    assert_eq!(world.next(), [CoordinatorAction::End(JobState::Failed, Some(why))]);
}

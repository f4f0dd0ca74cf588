//! Machines that can be paused. Each has a tokio runtime of its own, and so its own tasks, timers and monotonic clock.
//!
//! One thread steps all runtimes in lockstep, a millisecond at a time, which is the resolution of tokio's timers. The
//! runtime of a paused machine is skipped: none of its tasks is polled and none of its timers fires. One more runtime,
//! the world, is never paused. It has the clients and the network, and its clock is the true time.

use crate::lock;
use raftstore::WallClockSource;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinError;
use tokio::time::{advance, sleep};

/// The true Unix time of the first step, in milliseconds.
pub(super) const START_MS: u64 = 1_700_000_000_000;

/// How long the wall clock of a frozen machine stays behind after the pause, in milliseconds.
const CLOCK_SYNC_DELAY_MS: u64 = 3_000;

const STEP: Duration = Duration::from_millis(1);

/// What a machine's clocks show after a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PauseKind {
    /// Both clocks have gone on, as after SIGSTOP
    Stop,
    /// The monotonic clock stood still and the wall clock has gone on, as after a suspend
    Suspend,
    /// Both clocks stood still, as in a paused virtual machine; the wall clock is corrected 3 s later
    Freeze,
}

impl PauseKind {
    /// Its name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Suspend => "suspend",
            Self::Freeze => "freeze",
        }
    }
}

/// The world and the machines in it.
pub(super) struct Lockstep {
    /// Dropped before the world, whose timers their connections use.
    machines: Vec<(Runtime, Machine)>,
    world: Runtime,
}

/// A handle of one machine, and its wall clock.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    runtime: Handle,
    state: Arc<Mutex<MachineState>>,
}

#[derive(Debug, Default)]
struct MachineState {
    /// The true time since the first step.
    elapsed_ms: u64,
    /// How far the wall clock was set from the true time.
    offset_ms: i64,
    pause: Option<PauseKind>,
    /// How far the monotonic clock jumps when the machine next runs.
    jump: Duration,
    /// How far the wall clock is behind after a freeze, and the `elapsed_ms` at which that is corrected.
    lag_ms: u64,
    sync_at_ms: u64,
}

impl Lockstep {
    /// A world with `machine_count` idle machines.
    pub(super) fn new(machine_count: usize) -> io::Result<Self> {
        let runtime = || Builder::new_current_thread().enable_time().start_paused(true).build();
        let machine = |_| {
            let runtime = runtime()?;
            let machine = Machine { runtime: runtime.handle().clone(), state: Arc::default() };
            Ok((runtime, machine))
        };
        Ok(Self { world: runtime()?, machines: (0..machine_count).map(machine).collect::<io::Result<_>>()? })
    }

    pub(super) fn machines(&self) -> Vec<Machine> {
        self.machines.iter().map(|(_, machine)| machine.clone()).collect()
    }

    /// Runs `scenario` in the world, and steps all machines until it ends.
    pub(super) fn run<T: Send + 'static>(
        &self,
        scenario: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, JoinError> {
        let scenario = self.world.spawn(scenario);
        while !scenario.is_finished() {
            for (runtime, machine) in &self.machines {
                let jump = lock(&machine.state).begin_step();
                if let Some(jump) = jump {
                    runtime.block_on(step(jump));
                }
            }
            self.world.block_on(step(Duration::ZERO));
            self.machines.iter().for_each(|(_, machine)| lock(&machine.state).elapsed_ms += 1);
        }
        self.world.block_on(scenario)
    }
}

/// Runs all tasks of the current runtime until they wait: tokio moves a paused clock only then.
async fn step(jump: Duration) {
    if !jump.is_zero() {
        advance(jump).await;
    }
    sleep(STEP).await;
}

impl Machine {
    /// Runs `task` on this machine, and every task that it spawns.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Stops the machine before its next step.
    pub(super) fn pause(&self, kind: PauseKind) {
        lock(&self.state).pause = Some(kind);
    }

    pub(super) fn resume(&self) {
        lock(&self.state).pause = None;
    }

    /// Sets the wall clock to the true time plus `offset_ms`.
    pub(super) fn set_clock(&self, offset_ms: i64) {
        lock(&self.state).offset_ms = offset_ms;
    }
}

impl WallClockSource for Machine {
    fn now_ms(&self) -> u64 {
        let state = lock(&self.state);
        (START_MS + state.elapsed_ms - state.lag_ms).saturating_add_signed(state.offset_ms)
    }
}

impl MachineState {
    /// How far the monotonic clock jumps before this step; `None` if the machine misses the step.
    fn begin_step(&mut self) -> Option<Duration> {
        match self.pause {
            Some(PauseKind::Stop) => self.jump += STEP,
            Some(PauseKind::Suspend) => {}
            Some(PauseKind::Freeze) => {
                self.lag_ms += 1;
                self.sync_at_ms = self.elapsed_ms + CLOCK_SYNC_DELAY_MS;
            }
            None => {
                if self.elapsed_ms > self.sync_at_ms {
                    self.lag_ms = 0;
                }
                return Some(std::mem::take(&mut self.jump));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    /// The true time, the monotonic clock and the wall clock, in milliseconds since the start, at each of the first
    /// `count` wake-ups of a task that sleeps a second at a time. Its machine is paused from 1.5 s to 3.5 s.
    fn wake_ups(kind: PauseKind, count: usize) -> Vec<(u128, u128, u64)> {
        let lockstep = Lockstep::new(1).expect("runtimes");
        let machine = lockstep.machines().remove(0);
        let (clock, (sender, mut receiver)) = (machine.clone(), mpsc::channel(1));
        machine.spawn(async move {
            let start = Instant::now();
            loop {
                sleep(Duration::from_secs(1)).await;
                let clocks = (start.elapsed().as_millis(), clock.now_ms() - START_MS);
                sender.send(clocks).await.expect("the world outlives the machine");
            }
        });
        let scenario = async move {
            let start = Instant::now();
            common::task::spawn(async move {
                sleep(Duration::from_millis(1_500)).await;
                machine.pause(kind);
                sleep(Duration::from_secs(2)).await;
                machine.resume();
            });
            let mut seen = Vec::new();
            while seen.len() < count {
                let (monotonic_ms, wall_ms) = receiver.recv().await.expect("the task goes on");
                seen.push((start.elapsed().as_millis(), monotonic_ms, wall_ms));
            }
            seen
        };
        lockstep.run(scenario).expect("no panic")
    }

    /// No timer of a stopped machine fires; overdue ones fire when it resumes, and both clocks show the gap.
    #[test]
    fn a_stop_shows_on_both_clocks() {
        assert_eq!(wake_ups(PauseKind::Stop, 2), [(1_000, 1_000, 1_000), (3_501, 3_501, 3_501)]);
    }

    /// The timers of a suspended machine keep their remaining time, and only the wall clock shows the gap.
    #[test]
    fn a_suspend_shows_on_the_wall_clock() {
        assert_eq!(wake_ups(PauseKind::Suspend, 2), [(1_000, 1_000, 1_000), (4_000, 2_000, 4_000)]);
    }

    /// No clock of a frozen machine shows the gap until the wall clock is corrected.
    #[test]
    fn a_freeze_shows_on_no_clock() {
        let seen = wake_ups(PauseKind::Freeze, 5);
        assert_eq!((seen[1], seen[3]), ((4_000, 2_000, 2_000), (6_000, 4_000, 4_000)));
        assert_eq!(seen[4], (7_000, 5_000, 7_000));
    }
}

//! The life of simulated processes: delays, pauses and death. Every effect of a node passes through [`Process`], so the tasks of a
//! dead process may linger, but achieve nothing.

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// Who dies at a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victims {
    /// The node that was about to take it.
    Actor,
    /// All nodes, as in a power failure.
    All,
}

/// What the processes of a run share.
pub(crate) struct World {
    pub(crate) random: Mutex<StdRng>,
    pub(crate) began: Instant,
    /// How far the cluster's time is ahead of the timers.
    pub(crate) skipped: Mutex<Duration>,
    /// The steps that are left before the kill.
    pub(crate) kill: Mutex<Option<(u64, Victims)>>,
    processes: Mutex<Vec<Arc<AtomicBool>>>,
}

impl World {
    pub(crate) fn new(seed: u64) -> Arc<Self> {
        let random = Mutex::new(StdRng::seed_from_u64(seed));
        Arc::new(Self {
            random,
            began: Instant::now(),
            skipped: Mutex::default(),
            kill: Mutex::new(None),
            processes: Mutex::default(),
        })
    }

    /// A number from 0 up to, but not including, `bound`.
    pub(crate) fn below(&self, bound: usize) -> usize {
        self.random.lock().random_range(0..bound)
    }
}

pub(crate) struct Process {
    pub(crate) world: Arc<World>,
    is_alive: Arc<AtomicBool>,
    paused_until: Mutex<Instant>,
}

impl Process {
    pub(crate) fn start(world: &Arc<World>) -> Arc<Self> {
        let is_alive = Arc::new(AtomicBool::new(true));
        world.processes.lock().push(is_alive.clone());
        Arc::new(Self { world: world.clone(), is_alive, paused_until: Mutex::new(Instant::now()) })
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.is_alive.load(SeqCst)
    }

    pub(crate) fn kill(&self) {
        self.is_alive.store(false, SeqCst);
    }

    pub(crate) fn pause(&self, duration: Duration) {
        *self.paused_until.lock() = Instant::now() + duration;
    }

    /// Returns once the process runs; never if it is dead.
    pub(crate) async fn wait_until_running(&self) {
        loop {
            let until = *self.paused_until.lock();
            if until <= Instant::now() {
                break;
            }
            sleep_until(until).await;
        }
        if !self.is_alive() {
            std::future::pending::<()>().await;
        }
    }

    /// Precedes a step: takes a random time, and may be where the process dies.
    pub(crate) async fn step(&self) {
        sleep(Duration::from_millis(self.world.below(4) as u64)).await;
        self.wait_until_running().await;
        let kill = self.world.kill.lock().take();
        match kill {
            Some((0, Victims::Actor)) => self.kill(),
            Some((0, Victims::All)) => {
                self.world.processes.lock().iter().for_each(|alive| alive.store(false, SeqCst))
            }
            Some((left, victims)) => *self.world.kill.lock() = Some((left - 1, victims)),
            None => {}
        }
        self.wait_until_running().await;
    }
}

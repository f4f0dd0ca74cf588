//! Measures for how long this process did not run: it was stopped by a signal, or its virtual machine was paused.
//!
//! Whatever is timed across a pause looks slow. A thread that does nothing but tick finds the gaps, so that callers can subtract
//! them before they blame a disk or a node. Without [`spawn_pause_detector`], as in a simulation, there are none.

use crate::locks::lock_mutex;
use std::io;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

/// How often the thread records that the process is running.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// A longer gap between two ticks is a pause.
const GAP_MAX: Duration = Duration::from_millis(250);

/// `None` until the thread is started.
static TICKS: Mutex<Option<PauseDetectorState>> = Mutex::new(None);

/// Starts the thread that detects pauses, once for the process.
///
/// # Errors
/// If the thread cannot be started.
pub fn spawn_pause_detector() -> io::Result<()> {
    let mut ticks = lock_mutex(&TICKS);
    if ticks.is_none() {
        thread::Builder::new().name("pause-detector".to_owned()).spawn(|| {
            loop {
                thread::park_timeout(TICK_INTERVAL);
                if let Some(ticks) = lock_mutex(&TICKS).as_mut() {
                    ticks.record_tick(real_now());
                }
            }
        })?;
        *ticks = Some(PauseDetectorState { last: real_now(), paused: Duration::ZERO });
    }
    Ok(())
}

/// A stopwatch that runs only while the process does not.
#[derive(Clone, Copy, Debug)]
pub struct ProcessPauseStopwatch(Duration);

impl ProcessPauseStopwatch {
    /// Starts at zero.
    pub fn start() -> Self {
        Self(total_pause_time())
    }

    /// For how long the process was paused since the start; each pause may count up to 100 ms too long.
    pub fn total_paused_time(self) -> Duration {
        total_pause_time().saturating_sub(self.0)
    }
}

struct PauseDetectorState {
    last: Instant,
    /// The sum of all pauses before `last`.
    paused: Duration,
}

impl PauseDetectorState {
    fn record_tick(&mut self, now: Instant) {
        *self = Self { last: now, paused: self.total_paused_at(now) };
    }

    /// Includes a pause that has just ended: the caller may wake before the thread does.
    fn total_paused_at(&self, now: Instant) -> Duration {
        let gap = now.saturating_duration_since(self.last);
        if gap > GAP_MAX { self.paused + gap } else { self.paused }
    }
}

fn total_pause_time() -> Duration {
    lock_mutex(&TICKS).as_ref().map_or(Duration::ZERO, |ticks| ticks.total_paused_at(real_now()))
}

#[expect(clippy::disallowed_methods, reason = "pauses happen in real time, and no simulation detects them")]
fn real_now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pause counts once, also before the thread has woken from it; a long time with regular ticks does not count.
    #[test]
    fn only_gaps_count() {
        let (start, pause) = (real_now(), Duration::from_secs(20));
        let mut ticks = PauseDetectorState { last: start, paused: Duration::ZERO };
        (1..=100).for_each(|tick| ticks.record_tick(start + TICK_INTERVAL * tick));
        assert_eq!(ticks.total_paused_at(ticks.last + GAP_MAX), Duration::ZERO);
        let resumed = ticks.last + pause;
        assert_eq!(ticks.total_paused_at(resumed), pause);
        ticks.record_tick(resumed);
        assert_eq!(ticks.total_paused_at(resumed + TICK_INTERVAL), pause);
    }
}

//! One grid for the timers of all groups in a process: those that are due within a line's width fire together.
//!
//! openraft gives every replica its own tick and spreads their phases. With hundreds of groups a node would wake thousands
//! of times a second, mostly for a single tick, and two groups' messages to one peer would take two writes. On the grid a
//! node wakes a few dozen times a second whatever the number of groups, and everything due in one wake-up is sent together.
//! The node's other periodic loops share the grid's origin; see [`proto::timer_grid`]. [`crate::consensus::ticker`] decides
//! whether a replica ticks at all.

use proto::timer_grid::{next_line, set_simulated_origin, time_since_line};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// The distance between two lines: a timer fires later than it is due by less than this.
const WIDTH: Duration = Duration::from_millis(20);

/// A shorter sleep is not a tick but a pause that a caller waits for, and is not aligned.
const SOON: Duration = Duration::from_millis(5);

/// The pause of a periodic loop: it ends within `period`, together with those of the node's other loops.
pub fn sleep_aligned(period: Duration) -> Sleep {
    sleep_until(next_line_after(Instant::now(), period))
}

/// Starts a grid for this thread now, so that a simulation sees the same lines in every run.
pub(super) fn reset_simulated_grid_origin() {
    set_simulated_origin(Instant::now().into_std());
}

/// The delay to add to `wait`, starting now, so that it ends on a grid line.
pub(crate) fn alignment_delay(wait: Duration) -> Duration {
    if wait < SOON {
        return Duration::ZERO;
    }
    let past = time_since_line((Instant::now() + wait).into_std(), WIDTH);
    if past.is_zero() { Duration::ZERO } else { WIDTH - past }
}

/// The first of the lines that are `width` apart after `moment`.
pub(crate) fn next_line_after(moment: Instant, width: Duration) -> Instant {
    next_line(moment.into_std(), width).into()
}

/// The pause of a loop that counts its rounds as time: it ends on the line nearest to `period` from now.
pub(crate) fn sleep_to_nearest_line(period: Duration) -> Sleep {
    sleep_until(next_line_after(Instant::now() + period / 2, period))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Deadlines move to the next line, by less than its width; what is on a line stays.
    #[tokio::test(start_paused = true)]
    async fn deadlines_meet_on_lines() {
        reset_simulated_grid_origin();
        let ms = Duration::from_millis;
        for (deadline, later) in [(20, 0), (21, 19), (39, 1), (40, 0), (1_000_001, 19)] {
            assert_eq!(alignment_delay(ms(deadline)), ms(later), "{deadline}");
        }
    }

    /// A task that waits from line to line wakes once at each, whatever the lines' distance.
    #[tokio::test(start_paused = true)]
    async fn lines_follow_each_other() {
        reset_simulated_grid_origin();
        let ms = Duration::from_millis;
        for (pass, until) in [(0, 200), (1, 199), (198, 1), (1, 200), (250, 150)] {
            tokio::time::advance(ms(pass)).await;
            assert_eq!(next_line_after(Instant::now(), ms(200)) - Instant::now(), ms(until), "{pass}");
        }
    }

    /// A pause that a caller waits for is not drawn out.
    #[tokio::test(start_paused = true)]
    async fn short_pauses_stay() {
        reset_simulated_grid_origin();
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(alignment_delay(Duration::from_micros(1)), Duration::ZERO);
        assert_eq!(alignment_delay(Duration::from_millis(4)), Duration::ZERO);
        assert_eq!(alignment_delay(Duration::from_millis(5)), Duration::from_millis(14));
    }
}

//! The pause of a service's periodic loop, on the node's [timer grid](proto::timer_grid).

use proto::timer_grid::next_line;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// Sleeps for at most `period`, until the node's other periodic loops wake too. Not for backoffs: it may end at once.
pub fn sleep_aligned(period: Duration) -> Sleep {
    sleep_until(next_line(Instant::now().into_std(), period).into())
}

//! The pause of a periodic loop, on the node's [timer grid](proto::timer_grid).

use proto::timer_grid::next_line;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Sleeps for at most `period`, until the node's other periodic loops wake too.
pub(crate) async fn sleep_aligned(period: Duration) {
    sleep_until(next_line(Instant::now().into_std(), period).into()).await;
}

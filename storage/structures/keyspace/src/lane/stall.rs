//! A write that takes long must not hold up the lane's later units.

use crate::outage::STALL_TIME;
use std::pin::pin;
use tokio::time::timeout;

/// Awaits a write, and calls `on_stall` if it takes so long that later units must not wait for it.
pub(super) async fn reporting_stall<T>(
    write: impl Future<Output = T>,
    on_stall: &mut (dyn FnMut() + Send),
) -> T {
    let mut write = pin!(write);
    if let Ok(output) = timeout(STALL_TIME, &mut write).await {
        return output;
    }
    on_stall();
    write.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    /// A slow write of reservations frees the lane after the stall time, and is not cancelled.
    #[tokio::test(start_paused = true)]
    async fn slow_reservations_free_the_lane() {
        let (begun, mut stalls) = (Instant::now(), Vec::new());
        for time in [STALL_TIME / 2, 5 * STALL_TIME] {
            reporting_stall(sleep(time), &mut || stalls.push(begun.elapsed())).await;
        }
        assert_eq!((stalls, begun.elapsed()), (vec![3 * STALL_TIME / 2], 11 * STALL_TIME / 2));
    }
}

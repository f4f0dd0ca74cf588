//! The time of day by which tokens expire: this machine's wall clock, corrected to the time that most nodes agree on.
//!
//! A correction describes the wall clock at the moment when it was measured. The wall clock may step right after that, so the
//! corrected time advances with the monotonic clock until the next correction arrives.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long the monotonic clock stands in for the wall clock after a correction. It stops while a machine is suspended, so a
/// node that receives no further corrections returns to its wall clock and the last offset.
const ANCHOR_AGE_MAX: Duration = Duration::from_secs(30);

/// The time by which tokens expire. Without a correction it is the wall clock itself.
#[derive(Debug, Default)]
pub(crate) struct TokenExpiryClock(Mutex<Option<WallClockCorrection>>);

#[derive(Debug)]
struct WallClockCorrection {
    offset_ms: i64,
    /// The first corrected reading after the correction arrived, and when it was taken.
    anchor: Option<(u64, Instant)>,
}

impl TokenExpiryClock {
    pub(crate) fn set_offset(&self, offset_ms: i64) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(WallClockCorrection { offset_ms, anchor: None });
    }

    /// The corrected time, given that the wall clock shows `local_ms` now.
    pub(crate) fn corrected_now_ms(&self, local_ms: u64) -> u64 {
        let mut correction = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(WallClockCorrection { offset_ms, anchor }) = &mut *correction else { return local_ms };
        let corrected_ms = local_ms.saturating_add_signed(*offset_ms);
        let (anchor_ms, anchored) = *anchor.get_or_insert_with(|| (corrected_ms, Instant::now()));
        match anchored.elapsed() {
            age if age <= ANCHOR_AGE_MAX => anchor_ms.saturating_add(age.as_millis() as u64),
            _ => corrected_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    /// A step of the wall clock between two corrections does not move the corrected time.
    #[tokio::test(start_paused = true)]
    async fn steps_between_corrections_are_ignored() {
        let clock = TokenExpiryClock::default();
        assert_eq!(clock.corrected_now_ms(9_000), 9_000);
        clock.set_offset(-4_000);
        assert_eq!(clock.corrected_now_ms(9_000), 5_000);
        advance(Duration::from_secs(1)).await;
        assert_eq!((clock.corrected_now_ms(7_210_000), clock.corrected_now_ms(0)), (6_000, 6_000));
        clock.set_offset(-7_204_000);
        assert_eq!(clock.corrected_now_ms(7_210_000), 6_000);
    }

    /// A node that receives no more corrections follows its wall clock with the last offset.
    #[tokio::test(start_paused = true)]
    async fn the_last_offset_stays() {
        let clock = TokenExpiryClock::default();
        clock.set_offset(500);
        assert_eq!(clock.corrected_now_ms(1_000), 1_500);
        advance(ANCHOR_AGE_MAX + Duration::from_millis(1)).await;
        assert_eq!(clock.corrected_now_ms(900_000), 900_500);
    }
}

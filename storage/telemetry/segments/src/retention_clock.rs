//! The time by which old data is deleted. A time of day that jumps forward would delete data early, so retention follows such a
//! jump only after it has lasted for a day of cluster time, which never jumps.

use crate::access::{StoreContext, decode};
use bincode::{Decode, Encode};
use client::ClusterTime;
use parking_lot::Mutex;
use proto::{Error, IntoError};

/// A smaller difference is an ordinary correction.
const JUMP_MS_MIN: i64 = 3_600_000;

const PROBATION_MS: u64 = 86_400_000;

/// The value of the key `clock`. An offset is the time of day minus the cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct TrustedClockOffset {
    trusted_offset_ms: i64,
    /// A much higher offset, and the cluster time since which it has been seen.
    jump: Option<(i64, u64)>,
}

/// Remembers the stored record, so that a steady clock costs no request.
#[derive(Default)]
pub(crate) struct RetentionClock(Mutex<Option<TrustedClockOffset>>);

impl TrustedClockOffset {
    fn trusting(offset_ms: i64) -> Self {
        Self { trusted_offset_ms: offset_ms, jump: None }
    }

    fn after_reading(self, time: ClusterTime) -> Self {
        let offset_ms = time.wall_offset_ms();
        let is_near = |other_ms: i64| offset_ms.abs_diff(other_ms) < JUMP_MS_MIN.unsigned_abs();
        match self.jump.filter(|(jumped_ms, _)| is_near(*jumped_ms)) {
            _ if is_near(self.trusted_offset_ms) => Self::trusting(self.trusted_offset_ms),
            // A step back only keeps data longer.
            _ if offset_ms < self.trusted_offset_ms => Self::trusting(offset_ms),
            Some((_, since_ms)) if time.has_passed(since_ms + PROBATION_MS) => Self::trusting(offset_ms),
            Some(_) => self,
            None => Self { jump: Some((offset_ms, time.latest_ms())), ..self },
        }
    }

    fn now_ms(self, time: ClusterTime) -> u64 {
        let held_back_ms =
            if self.jump.is_some() { time.wall_offset_ms().abs_diff(self.trusted_offset_ms) } else { 0 };
        time.agreed_unix_ms().saturating_sub(held_back_ms)
    }
}

impl RetentionClock {
    pub(crate) async fn now_ms(&self, access: &StoreContext) -> Result<u64, Error> {
        let time = access.reader.time().await.map_err(IntoError::into_error)?;
        if let Some(steady) = self.0.lock().filter(|record| record.after_reading(time) == *record) {
            return Ok(steady.now_ms(time));
        }
        let key = access.keys.clock();
        let stored = access.client.get(&key).await.map_err(IntoError::into_error)?;
        let stored: Option<TrustedClockOffset> =
            stored.map(|value| decode(key.as_bytes(), &value.bytes)).transpose()?;
        let record =
            stored.unwrap_or(TrustedClockOffset::trusting(time.wall_offset_ms())).after_reading(time);
        if stored != Some(record) {
            // Without a condition: a late write of an older record only prolongs a probation.
            // Retention must continue on a node that refuses new data. Such a node accepts bookkeeping beside a deletion, even
            // that of an absent key: no key is the bare root.
            access
                .client
                .transaction()
                .put(&key, proto::encode(&record))
                .delete(&access.keys.root)
                .commit()
                .await
                .map_err(IntoError::into_error)?;
        }
        *self.0.lock() = Some(record);
        Ok(record.now_ms(time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_jump_that_lasts_a_day_ages_data() {
        const HOUR: u64 = 3_600_000;
        let mut record = TrustedClockOffset::trusting(0);
        let mut read = |cluster_hours: u64, offset_hours: i64| {
            let time =
                ClusterTime::new(cluster_hours * HOUR, cluster_hours * HOUR, offset_hours * HOUR as i64);
            record = record.after_reading(time);
            record.now_ms(time) / HOUR
        };
        assert_eq!([read(10, 0), read(11, 90_000), read(12, 0)], [10, 11, 12]);
        assert_eq!([read(30, 90_000), read(53, 90_000), read(54, 90_000)], [30, 53, 90_054]);
        assert_eq!(read(55, 0), 55);
    }
}

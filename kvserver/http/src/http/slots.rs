//! Limits concurrent connections, because each takes a descriptor that storage and peers also need. When all slots are
//! taken, the longest-idle connection is evicted for a new one.
//!
//! A connection with a request or response in progress is never evicted. An evicted peer sees a close, as after an idle
//! timeout.

use crate::http::activity::ConnectionActivity;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

/// The minimum idle time before eviction, so that bytes the peer just sent have arrived.
const IDLE_MIN: Duration = Duration::from_millis(100);

/// How long a new connection waits for a slot: a few times the minimum idle time.
const WAIT_MAX: Duration = Duration::from_millis(400);

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct ConnectionLimiter {
    free: Arc<Semaphore>,
    taken: Mutex<ConnectionSlotTable>,
}

#[derive(Debug, Default)]
struct ConnectionSlotTable {
    /// The open connections, by slot number.
    connections: BTreeMap<u64, Arc<ConnectionActivity>>,
    next: u64,
    /// How many connections wait for a slot.
    waiting: usize,
}

/// A connection's slot; released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    pub(crate) activity: Arc<ConnectionActivity>,
    number: u64,
    slots: Arc<ConnectionLimiter>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionLimiter {
    pub(crate) fn new(connections_max: usize) -> Arc<Self> {
        Arc::new(Self { free: Arc::new(Semaphore::new(connections_max)), taken: Mutex::default() })
    }

    /// Whether a new connection must displace another.
    pub(crate) fn is_full(&self) -> bool {
        self.free.available_permits() == 0
    }

    /// Acquires a slot; `None` if none became free in time.
    pub(crate) async fn acquire(self: &Arc<Self>) -> Option<ConnectionSlot> {
        let permit = match Arc::clone(&self.free).try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => timeout(WAIT_MAX, self.wait_for_slot()).await.ok()?,
        };
        let activity = Arc::new(ConnectionActivity::new());
        let mut taken = self.lock_slot_table();
        let number = taken.next;
        taken.next += 1;
        taken.connections.insert(number, Arc::clone(&activity));
        Some(ConnectionSlot { activity, number, slots: Arc::clone(self), _permit: permit })
    }

    /// Waits for a slot, evicting until as many connections are closing as are waiting. Freed slots go to waiters in FIFO
    /// order.
    async fn wait_for_slot(&self) -> OwnedSemaphorePermit {
        self.lock_slot_table().waiting += 1;
        let _waits = SlotWaiterGuard(self);
        let mut freed = std::pin::pin!(Arc::clone(&self.free).acquire_owned());
        loop {
            self.lock_slot_table().evict_for_waiters();
            tokio::select! {
                biased;
                permit = &mut freed => return permit.expect("the semaphore is never closed"),
                () = sleep(IDLE_MIN / 4) => {}
            }
        }
    }

    /// Evicts the longest-idle connection, if any.
    pub(crate) fn evict_idlest(&self) {
        self.lock_slot_table().evict_idlest();
    }

    /// Closes each connection after its current response.
    pub(crate) fn evict_all(&self) {
        self.lock_slot_table().connections.values().for_each(|activity| activity.close_after_response());
    }

    fn lock_slot_table(&self) -> MutexGuard<'_, ConnectionSlotTable> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConnectionSlotTable {
    /// Evicts one more connection if fewer are closing than waiting.
    fn evict_for_waiters(&self) {
        if self.connections.values().filter(|activity| activity.is_evicted()).count() < self.waiting {
            self.evict_idlest();
        }
    }

    fn evict_idlest(&self) {
        let resting =
            self.connections.values().filter_map(|activity| Some((activity.idle_since()?, activity)));
        if let Some((since, activity)) = resting.min_by_key(|(since, _)| *since)
            && since + IDLE_MIN <= Instant::now()
        {
            activity.close_after_response();
        }
    }
}

/// Counts a waiter until dropped.
struct SlotWaiterGuard<'a>(&'a ConnectionLimiter);

impl Drop for SlotWaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.lock_slot_table().waiting -= 1;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.slots.lock_slot_table().connections.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::task::SpawnBoxed;

    /// The longest-idle connection is evicted for a new one; busy ones stay, and a waiter without a slot times out.
    #[tokio::test(start_paused = true)]
    async fn the_idlest_leaves() {
        let places = ConnectionLimiter::new(2);
        let busy = places.acquire().await.unwrap();
        busy.activity.begin_request();
        let idle = places.acquire().await.unwrap();
        let (came, next) = (Instant::now(), places.clone());
        let next = common::task::spawn(async move { next.acquire().await });
        let leaves = async {
            while !idle.activity.is_evicted() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        leaves.await;
        assert!(came.elapsed() >= IDLE_MIN);
        drop(idle);
        let third = next.await.unwrap().expect("a place was given up");
        third.activity.begin_request();
        assert!(places.acquire().await.is_none() && !busy.activity.is_evicted());
        drop((busy, third));
        assert!(places.acquire().await.is_some());
    }

    /// One connection is evicted per waiter, in whatever order the waiters poll, so all get a slot.
    #[tokio::test(start_paused = true)]
    async fn all_who_wait_find_a_place() {
        let places = ConnectionLimiter::new(4);
        let mut tasks = tokio::task::JoinSet::new();
        for number in 0..40 {
            sleep(Duration::from_millis(number % 3)).await;
            let places = places.clone();
            tasks.spawn_boxed(async move {
                let place = places.acquire().await.expect("somebody leaves in time");
                while !place.activity.is_evicted() {
                    sleep(Duration::from_millis(1)).await;
                }
            });
            while tasks.len() > 8 {
                tasks.join_next().await.unwrap().unwrap();
            }
        }
    }
}

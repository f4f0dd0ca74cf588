//! openraft's watch channel, waking waiters in FIFO order.
//!
//! tokio's channel spreads its waiters by a random number of the runtime, which no seed controls. The wake-up order decides
//! which of two followers is sent an entry first, and with it the whole simulated run. So waiters here use one queue, which
//! is also cheaper than tokio's eight: openraft sends in each iteration of its core.

use super::change_signal::ChangeSignal;
use openraft::OptionalSend;
use openraft::OptionalSync;
use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// See the module.
#[derive(Debug)]
pub struct OrderedWatch;

/// State shared by senders and receivers.
struct WatchChannelState<T> {
    value: RwLock<T>,
    /// Changes are counted under the value's lock.
    signal: ChangeSignal,
    senders: AtomicUsize,
    receivers: AtomicUsize,
}

impl<T> WatchChannelState<T> {
    // A lock is poisoned where `modify` of a sender panicked: openraft's task has ended by that, and its watchers
    // must see the last value and then the end.
    fn lock_read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_write(&self) -> RwLockWriteGuard<'_, T> {
        self.value.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn new_sender(self: &Arc<Self>) -> Sender<T> {
        self.senders.fetch_add(1, Ordering::Relaxed);
        Sender(self.clone())
    }

    /// A receiver that has seen the changes up to `seen`.
    fn new_receiver(self: &Arc<Self>, seen: u64) -> Receiver<T> {
        self.receivers.fetch_add(1, Ordering::Relaxed);
        Receiver { shared: self.clone(), seen }
    }
}

/// The sending side of an [`OrderedWatch`].
pub struct Sender<T>(Arc<WatchChannelState<T>>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.new_sender()
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.signal.close();
        }
    }
}

/// The receiving side of an [`OrderedWatch`].
pub struct Receiver<T> {
    shared: Arc<WatchChannelState<T>>,
    /// The version whose value was seen.
    seen: u64,
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.new_receiver(self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(WatchChannelState {
            value: RwLock::new(init),
            signal: ChangeSignal::default(),
            senders: AtomicUsize::new(0),
            receivers: AtomicUsize::new(0),
        });
        (shared.new_sender(), shared.new_receiver(0))
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::Acquire) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            // The old value is dropped after the lock is released.
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        let mut value = self.0.lock_write();
        let modified = modify(&mut value);
        if modified {
            self.0.signal.record_change();
        }
        drop(value);
        if modified {
            self.0.signal.wake_waiters();
        }
        modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.lock_read()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.new_receiver(self.0.signal.version())
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        self.shared.signal.changed(&mut self.seen)
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.lock_read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.lock_read();
        self.seen = self.shared.signal.version();
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    /// A change wakes waiters in FIFO order, and closing the channel wakes them too.
    #[tokio::test]
    async fn waiters_are_woken_in_their_order() {
        for _ in 0..10 {
            let (sender, receiver) = OrderedWatch::channel(0);
            let order = Arc::new(Mutex::new(Vec::new()));
            let tasks: Vec<_> = (0..20)
                .map(|number| {
                    let (mut receiver, order) = (receiver.clone(), order.clone());
                    common::task::spawn(async move {
                        receiver.changed().await.unwrap();
                        order.lock().unwrap().push(number);
                        receiver.changed().await.unwrap_err();
                    })
                })
                .collect();
            tokio::task::yield_now().await;
            sender.send(1).unwrap();
            tokio::task::yield_now().await;
            assert_eq!(*order.lock().unwrap(), (0..20).collect::<Vec<_>>());
            drop(sender);
            for task in tasks {
                task.await.unwrap();
            }
        }
    }

    /// A change that no receiver has seen is reported although the sender is gone.
    #[tokio::test]
    async fn the_last_change_is_not_lost() {
        let (sender, mut receiver) = OrderedWatch::channel(0);
        sender.send(1).unwrap();
        drop(sender);
        receiver.changed().await.unwrap();
        assert_eq!(*receiver.borrow_and_update(), 1);
        receiver.changed().await.unwrap_err();
    }

    /// A value sent without receivers is returned, and a later receiver waits for the next value sent.
    #[tokio::test]
    async fn a_value_without_receivers_is_returned() {
        let (sender, receiver) = OrderedWatch::channel(0);
        let other = receiver.clone();
        drop(receiver);
        sender.send(1).unwrap();
        drop(other);
        assert_eq!(sender.send(2).unwrap_err().0, 2);
        let mut late = sender.subscribe();
        assert_eq!(*late.borrow_watched(), 1);
        assert!(!sender.send_if_different(1));
        sender.send(3).unwrap();
        late.changed().await.unwrap();
        assert_eq!(*late.borrow_watched(), 3);
    }

    /// A waiter on another thread misses no change, whenever it happens.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wake_up_is_lost_between_threads() {
        let (sender, mut receiver) = OrderedWatch::channel(0_u32);
        let (answer, mut answered) = OrderedWatch::channel(0_u32);
        let echo = common::task::spawn(async move {
            while receiver.changed().await.is_ok() {
                let seen = *receiver.borrow_and_update();
                answer.send(seen).unwrap();
            }
        });
        for round in 1..=20_000 {
            sender.send(round).unwrap();
            answered.wait_until_ge(&round).await.unwrap();
        }
        drop(sender);
        echo.await.unwrap();
        // An answer that was there before it was waited for has been read, but its change is still to be seen.
        drop(answered.borrow_and_update());
        answered.changed().await.unwrap_err();
    }
}

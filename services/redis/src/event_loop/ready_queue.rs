//! Tells an event loop which of its connections have been woken, without a task for each.

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

/// The slots that have been woken, oldest first, each at most once.
#[derive(Default)]
pub(super) struct ReadyQueue {
    slots: Mutex<VecDeque<Arc<SlotSignal>>>,
    task: AtomicWaker,
}

/// Queues one slot when it is woken. The queue holds it in turn, so the link back is weak.
struct SlotSignal {
    index: usize,
    is_queued: AtomicBool,
    queue: std::sync::Weak<ReadyQueue>,
}

impl ReadyQueue {
    /// A waker that queues `index`.
    pub(super) fn waker_for(self: &Arc<Self>, index: usize) -> Waker {
        Arc::new(SlotSignal { index, is_queued: AtomicBool::new(false), queue: Arc::downgrade(self) }).into()
    }

    /// Takes up to `count` slots, and wakes `task` when the next one is queued. Returns whether more are waiting.
    pub(super) fn take(&self, count: usize, task: &Waker, taken: &mut Vec<usize>) -> bool {
        self.task.register(task);
        let mut slots = self.slots.lock();
        let count = count.min(slots.len());
        for signal in slots.drain(..count) {
            // A swap, so that the loop sees whatever preceded a wake-up that found the slot queued.
            signal.is_queued.swap(false, Ordering::AcqRel);
            taken.push(signal.index);
        }
        !slots.is_empty()
    }
}

impl Wake for SlotSignal {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel)
            && let Some(queue) = self.queue.upgrade()
        {
            queue.slots.lock().push_back(self);
            queue.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Slots come out in the order of their first wake-ups, once each, and can be woken again as soon as they are taken.
    #[test]
    fn slots_take_turns() {
        let queue = Arc::<ReadyQueue>::default();
        let wakers = [0, 1, 2].map(|index| queue.waker_for(index));
        let take = |count| {
            let mut taken = Vec::new();
            (queue.take(count, Waker::noop(), &mut taken), taken)
        };
        [2, 0, 2, 1].iter().for_each(|index| wakers[*index].wake_by_ref());
        assert_eq!(take(2), (true, vec![2, 0]));
        [2, 1].iter().for_each(|index| wakers[*index].wake_by_ref());
        assert_eq!((take(9), take(9)), ((false, vec![1, 2]), (false, vec![])));
    }
}

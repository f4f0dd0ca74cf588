//! openraft's bounded channel: tokio's, with a shorter path for a send that finds capacity.
//!
//! One write sends about 30 messages. tokio's `send` builds a future that can wait, and copies the message into it and out again.

use openraft::OptionalSend;
use openraft::async_runtime::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use std::ops::RangeInclusive;
use tokio::sync::{Semaphore, mpsc};

/// See the module.
pub struct BoundedMpsc;

/// One end of a tokio channel, wrapped to implement openraft's traits.
#[derive(Clone)]
pub struct ChannelEnd<E>(E);

impl Mpsc for BoundedMpsc {
    type Sender<T: OptionalSend> = ChannelEnd<mpsc::Sender<T>>;
    type Receiver<T: OptionalSend> = ChannelEnd<mpsc::Receiver<T>>;
    type WeakSender<T: OptionalSend> = ChannelEnd<mpsc::WeakSender<T>>;

    fn channel<T: OptionalSend>(buffer: usize) -> (Self::Sender<T>, Self::Receiver<T>) {
        let (sender, receiver) = mpsc::channel(buffer);
        (ChannelEnd(sender), ChannelEnd(receiver))
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=Semaphore::MAX_PERMITS
    }
}

impl<T: OptionalSend> MpscSender<BoundedMpsc, T> for ChannelEnd<mpsc::Sender<T>> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        // As with tokio's `send`, a task that never has to wait still yields to the others.
        tokio::task::coop::consume_budget().await;
        // This overtakes no sender: tokio gives freed capacity to the waiting ones first.
        let mut permit = self.0.try_reserve().ok();
        if permit.is_none() {
            permit = Box::pin(self.0.reserve()).await.ok();
        }
        let Some(permit) = permit else { return Err(SendError(message)) };
        permit.send(message);
        Ok(())
    }

    fn downgrade(&self) -> ChannelEnd<mpsc::WeakSender<T>> {
        ChannelEnd(self.0.downgrade())
    }
}

impl<T: OptionalSend> MpscReceiver<T> for ChannelEnd<mpsc::Receiver<T>> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        std::future::poll_fn(move |context| self.0.poll_recv(context))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.try_recv().map_err(|error| match error {
            mpsc::error::TryRecvError::Empty => TryRecvError::Empty,
            mpsc::error::TryRecvError::Disconnected => TryRecvError::Disconnected,
        })
    }
}

impl<T: OptionalSend> MpscWeakSender<BoundedMpsc, T> for ChannelEnd<mpsc::WeakSender<T>> {
    fn upgrade(&self) -> Option<ChannelEnd<mpsc::Sender<T>>> {
        self.0.upgrade().map(ChannelEnd)
    }
}

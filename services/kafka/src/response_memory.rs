//! The memory of one response, from before it is built until it is written.

use crate::codec::Encoder;
use service_host::{MemoryAccount, MemoryError, Reservation};
use tokio::sync::Mutex;

/// A connection has one response at a time, and this much of it is outside the budget, so that heartbeats never wait.
const UNRESERVED_BYTES: usize = 32 << 10;

pub(crate) struct ResponseMemory {
    pub(crate) account: MemoryAccount,
    reserved: Mutex<ReservedBytes>,
}

struct ReservedBytes {
    /// What the handler has announced. One refusal answers for the rest of the request, since each takes a wait.
    announced: Result<usize, MemoryError>,
    reservation: Reservation,
}

impl ResponseMemory {
    pub(crate) fn new(account: MemoryAccount) -> Self {
        Self {
            reserved: Mutex::new(ReservedBytes { announced: Ok(0), reservation: account.empty() }),
            account,
        }
    }

    /// Call it before the response grows by `bytes`.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<(), MemoryError> {
        let ReservedBytes { announced, reservation } = &mut *self.reserved.lock().await;
        let total = (*announced)? + bytes;
        *announced = grow_to(reservation, total).await.map(|()| total);
        announced.map(drop)
    }

    /// Takes over a reservation for a part of the response.
    pub(crate) async fn keep(&self, reservation: Reservation) {
        self.reserved.lock().await.reservation.merge(reservation);
    }

    /// Gives the finished response a reservation of its size.
    pub(crate) async fn attach_to(self, response: &mut Encoder) -> Result<(), MemoryError> {
        let mut reservation = self.reserved.into_inner().reservation;
        grow_to(&mut reservation, response.held_bytes()).await?;
        reservation.shrink_to(response.held_bytes());
        response.memory = Some(reservation);
        Ok(())
    }
}

async fn grow_to(reservation: &mut Reservation, bytes: usize) -> Result<(), MemoryError> {
    match bytes.saturating_sub(reservation.units() + UNRESERVED_BYTES) {
        0 => Ok(()),
        missing => reservation.grow(missing).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::WireField;
    use service_host::{MemoryClass, RequestMemory};

    /// A large response is counted until it is dropped, even if its handler announced nothing. A small one is free.
    #[tokio::test]
    async fn unsent_responses_are_counted() {
        let account = RequestMemory::with_capacity(1 << 20).account("test", MemoryClass::Read);
        for (bytes, held) in [(100_000, Some(100_004 - UNRESERVED_BYTES)), (100, Some(0)), (2 << 20, None)] {
            let mut response = Encoder::new(0, false);
            bytes::Bytes::from(vec![0; bytes]).encode(&mut response);
            let attached = ResponseMemory::new(account.clone()).attach_to(&mut response).await;
            assert_eq!(attached.ok().map(|()| account.held_bytes()), held);
        }
    }
}

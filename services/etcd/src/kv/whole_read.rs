//! Tries to read a response in one go, which takes the fewest queries. It gives up once the response proves large or memory is
//! short; the caller then streams it.

use crate::exchange::Responses;
use crate::status::Status;
use access::{MemoryAccount, Reservation};
use client::{Code, Error, ScanMeter, with_scan_meter};
use http_routes::UNCOUNTED_BYTES_MAX;
use service_host::client_rejection;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::Mutex;

struct WholeReadMeter {
    account: MemoryAccount,
    copies: usize,
    bytes_max: usize,
    state: Mutex<WholeReadState>,
}

struct WholeReadState {
    memory: Reservation,
    has_given_up: bool,
}

/// The result of `reading`, and the memory for a response with it; `None` if it has to be streamed. `bytes_max` includes the
/// pages that are in flight.
pub(super) async fn read_whole<T>(
    responses: &Responses<'_>,
    bytes_max: usize,
    reading: Pin<&mut (dyn Future<Output = Result<T, Status>> + Send + '_)>,
) -> Result<Option<(T, Reservation)>, Status> {
    let (account, copies) = (responses.account.clone(), responses.encoding.copies());
    let state = Mutex::new(WholeReadState { memory: account.empty(), has_given_up: false });
    let meter = Arc::new(WholeReadMeter { account, copies, bytes_max: copies * bytes_max, state });
    let result = with_scan_meter(meter.clone(), reading).await;
    let mut state = meter.state.lock().await;
    if state.has_given_up {
        return Ok(None);
    }
    Ok(Some((result?, state.memory.split(usize::MAX))))
}

impl WholeReadMeter {
    /// Only a read that holds nothing waits.
    async fn grow(&self, memory: &mut Reservation, more: usize) -> bool {
        if self.grow_at_once(memory, more) {
            return true;
        }
        if memory.units() > 0 {
            return false;
        }
        memory.merge(Box::pin(self.account.reserve_without_deadline(more..=more)).await);
        true
    }

    fn grow_at_once(&self, memory: &mut Reservation, more: usize) -> bool {
        if memory.units() + more > self.bytes_max {
            return false;
        }
        if more <= self.copies * UNCOUNTED_BYTES_MAX {
            return memory.grow_if_free(more);
        }
        // Unlike growth, a new reservation does not pass the queue.
        let mut added = self.account.empty();
        let is_granted = added.grow_if_free(more);
        memory.merge(added);
        is_granted
    }
}

impl ScanMeter for WholeReadMeter {
    fn resize(
        &self,
        from: usize,
        to: usize,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + Sync + '_>> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            drop(state.memory.split(self.copies * from.saturating_sub(to)));
            if to > from && !self.grow(&mut state.memory, self.copies * (to - from)).await {
                state.has_given_up = true;
                return Err(client_rejection(proto::Error::new(
                    Code::Overloaded,
                    "the response is streamed instead",
                )));
            }
            Ok(())
        })
    }

    fn grow_if_free(&self, bytes: usize) -> bool {
        self.state.try_lock().is_ok_and(|mut state| self.grow_at_once(&mut state.memory, self.copies * bytes))
    }
}

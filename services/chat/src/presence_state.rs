//! One connection's claim on a name, and the rooms that it is in. The connection states them here; the node's presence task writes
//! them to the cluster and reports back whether the name is held.

use crate::names::ChatUser;
use client::{Error, WritePrecondition};
use parking_lot::{Mutex, MutexGuard};
use service_host::Problem;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

/// How long a connection waits for its name while the presence task serves nobody.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long it waits behind other users. A task that keeps losing its lease may never reach it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(120);

/// The status of a connection's name, as the presence task last read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NicknameClaimStatus {
    Unconfirmed,
    /// The name is the connection's for as long as this condition on the name's key holds.
    Held(WritePrecondition),
    /// Another person has the name. This is final.
    Taken,
}

/// The state that a connection shares with the presence task.
#[derive(Debug)]
pub(crate) struct ConnectionPresence {
    pub(crate) speaker: ChatUser,
    rooms: Mutex<BTreeSet<String>>,
    status: watch::Sender<NicknameClaimStatus>,
    /// Wakes the presence task.
    changed: Arc<Notify>,
    /// When that task last served a user.
    progressed_at: Arc<Mutex<Instant>>,
}

impl ConnectionPresence {
    pub(crate) fn new(speaker: ChatUser, changed: Arc<Notify>, progressed_at: Arc<Mutex<Instant>>) -> Self {
        Self {
            speaker,
            rooms: Mutex::default(),
            status: watch::Sender::new(NicknameClaimStatus::Unconfirmed),
            changed,
            progressed_at,
        }
    }

    pub(crate) fn rooms(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.rooms.lock()
    }

    pub(crate) fn enter_room(&self, room: &str) {
        self.rooms().insert(room.to_owned());
        self.changed.notify_one();
    }

    pub(crate) fn leave_room(&self, room: &str) {
        self.rooms().remove(room);
        self.changed.notify_one();
    }

    pub(crate) fn nickname_status(&self) -> NicknameClaimStatus {
        *self.status.borrow()
    }

    pub(crate) fn set_status(&self, new: NicknameClaimStatus) {
        self.status.send_if_modified(|status| {
            *status != NicknameClaimStatus::Taken && std::mem::replace(status, new) != new
        });
    }

    /// The condition on the name's key under which this connection may write to a room.
    pub(crate) async fn name_fence(&self) -> Result<WritePrecondition, Problem> {
        let (mut changes, began) = (self.status.subscribe(), Instant::now());
        let deadline =
            || (began.max(*self.progressed_at.lock()) + STALL_TIMEOUT).min(began + CONFIRM_TIMEOUT);
        loop {
            match self.nickname_status() {
                NicknameClaimStatus::Held(fence) => return Ok(fence),
                NicknameClaimStatus::Taken => return Err(self.name_taken_error()),
                NicknameClaimStatus::Unconfirmed => {}
            }
            if timeout_at(deadline(), changes.changed()).await.is_err() && deadline() <= Instant::now() {
                return Err(self.name_unconfirmed_error());
            }
        }
    }

    /// Makes the presence task read the name again, after a write has failed its [`name_fence`](Self::name_fence).
    pub(crate) fn request_name_recheck(&self) {
        self.set_status(NicknameClaimStatus::Unconfirmed);
        self.changed.notify_one();
    }

    /// Returns once another person has the name.
    pub(crate) async fn wait_for_eviction(&self) {
        let mut status = self.status.subscribe();
        status
            .wait_for(|status| *status == NicknameClaimStatus::Taken)
            .await
            .expect("the sender is a field of self");
    }

    pub(crate) fn name_taken_error(&self) -> Problem {
        Problem::bad_request(format!("the name {} is taken: choose another", self.speaker.nick))
    }

    pub(crate) fn name_unconfirmed_error(&self) -> Problem {
        let last = format!("the cluster does not confirm the name {}", self.speaker.nick);
        Error::Unavailable { attempts: 1, last }.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    /// A user waits for a name while those ahead are served, but not for a stalled task and not for ever.
    #[tokio::test(start_paused = true)]
    async fn a_claim_waits_while_others_are_served() {
        for (ahead, is_reached, expected) in
            [(50, true, (true, 50)), (5, false, (false, 15)), (200, true, (false, 120))]
        {
            let began = Instant::now();
            let user =
                ConnectionPresence::new(ChatUser::default(), Arc::default(), Arc::new(Mutex::new(began)));
            let serve = async {
                for _ in 0..ahead {
                    sleep(Duration::from_secs(1)).await;
                    *user.progressed_at.lock() = Instant::now();
                }
                if is_reached {
                    user.set_status(NicknameClaimStatus::Held(client::Value::unchanged(None)));
                }
            };
            let claim = async { (user.name_fence().await.is_ok(), began.elapsed().as_secs()) };
            assert_eq!(tokio::join!(claim, serve).0, expected);
        }
    }
}

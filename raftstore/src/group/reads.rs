//! Linearizable and stale reads, and how a restarted replica detects that its machine has caught up with what it served
//! before.

use super::Group;
use super::membership::encode_group_request;
use crate::error::ReadError;
use crate::services;
use bytes::{BufMut, Bytes, BytesMut};
use proto::{GroupId, NodeId};
use raftstore_machine::Machine;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for a leader to confirm a read index to a recovering replica, and the delay before a retry.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(1);
const RECOVERY_RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl<M: Machine> Group<M> {
    /// Reads the machine, seeing every write acknowledged before this call (ReadIndex). Works only on the leader.
    ///
    /// # Errors
    /// [`ReadError`]; nothing was read.
    pub async fn read<T>(&self, read: impl FnOnce(&M) -> T) -> Result<T, ReadError> {
        self.wait_for_read_index().await?;
        self.read_once_loaded(read).await
    }

    /// As [`read`](Self::read), on any replica: the leader is asked for the index.
    ///
    /// # Errors
    /// [`ReadError`]; nothing was read.
    pub async fn read_following<T>(
        &self,
        deadline: Duration,
        read: impl FnOnce(&M) -> T,
    ) -> Result<T, ReadError> {
        self.wait_for_leader_read_index(deadline).await?;
        self.read_once_loaded(read).await
    }

    /// Reads the machine's current state, however stale; see [`GroupStatus::lag`](crate::GroupStatus::lag). While a
    /// [snapshot is loaded](Self::is_loading_snapshot) that is the empty machine, the state before the first entry: whatever
    /// reports data uses [`try_read_stale`](Self::try_read_stale).
    pub fn read_stale<T>(&self, read: impl FnOnce(&M) -> T) -> T {
        self.inner.shared.read_machine(|machine, _| read(machine))
    }

    /// As [`read_stale`](Self::read_stale), but never goes back in time: `None` while a snapshot is loaded.
    pub fn try_read_stale<T>(&self, read: impl FnOnce(&M) -> T) -> Option<T> {
        self.inner.shared.read_machine(|machine, is_loading| (!is_loading).then(|| read(machine)))
    }

    /// Reads the machine, after the snapshot that it may be loading.
    async fn read_once_loaded<T>(&self, mut read: impl FnOnce(&M) -> T) -> Result<T, ReadError> {
        loop {
            let attempt = |machine: &M, is_loading| if is_loading { Err(read) } else { Ok(read(machine)) };
            read = match self.inner.shared.read_machine(attempt) {
                Ok(found) => return Ok(found),
                Err(unused) => unused,
            };
            Box::pin(self.wait_until_loaded()).await?;
        }
    }
}

impl<M: Machine + ?Sized> Group<M> {
    /// Waits until the machine holds every write acknowledged before this call. Works only on the leader.
    async fn wait_for_read_index(&self) -> Result<(), ReadError> {
        let index = self.inner.reads.read_index().await?;
        self.wait_until_applied(index).await
    }

    /// The same, and renews the lease without which openraft accepts no entry.
    pub(super) async fn confirm_and_renew_lease(&self) -> Result<(), ReadError> {
        let index = self.inner.reads.read_index_by_heartbeats().await?;
        self.wait_until_applied(index).await
    }

    /// As [`wait_for_read_index`](Self::wait_for_read_index), on any replica.
    pub(super) async fn wait_for_leader_read_index(&self, deadline: Duration) -> Result<(), ReadError> {
        let index = self.leader_read_index(deadline).await?;
        self.wait_until_applied(index).await
    }

    async fn leader_read_index(&self, deadline: Duration) -> Result<u64, ReadError> {
        match self.inner.reads.read_index().await {
            Err(ReadError::NotLeader { leader: Some(leader), .. }) if leader != self.inner.node => {
                self.fetch_read_index(leader, deadline).await
            }
            own => own,
        }
    }

    /// Asks the leader for a read index after each gap in its messages; see [`crate::consensus::staleness`]. Never returns.
    pub(crate) async fn confirm_staleness_after_gaps(&self) {
        let staleness = &self.inner.staleness;
        loop {
            staleness.wait_for_gap().await;
            let requested_at = Instant::now();
            match self.leader_read_index(RECOVERY_TIMEOUT).await {
                Ok(index) => {
                    staleness.record_read_index(requested_at, index, self.inner.shared.applied_index())
                }
                Err(_) => tokio::time::sleep(RECOVERY_RETRY_INTERVAL).await,
            }
        }
    }

    async fn wait_until_applied(&self, index: u64) -> Result<(), ReadError> {
        let mut applied = self.inner.shared.watch_applied_index();
        let reached = applied.wait_for(|&applied| applied >= index).await;
        reached.map(drop).map_err(|_| ReadError::Stopped(self.inner.id))
    }

    async fn wait_until_loaded(&self) -> Result<(), ReadError> {
        let mut applied = self.inner.shared.watch_applied_index();
        while self.is_loading_snapshot() {
            tokio::select! {
                biased;
                Ok(()) = applied.changed() => {}
                _ = self.wait_until_stopped() => return Err(ReadError::Stopped(self.inner.id)),
            }
        }
        Ok(())
    }

    async fn fetch_read_index(&self, leader: NodeId, deadline: Duration) -> Result<u64, ReadError> {
        let group = self.inner.id;
        let unknown = ReadError::NotLeader { group, leader: None };
        let address = self.address_of(leader).ok_or(unknown)?;
        let body = encode_group_request(group);
        let transport = &self.inner.transport;
        let call = transport.call_or_relay(
            (leader, &address.peer),
            || self.member_ids(),
            (services::READ_INDEX, body),
            deadline + transport.round_trips().allowance(leader),
        );
        let answer = call.await.map_err(|error| {
            tracing::debug!(%group, %leader, %error, "read index was not answered");
            ReadError::NoQuorum(group)
        })?;
        decode_read_index(group, &answer)
    }

    /// The encoded read index for a reader on another node, which must also learn that it is committed.
    pub(crate) async fn serve_read_index(&self) -> Bytes {
        encode_read_index(self.inner.reads.read_index_by_heartbeats().await)
    }

    /// Waits until this replica's machine holds everything it may have served before a restart: until then a stale read
    /// could go back in time.
    ///
    /// A follower applies committed entries even before its own disk has synced them. So after a crash the disk does not
    /// show how far the machine had applied; a read index that a leader confirms after the start does, because it covers
    /// everything committed before.
    ///
    /// # Errors
    /// [`ReadError::NoQuorum`] if that takes longer than `deadline`, [`ReadError::Stopped`] with the group.
    pub async fn wait_for_recovery(&self, deadline: Duration) -> Result<(), ReadError> {
        let recovered = tokio::time::timeout(deadline, self.wait_until_recovered());
        recovered.await.unwrap_or(Err(ReadError::NoQuorum(self.inner.id)))
    }

    /// As [`wait_for_recovery`](Self::wait_for_recovery), for as long as the group runs.
    pub(crate) async fn wait_until_recovered(&self) -> Result<(), ReadError> {
        let stopped = ReadError::Stopped(self.inner.id);
        let confirmed = async {
            while !self.inner.recovered.load(Ordering::Acquire) {
                match self.wait_for_leader_read_index(RECOVERY_TIMEOUT).await {
                    Ok(()) => self.inner.recovered.store(true, Ordering::Release),
                    Err(ReadError::Stopped(_)) => return Err(stopped.clone()),
                    Err(_) => tokio::time::sleep(RECOVERY_RETRY_INTERVAL).await,
                }
            }
            self.wait_until_loaded().await
        };
        tokio::select! {
            biased;
            recovered = confirmed => recovered,
            _ = self.wait_until_stopped() => Err(stopped.clone()),
        }
    }
}

const INDEX: u8 = 0;
const NOT_LEADER: u8 = 1;
const UNCONFIRMED: u8 = 2;

fn encode_read_index(index: Result<u64, ReadError>) -> Bytes {
    let (kind, value) = match index {
        Ok(index) => (INDEX, index),
        Err(ReadError::NotLeader { leader, .. }) => (NOT_LEADER, leader.map_or(0, |leader| leader.0)),
        Err(ReadError::NoQuorum(_) | ReadError::Overloaded(_) | ReadError::Stopped(_)) => (UNCONFIRMED, 0),
    };
    let mut bytes = BytesMut::with_capacity(9);
    bytes.put_u8(kind);
    bytes.put_u64_le(value);
    bytes.freeze()
}

pub(crate) fn decode_read_index(group: GroupId, mut bytes: &[u8]) -> Result<u64, ReadError> {
    use bytes::Buf;
    match (bytes.try_get_u8(), bytes.try_get_u64_le()) {
        (Ok(INDEX), Ok(index)) => Ok(index),
        (Ok(NOT_LEADER), Ok(leader)) => {
            Err(ReadError::NotLeader { group, leader: (leader > 0).then_some(NodeId(leader)) })
        }
        _ => Err(ReadError::NoQuorum(group)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A read index crosses the wire as it is, and stray bytes never pass for one.
    #[test]
    fn read_index_round_trip() {
        let group = GroupId(3);
        for answer in [
            Ok(7),
            Err(ReadError::NoQuorum(group)),
            Err(ReadError::NotLeader { group, leader: Some(NodeId(2)) }),
            Err(ReadError::NotLeader { group, leader: None }),
        ] {
            assert_eq!(decode_read_index(group, &encode_read_index(answer.clone())), answer);
        }
        assert_eq!(&encode_read_index(Ok(258))[..], [0, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(decode_read_index(group, b"\0\x01"), Err(ReadError::NoQuorum(group)));
    }
}

//! What a follower that is short of memory or disk asks its leader: how large the group's state is, and for a snapshot of it.
//!
//! ```text
//! question   group u64 · for a snapshot: the follower's last index u64
//! answer     the leader's machine, then its snapshot, each: memory bytes u64 · disk bytes u64
//! ```
//!
//! Both are hints: a leader of an earlier release refuses the question, and any leader may ignore a request for a snapshot.

use crate::codec::{DecodeError, expect_end, take_u64};
use crate::consensus::state_machine::StateSize;
use crate::services;
use crate::transport::{CallError, CallRejection, PeerTransport};
use bytes::{BufMut, Bytes, BytesMut};
use proto::{GroupId, NodeId};
use std::time::Duration;

/// The timeout for the leader's answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// See the [module](self).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CatchUpQuery {
    pub(crate) group: GroupId,
    /// Asks for a fresh snapshot in place of the entries after this index.
    pub(crate) snapshot_after: Option<u64>,
}

/// The answer to a [`CatchUpQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderSizes {
    pub(super) machine: StateSize,
    pub(super) snapshot: StateSize,
}

/// Why a [`CatchUpQuery`] has no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum CatchUpError {
    #[error("the leader's release does not report its size")]
    Unsupported,
    /// Another attempt may succeed.
    #[error("the leader did not report its size: {0}")]
    Unanswered(String),
}

impl CatchUpQuery {
    /// Asks `leader`.
    pub(super) async fn send(
        self,
        transport: &PeerTransport,
        leader: NodeId,
    ) -> Result<LeaderSizes, CatchUpError> {
        let call = transport.call_peer_service(leader, "", services::CATCH_UP, self.encode(), REPLY_TIMEOUT);
        let sizes = match call.await {
            Ok(answer) => {
                LeaderSizes::decode(answer).map_err(|error| CatchUpError::Unanswered(error.to_string()))
            }
            Err(CallError::Refused(CallRejection::Unsupported(_))) => Err(CatchUpError::Unsupported),
            Err(error) => Err(CatchUpError::Unanswered(error.to_string())),
        };
        sizes.inspect_err(
            |why| tracing::debug!(group = %self.group, %leader, %why, "the leader's size is unknown"),
        )
    }

    fn encode(self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(16);
        [self.group.0].into_iter().chain(self.snapshot_after).for_each(|number| bytes.put_u64_le(number));
        bytes.freeze()
    }

    pub(crate) fn decode(mut question: Bytes) -> Result<Self, DecodeError> {
        let group = GroupId(take_u64(&mut question, "question")?);
        let snapshot_after =
            (!question.is_empty()).then(|| take_u64(&mut question, "question")).transpose()?;
        expect_end(&question, "question", Self { group, snapshot_after })
    }
}

impl LeaderSizes {
    pub(super) fn encode(self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(32);
        for size in [self.machine, self.snapshot] {
            bytes.put_u64_le(size.memory_bytes);
            bytes.put_u64_le(size.disk_bytes);
        }
        bytes.freeze()
    }

    fn decode(mut answer: Bytes) -> Result<Self, DecodeError> {
        let mut take_size = || -> Result<StateSize, DecodeError> {
            let memory_bytes = take_u64(&mut answer, "sizes")?;
            Ok(StateSize { memory_bytes, disk_bytes: take_u64(&mut answer, "sizes")? })
        };
        let sizes = Self { machine: take_size()?, snapshot: take_size()? };
        expect_end(&answer, "sizes", sizes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Question and answer keep their layout, and stray bytes pass for neither.
    #[test]
    fn queries_keep_their_layout() {
        let words = |words: &[u64]| Bytes::from_iter(words.iter().flat_map(|word| word.to_le_bytes()));
        for (snapshot_after, golden) in [(None, words(&[3])), (Some(7), words(&[3, 7]))] {
            let query = CatchUpQuery { group: GroupId(3), snapshot_after };
            assert_eq!(query.encode(), golden);
            assert_eq!(CatchUpQuery::decode(golden).unwrap(), query);
        }
        let size = |memory_bytes, disk_bytes| StateSize { memory_bytes, disk_bytes };
        let sizes = LeaderSizes { machine: size(1, 2), snapshot: size(3, 4) };
        assert_eq!(sizes.encode(), words(&[1, 2, 3, 4]));
        assert_eq!(LeaderSizes::decode(sizes.encode()).unwrap(), sizes);
        assert!(
            CatchUpQuery::decode(words(&[3, 7, 0])).is_err() && LeaderSizes::decode(words(&[1])).is_err()
        );
    }
}

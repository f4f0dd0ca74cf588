//! Fuzzes the decoding of move requests and replies.

#[path = "../../../../proto/tests/hostile/damage.rs"]
mod damage;
#[path = "../../../../proto/tests/hostile/memory.rs"]
mod memory;
#[path = "../../../../proto/tests/hostile/read_back.rs"]
mod read_back;

use super::{MoveReply, MoveRequest};
use crate::machine::CopyResumePoint;
use damage::damaged;
use memory::Bound;
use proptest::prelude::*;
use proto::{ClientId, Epoch, GroupId, NodeId, Revision, ShardCopyId, ShardId, ShardLifecycleError, SpaceId};
use read_back::read_back;

/// The memory that decoding may use: what a message's lengths may reserve, or an error's text.
const BOUND: Bound = Bound { own: 1 << 10, each: 64 };

fn samples() -> Vec<Vec<u8>> {
    let (group, shard, copy, epoch) = (GroupId(1), ShardId(2), ShardCopyId(300), Epoch(5));
    let (key, session) = (Some(b"key".to_vec()), Some(ClientId(9 << 64)));
    let held = CopyResumePoint { space: SpaceId(3), key, session, revision: Revision(7), bytes: 8 };
    let questions = [
        MoveRequest::Begin { group, shard, epoch },
        MoveRequest::Next { copy, number: 6, bytes_max: 70_000 },
        MoveRequest::Freeze { group, shard, to: GroupId(4), epoch },
        MoveRequest::End { copy },
        MoveRequest::Resume { group, shard, copy, number: 6, held },
        MoveRequest::State { group, shard },
    ];
    let words = [
        MoveReply::Begun { bytes: 9, frozen: Some(epoch), copy },
        MoveReply::Piece { bytes: b"piece".to_vec(), remaining: 1, frozen: None },
        MoveReply::Taken(Err(ShardLifecycleError::Piece { why: "why".into() })),
        MoveReply::NotLeader(Some(NodeId(2))),
        MoveReply::Busy("why".into()),
        MoveReply::State { frozen: Some(epoch) },
    ];
    questions.iter().map(proto::encode).chain(words.iter().map(proto::encode)).collect()
}

/// Decodes `bytes` both as a request and as a reply.
fn read(bytes: &[u8]) {
    read_back::<MoveRequest>(bytes, BOUND);
    read_back::<MoveReply>(bytes, BOUND);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 999, failure_persistence: None, ..ProptestConfig::default() })]

    /// Arbitrary and corrupted bytes either decode or fail, with memory proportional to their length.
    #[test]
    fn any_bytes(bytes in prop::collection::vec(any::<u8>(), 0..100), damaged in damaged(samples())) {
        read(&[&[proto::VERSION][..], &bytes].concat());
        read(&damaged);
    }
}

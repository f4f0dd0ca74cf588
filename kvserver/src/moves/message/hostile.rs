//! Fuzzes the decoding of move requests and replies.

use super::{MoveSourceReply, MoveSourceRequest};
use damage::damaged;
use kvserver_machine::CopyResumePoint;
use memory::Bound;
use proptest::prelude::*;
use proto::{
    ClientSessionId, Epoch, GroupId, MoveStepError, NodeId, Revision, ShardCopyId, ShardId, SpaceId,
};
use read_back::read_back;
use test_support::{damage, memory, read_back};

/// The memory that decoding may use: what a message's lengths may reserve, or an error's text.
const BOUND: Bound = Bound { own: 1 << 10, each: 64 };

fn sample_messages() -> Vec<Vec<u8>> {
    let (group, shard, copy, epoch) = (GroupId(1), ShardId(2), ShardCopyId(300), Epoch(5));
    let (key, session) = (Some(b"key".to_vec()), Some(ClientSessionId(9 << 64)));
    let held = CopyResumePoint { space: SpaceId(3), key, session, revision: Revision(7), bytes: 8 };
    let questions = [
        MoveSourceRequest::Begin { group, shard, epoch },
        MoveSourceRequest::Next { copy, number: 6, bytes_max: 70_000 },
        MoveSourceRequest::Freeze { group, shard, to: GroupId(4), epoch },
        MoveSourceRequest::End { copy },
        MoveSourceRequest::Resume { group, shard, copy, number: 6, held },
        MoveSourceRequest::State { group, shard },
    ];
    let words = [
        MoveSourceReply::Begun { bytes: 9, frozen: Some(epoch), copy },
        MoveSourceReply::Piece { bytes: b"piece".to_vec(), remaining: 1, frozen: None },
        MoveSourceReply::Taken(Err(MoveStepError::Piece { why: "why".into() })),
        MoveSourceReply::NotLeader(Some(NodeId(2))),
        MoveSourceReply::Busy("why".into()),
        MoveSourceReply::State { frozen: Some(epoch) },
    ];
    questions.iter().map(proto::encode).chain(words.iter().map(proto::encode)).collect()
}

/// Decodes `bytes` both as a request and as a reply.
fn decode_request_and_reply(bytes: &[u8]) {
    read_back::<MoveSourceRequest>(bytes, BOUND);
    read_back::<MoveSourceReply>(bytes, BOUND);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 999, failure_persistence: None, ..ProptestConfig::default() })]

    /// Arbitrary and corrupted bytes either decode or fail, with memory proportional to their length.
    #[test]
    fn arbitrary_bytes_decode_safely(bytes in prop::collection::vec(any::<u8>(), 0..100), damaged in damaged(sample_messages())) {
        decode_request_and_reply(&[&[proto::VERSION][..], &bytes].concat());
        decode_request_and_reply(&damaged);
    }
}

//! The bytes of a shard's life: what one release writes into a log, every later one must read.

use crate::assert_bytes;
use proto::{
    AfterChunkAction, Command, Epoch, GroupId, MoveCommand, MoveStep, MoveStepError, ShardCopyId, ShardId,
    ShardLifecycleResult, ShardSet, ShardState,
};

/// The steps of a move keep their bytes: kind of command, shard, epoch, kind of step, its own.
#[test]
fn golden_steps() {
    let copy = ShardCopyId(300);
    let piece = |end| MoveStep::ImportPiece { copy, number: 5, end, bytes: b"xy" };
    let golden: [(MoveStep<'_>, &[u8]); 10] = [
        (MoveStep::ImportBegin { from: GroupId(4), copy }, &[0, 4, 251, 44, 1]),
        (piece(AfterChunkAction::More), &[1, 251, 44, 1, 5, 0, 2, b'x', b'y']),
        (piece(AfterChunkAction::Last), &[1, 251, 44, 1, 5, 1, 2, b'x', b'y']),
        (piece(AfterChunkAction::Activate), &[1, 251, 44, 1, 5, 2, 2, b'x', b'y']),
        (MoveStep::Activate { copy }, &[2, 251, 44, 1]),
        (MoveStep::Freeze { to: GroupId(6) }, &[3, 6]),
        (MoveStep::Drop, &[4]),
        (MoveStep::Abort, &[5]),
        (MoveStep::Thaw, &[6]),
        (MoveStep::Export, &[7]),
    ];
    for (step, bytes) in golden {
        let command = Command::Move(MoveCommand { shard: ShardId(7), epoch: Epoch(9), step });
        assert_bytes(command, &[&[1, 2, 7, 9], bytes].concat());
    }
}

/// The encoding of the bootstrap command is stable.
#[test]
fn golden_birth() {
    let command = Command::Own { shards: ShardSet::from_iter([ShardId(0), ShardId(2)]), epoch: Epoch(1) };
    assert_bytes(command, &[1, 1, 1, 5, 1]);
}

/// The encoding of replies is stable.
#[test]
fn golden_answers() {
    let state = ShardState::Aborted { epoch: Epoch(3) };
    let golden: [(ShardLifecycleResult, &[u8]); 8] = [
        (Ok(()), &[0]),
        (Err(MoveStepError::Stale { epoch: Epoch(8) }), &[1, 0, 8]),
        (Err(MoveStepError::Active), &[1, 1]),
        (Err(MoveStepError::State { state }), &[1, 2, 5, 3]),
        (Err(MoveStepError::Copy { copy: ShardCopyId(2), next: 4 }), &[1, 3, 2, 4]),
        (Err(MoveStepError::Piece { why: "no".into() }), &[1, 4, 2, b'n', b'o']),
        (Err(MoveStepError::Invalid { shard: ShardId(6) }), &[1, 5, 6]),
        (Err(MoveStepError::Spaces { count: 7 }), &[1, 6, 7]),
    ];
    for (answer, bytes) in golden {
        assert_bytes(answer, &[&[1], bytes].concat());
    }
}

/// The states of a shard keep their bytes: they are in logs' answers and in copies.
#[test]
fn golden_states() {
    let (to, epoch, since) = (GroupId(4), Epoch(9), Epoch(2));
    let importing =
        ShardState::Importing { from: to, epoch, copy: ShardCopyId(300), next: 5, complete: true };
    let golden: [(ShardState, &[u8]); 6] = [
        (ShardState::Absent, &[0]),
        (importing, &[1, 4, 9, 251, 44, 1, 5, 1]),
        (ShardState::Serving { epoch: since, fence: epoch }, &[2, 2, 9]),
        (ShardState::Frozen { to, epoch, since }, &[3, 4, 9, 2]),
        (ShardState::Dropped { to, epoch }, &[4, 4, 9]),
        (ShardState::Aborted { epoch }, &[5, 9]),
    ];
    for (state, bytes) in golden {
        assert_bytes(state, &[&[1], bytes].concat());
    }
}

//! Proposes the steps of a move to a group's log.

use crate::replica::Replica;
use bytes::Bytes;
use futures_util::StreamExt;
use operations::Command;
use proto::{GroupId, MoveCommand, ShardLifecycleResult};
use raftstore::ProposeError;

/// The most steps that wait in the group's queue at once.
pub(super) const STEPS_IN_FLIGHT_MAX: usize = 256;

/// Proposes a move step in a replica's group.
pub(super) async fn propose_step(
    replica: &Replica,
    step: MoveCommand<'_>,
) -> Result<ShardLifecycleResult, ProposeError> {
    let answer = replica.group.propose(Bytes::from(proto::encode(&Command::Move(step)))).await?;
    decode_step_reply(replica.group.id(), &answer)
}

/// Proposes several steps, in one log entry if they fit; returns their replies in any order.
pub(super) async fn propose_steps(
    replica: &Replica,
    steps: impl Iterator<Item = MoveCommand<'_>>,
) -> Vec<Result<ShardLifecycleResult, ProposeError>> {
    let commands = steps.map(|step| Bytes::from(proto::encode(&Command::Move(step))));
    let answers = replica.group.propose_all(commands, |_| {});
    answers.map(|(_, answer)| decode_step_reply(replica.group.id(), &answer?)).collect().await
}

fn decode_step_reply(group: GroupId, answer: &[u8]) -> Result<ShardLifecycleResult, ProposeError> {
    // The machine answers every step; a malformed reply would come from another build.
    proto::decode(answer).map_err(|_| ProposeError::Unknown { group, why: "its answer is malformed" })
}

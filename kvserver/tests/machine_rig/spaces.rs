//! State machines with spaces, and writes in them.

use crate::machine_rig::write;
use kvserver::machine::KvMachine;
use proto::{
    Command, GroupKnownSpaces, Operation, SessionStamp, ShardId, ShardLifecycleResult, SpaceId, Write,
};
use raftstore::{ApplyContext, Machine};

/// The bytes of a write's command in a space; that of `default` is a command of its own.
pub fn write_in(
    space: u32,
    shard: ShardId,
    stamp: Option<SessionStamp>,
    operation: Operation<'_>,
) -> Vec<u8> {
    match SpaceId(space) {
        SpaceId::DEFAULT => write(shard, stamp, operation),
        space => proto::encode(&Command::WriteIn { space, write: Write { shard, stamp, operation } }),
    }
}

/// The state machine with `spaces` spaces besides `default`.
pub fn with_spaces(mut machine: KvMachine, spaces: u32) -> KvMachine {
    let known = GroupKnownSpaces { last: SpaceId(spaces), live: (1..=spaces).map(SpaceId).collect() };
    let answer =
        machine.apply(ApplyContext { index: 0, time_ms: 0 }, &proto::encode(&Command::Spaces(known)));
    assert_eq!(proto::decode::<ShardLifecycleResult>(&answer), Ok(Ok(())));
    machine
}

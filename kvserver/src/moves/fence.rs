//! Keeps a replaced controller from moving shards. A `Thaw` of a serving shard only raises its fence, and no move with a lower id
//! freezes it afterwards. The fence is in the group's log, so it also binds a leader that knows only the old controller.

use super::proposal::{STEPS_IN_FLIGHT_MAX, propose_steps};
use crate::replica::Replica;
use proto::{Epoch, MoveCommand, MoveStep, ShardState};

/// Raises the fence of every served shard to `epoch`; returns whether the group has applied that.
pub(crate) async fn fence_served_shards(replica: &Replica, epoch: Epoch) -> bool {
    if epoch == Epoch(0) {
        return true;
    }
    let steps = replica.group.read_stale(|machine| {
        let open = machine
            .shards()
            .filter(|it| matches!(it.state, ShardState::Serving { fence, .. } if fence < epoch));
        Vec::from_iter(open.map(|it| MoveCommand { shard: it.shard, epoch, step: MoveStep::Thaw }))
    });
    // A shard that was frozen first rejects the step, and its state then shows the move.
    for steps in steps.chunks(STEPS_IN_FLIGHT_MAX) {
        if propose_steps(replica, steps.iter().cloned()).await.iter().any(Result::is_err) {
            return false;
        }
    }
    true
}

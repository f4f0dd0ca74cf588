//! The controller as a replicated state machine: encoded commands, results and snapshots.
//!
//! Commands are [`ControllerCommand`]s or [`ClusterCommand`]s and results [`ControllerResult`]s, all
//! encoded with [`proto::encode`]. The state is
//! small, so a copy is one snapshot, sent in chunks, and restarts if the state changes before the last chunk. raftstore
//! bounds the restarts: if writers outrun a copy, it finishes the copy under one hold of its lock.

mod snapshot;
#[cfg(test)]
mod tests;

use crate::cluster_change::ClusterCommand;
use crate::controller::Controller;
use bytes::Bytes;
use proto::{ControllerCommand, ControllerResult, Epoch};
use raftstore::{ApplyContext, LoadError, Machine, MachineCopyId, SnapshotChunk};
use snapshot::{ControllerSnapshotAssembler, InProgressSnapshotCopies};

/// The state machine of group 0.
#[derive(Debug, Default)]
pub struct ControllerMachine {
    controller: Controller,
    copies: InProgressSnapshotCopies,
    loading: ControllerSnapshotAssembler,
    /// An epoch whose state was reconciled without a change. Only a shortcut depends on it, so replicas may differ here.
    reconciled_epoch: Option<Epoch>,
}

impl ControllerMachine {
    /// A state machine whose cluster is not bootstrapped yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// The replicated state.
    pub fn controller(&self) -> &Controller {
        &self.controller
    }

    /// Every election is reported, and executing a command takes time in proportion to all groups. With hundreds of groups
    /// that would delay heartbeats and cause more elections, so such reports skip what is known to change nothing.
    fn execute_command(&mut self, command: &ControllerCommand) -> ControllerResult {
        let (epoch, leader_report) = (self.controller.epoch(), self.controller.as_leader_report(command));
        let answer = match leader_report.filter(|_| self.reconciled_epoch == Some(epoch)) {
            Some(report) => self.controller.record_leader_report(report),
            None => self.controller.execute(command),
        };
        if answer.is_ok() && leader_report.is_some() && self.controller.epoch() == epoch {
            self.reconciled_epoch = Some(epoch);
        }
        answer
    }
}

impl Machine for ControllerMachine {
    fn apply(&mut self, at: ApplyContext, command: &[u8]) -> Bytes {
        let answer = match ClusterCommand::is_encoded_in(command) {
            true => proto::decode(command).map(|command| self.controller.execute_cluster_command(&command)),
            false => proto::decode(command).map(|command| self.execute_command(&command)),
        };
        let answer = answer.unwrap_or_else(|error| raftstore::panic_unreadable_command(at, &error));
        if answer.is_ok() {
            self.copies.discard_all_snapshots();
        }
        Bytes::from(proto::encode(&answer))
    }

    /// The controller does not use time: its driver detects failures by its own clock and submits commands.
    fn time_ms(&self) -> u64 {
        0
    }

    fn copy_bytes(&self) -> u64 {
        proto::encode(&self.controller).len() as u64
    }

    fn copy_begin(&mut self) -> MachineCopyId {
        self.copies.begin_copy()
    }

    fn copy_next(&mut self, copy: MachineCopyId, bytes_max: usize) -> SnapshotChunk {
        self.copies.next_chunk(copy, &self.controller, bytes_max)
    }

    fn copy_end(&mut self, copy: MachineCopyId) {
        self.copies.end_snapshot(copy);
    }

    fn load(&mut self, piece: &[u8]) -> Result<(), LoadError> {
        if let Some(picture) = self.loading.add_chunk(piece).map_err(LoadError)? {
            let controller: Controller =
                proto::decode(&picture).map_err(|error| LoadError(error.to_string()))?;
            controller.check_invariants().map_err(LoadError)?;
            (self.controller, self.reconciled_epoch) = (controller, None);
        }
        Ok(())
    }

    fn is_unknown_format(&self, piece: &[u8]) -> bool {
        self.loading.is_unknown_format(piece)
    }
}

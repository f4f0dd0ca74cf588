//! Executes and plans [`ClusterCommand`]s, by the same rules as the earlier commands.

use super::Controller;
use super::state::ClusterState;
use crate::cluster_change::{ClusterChange, ClusterCommand};
use crate::founding::FoundingVerdict;
use proto::{ControllerError, ControllerReply, ControllerResult, PlannedMove};

impl Controller {
    /// Executes one command.
    ///
    /// # Errors
    /// [`ControllerError`]; then nothing has changed.
    pub fn execute_cluster_command(&mut self, command: &ClusterCommand) -> ControllerResult {
        if let (ClusterChange::Rebuild { group_last, rebuilt }, None) = (&command.change, &self.state.birth) {
            *self = Self::from_rebuilt_map(rebuilt, *group_last)?;
            return Ok(ControllerReply::Done { epoch: self.epoch() });
        }
        // A state that is in use implies a cluster of the right level.
        if let ClusterChange::RestorePoints(change) = &command.change
            && command.expect.is_none_or(|expect| expect == self.epoch())
            && !self.state.attributes.restore_points.needs_new_epoch(change)
        {
            self.state.attributes.restore_points.apply_change(change)?;
            return Ok(ControllerReply::Done { epoch: self.epoch() });
        }
        let groups = self.change_atomically(command.expect, |state, hints, extension| {
            if state.birth.is_none() {
                return Err(ControllerError::Unborn);
            }
            command.change.check_level(extension.level)?;
            state.apply_cluster_change(&command.change)?;
            hints.retain(|group, _| state.groups.contains_key(group));
            Ok(())
        })?;
        let epoch = self.epoch();
        Ok(match groups.is_empty() {
            true => ControllerReply::Done { epoch },
            false => ControllerReply::GroupsAdded { epoch, groups },
        })
    }

    /// The moves that a command would cause, without executing it.
    ///
    /// # Errors
    /// [`ControllerError`], as the command itself would be refused.
    pub fn plan_cluster_command(
        &self,
        command: &ClusterCommand,
    ) -> Result<Vec<PlannedMove>, ControllerError> {
        self.moves_caused_by(|planned| planned.execute_cluster_command(command))
    }
}

impl ClusterState {
    fn apply_cluster_change(&mut self, change: &ClusterChange) -> Result<(), ControllerError> {
        match *change {
            ClusterChange::SetReplicas { replicas } => self.set_replication_factor(replicas),
            ClusterChange::Balance(ref plan) => self.apply_balance_plan(plan),
            ClusterChange::SetBalancing { is_on } => self.set_balancing(is_on),
            ClusterChange::GiveUpGroup { group, revision_floor } => self.give_up_group(group, revision_floor),
            ClusterChange::FinishGiveUp { group } => self.finish_give_up(group),
            ClusterChange::ForgetGroup { group } => self.forget_given_up_group(group),
            ClusterChange::Backup(ref change) => self.attributes.backups.apply_change(change),
            ClusterChange::RestorePoints(ref change) => self.attributes.restore_points.apply_change(change),
            ClusterChange::SetLeaderZone { ref zone } => self.set_leader_zone(zone.as_deref()),
            ClusterChange::SetRoundTrips { node, ref round_trips_ms } => {
                self.set_round_trips(node, round_trips_ms)
            }
            ClusterChange::SetRateLimit { ref subject, per_second } => {
                self.set_rate_limit(subject, per_second)
            }
            ClusterChange::ChangePauses { ref add, ref remove } => self.change_pauses(add, remove),
            ClusterChange::JudgeFounding(ref verdict) => {
                if self.attributes.founding != Some(FoundingVerdict::Confirmed) {
                    self.attributes.founding = Some(verdict.clone());
                }
                Ok(())
            }
            ClusterChange::Rebuild { .. } => Err(ControllerError::Born),
        }
    }
}

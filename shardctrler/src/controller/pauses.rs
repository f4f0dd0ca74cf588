//! Pauses and resumes automations.

use super::bootstrap::invalid_error;
use super::state::ClusterState;
use crate::automation_pause::{AutomationPause, PauseReason};
use proto::{ControllerError, is_space_name};

/// They travel with every map.
const PAUSES_MAX: usize = 256;

impl ClusterState {
    pub(super) fn change_pauses(
        &mut self,
        add: &[AutomationPause],
        remove: &[AutomationPause],
    ) -> Result<(), ControllerError> {
        if !add.iter().all(|(name, _)| is_space_name(name)) {
            return Err(invalid_error("an automation's name has the form of a space's".to_owned()));
        }
        let pauses = &mut self.attributes.pauses;
        pauses.retain(|pause| !remove.contains(pause));
        pauses.extend(add.iter().cloned());
        if pauses.len() > PAUSES_MAX {
            return Err(invalid_error(format!("a cluster has at most {PAUSES_MAX} pauses")));
        }
        // A command that has slept may pause after another has finished its work.
        self.end_pauses_of_finished_give_ups();
        Ok(())
    }

    pub(super) fn end_pauses_of_finished_give_ups(&mut self) {
        if self.attributes.given_up.values().all(|group| group.is_finished) {
            self.attributes.pauses.retain(|(_, reason)| *reason != PauseReason::GiveUp);
        }
    }
}

//! Reads the state of restore points, which changes without a new map.

use super::{ControllerHandle, ExecuteError};
use crate::api::{ControllerRpcRequest, ControllerRpcResponse};
use crate::restore_points::RestorePointState;
use std::sync::PoisonError;
use std::time::Duration;

impl ControllerHandle {
    /// The state that was last fetched, or that of a later map.
    pub fn known_restore_points(&self) -> RestorePointState {
        let (epoch, fetched) = self.restore_points.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if epoch >= self.epoch() { fetched } else { self.attributes.borrow().restore_points.clone() }
    }

    /// Asks the controller's leader for the state, unless the map shows that the cluster has never used it.
    ///
    /// # Errors
    /// If no leader answers in time.
    pub async fn fetch_restore_points(&self, deadline: Duration) -> Result<RestorePointState, ExecuteError> {
        // A leader of an earlier build would not understand the request.
        if self.attributes.borrow().restore_points.is_unused() {
            return Ok(RestorePointState::default());
        }
        match self.call_leader(&ControllerRpcRequest::RestorePoints, deadline).await? {
            ControllerRpcResponse::RestorePoints(epoch, state) => {
                *self.restore_points.lock().unwrap_or_else(PoisonError::into_inner) =
                    (epoch, (*state).clone());
                Ok(*state)
            }
            other => Err(ExecuteError::Unknown(format!("unexpected response: {other:?}"))),
        }
    }
}

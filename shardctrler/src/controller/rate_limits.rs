//! Keeps the list of rate limits. The nodes enforce them.

use super::bootstrap::invalid_error;
use super::state::ClusterState;
use crate::bounds::{RATE_LIMITS_MAX, SPACE_NAME_BYTES_MAX};
use proto::{ControllerError, RateLimitSubject};

impl ClusterState {
    pub(super) fn set_rate_limit(
        &mut self,
        subject: &RateLimitSubject,
        per_second: Option<u32>,
    ) -> Result<(), ControllerError> {
        let limits = &mut self.attributes.rate_limits;
        match per_second {
            None => limits.remove(subject),
            Some(0) => {
                return Err(invalid_error("a rate limit must be at least 1 operation per second".to_owned()));
            }
            Some(_) if subject.name.len() > SPACE_NAME_BYTES_MAX => {
                return Err(invalid_error(format!("a name has at most {SPACE_NAME_BYTES_MAX} bytes")));
            }
            Some(_) if limits.len() >= RATE_LIMITS_MAX && !limits.contains_key(subject) => {
                return Err(invalid_error(format!(
                    "there are as many rate limits as there can be: {RATE_LIMITS_MAX}"
                )));
            }
            Some(per_second) => limits.insert(subject.clone(), per_second),
        };
        Ok(())
    }
}

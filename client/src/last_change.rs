//! Reads the write audit's record of a key.

use crate::failover::RetryAndTimeoutPolicy;
use crate::operation::copy_to_bytes;
use crate::{Client, Error};
use proto::request::{LastWriterRecord, Operation};

impl Client {
    /// Returns who last changed `key`, and when. Nodes record this only for the spaces in their `audit.writes` setting.
    ///
    /// # Errors
    /// [`Error::Rejected`] with the reason if the change was not recorded; [`Error::Unavailable`].
    pub async fn last_change_audit_record(&self, key: impl AsRef<[u8]>) -> Result<LastWriterRecord, Error> {
        self.within_deadline(self.send_operation(
            Operation::LastChange { key: copy_to_bytes(key) },
            RetryAndTimeoutPolicy::EachNodeOnce,
        ))
        .await
    }
}

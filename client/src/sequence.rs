//! Values under the next number of a sequence, and which number that is at least.

use crate::failover::Retry;
use crate::operation::owned;
use crate::{Client, Error};
use bytes::Bytes;
use proto::Revision;
use proto::request::{KeyNumbered, LeaseTerms, Operation};

/// What was written under a number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Numbered {
    /// The whole key.
    pub key: Bytes,
    /// The number, from 1.
    pub number: u64,
    /// The shard's revision after the write.
    pub revision: Revision,
}

impl Client {
    /// Writes `value` under `prefix` and the next number, as `jobs/0000000042`. Numbers come in the order of the writes,
    /// without a gap.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn put_next(
        &self,
        prefix: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Numbered, Error> {
        let operation =
            Operation::PutNext { prefix: owned(prefix), value: owned(value), terms: LeaseTerms::default() };
        let KeyNumbered { key, number, revision, .. } = self.send(operation, Retry::Never).await?;
        if let Some(following) = &self.options.following {
            following.transacted([self.core.shard_of(&key)]);
        }
        Ok(Numbered { key, number, revision })
    }

    /// Has the next number under `prefix` be above `last`, from 1 to 9,999,999,999, unless it is so already; the last number from
    /// then on.
    ///
    /// # Errors
    /// [`Error::Rejected`], with the code `not_found` where no node's build knows of this;
    /// [`Error::Indeterminate`] where it may have happened; [`Error::Unavailable`].
    pub async fn raise_sequence(&self, prefix: impl AsRef<[u8]>, last: u64) -> Result<u64, Error> {
        self.send(Operation::RaiseSequence { prefix: owned(prefix), last }, Retry::Idempotent).await
    }
}

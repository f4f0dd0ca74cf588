//! A lock's fencing token as a condition of a transaction.

use crate::Error;
use crate::operation::copy_to_bytes;
use crate::space::SelectedSpaceName;
use proto::request::QualifiedKey;
use proto::{Code, Revision, Version, WritePrecondition};

/// Identifies one acquisition of a lock; obtained from [`Held::fence`](crate::Held::fence) or
/// [`Lock::fence_for_token`](crate::Lock::fence_for_token). A transaction that is conditional on it
/// ([`Draft::when_held`](crate::Draft::when_held)) commits only while that holder has the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    pub(crate) space: SelectedSpaceName,
    /// The holder's key.
    pub(crate) key: String,
    /// The revision at which the holder created its key.
    pub(crate) token: u64,
}

impl Fence {
    /// The holder's key, and the precondition on it.
    pub(crate) fn holder_precondition(&self) -> (QualifiedKey<SelectedSpaceName>, WritePrecondition) {
        let key = QualifiedKey { space: self.space.clone(), key: copy_to_bytes(&self.key) };
        (key, WritePrecondition::Exactly { version: Version(1), revision: Revision(self.token) })
    }

    pub(crate) fn lock_lost_error(&self) -> Error {
        let Self { key, token, .. } = self;
        Error::rejected(
            Code::LeaseEnded,
            format!("the holder with fencing token {token} has lost the lock: {key}"),
        )
    }
}

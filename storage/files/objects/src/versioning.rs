//! Whether a bucket keeps old versions.

use crate::{Bucket, Error, Objects};

/// The bucket's attribute, and its values.
const ATTRIBUTE: &str = "versioning";
const ENABLED: &[u8] = b"enabled";
const SUSPENDED: &[u8] = b"suspended";

/// What a write or deletion does in a bucket with versions. Such a bucket never becomes unversioned again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Versioning {
    /// It adds a version or a delete marker.
    Enabled,
    /// It replaces the [null version](crate::VersionId::NULL), and keeps all others.
    Suspended,
}

impl Bucket {
    /// `None` if it was never set.
    pub fn versioning(&self) -> Option<Versioning> {
        let value = self.attributes.get(ATTRIBUTE)?;
        Some(if value == SUSPENDED { Versioning::Suspended } else { Versioning::Enabled })
    }
}

impl Objects {
    /// Enables or suspends versioning, for every write that begins after this call.
    ///
    /// # Errors
    /// As [`set_bucket_attribute`](Self::set_bucket_attribute).
    pub async fn set_versioning(&self, bucket: &str, versioning: Versioning) -> Result<(), Error> {
        let value = if versioning == Versioning::Enabled { ENABLED } else { SUSPENDED };
        self.set_bucket_attribute(bucket, ATTRIBUTE, Some(value.to_vec())).await
    }
}

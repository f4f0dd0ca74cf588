//! The order in which files are restored, and the times that decide when they expire.

use crate::record::{self, ObjectRecord, UploadRecord};
use crate::{SPACE, keys};
use proto::{Code, Error};
use service_host::{RestoreGap, RestorePlan, RestoreStage};

/// See the module.
pub(crate) struct FileRestorePlan {
    /// The bucket whose files expire by their time of modification.
    pub(crate) expiring_bucket: Option<&'static str>,
}

impl FileRestorePlan {
    fn shift(&self, key: &[u8], value: &mut Vec<u8>, gap: &RestoreGap) -> Result<(), crate::Error> {
        if key.starts_with(keys::UPLOADS.as_bytes()) {
            let mut record: UploadRecord = record::decode(value)?;
            record.upload.expires_ms = gap.shift_cluster_ms(record.upload.expires_ms);
            *value = proto::encode(&record);
        } else if keys::parse_object(key).is_some_and(|path| Some(path.bucket()) == self.expiring_bucket) {
            let mut record: ObjectRecord = record::decode(value)?;
            record.info.modified_ms = gap.shift_unix_ms(record.info.modified_ms);
            *value = proto::encode(&record);
        }
        Ok(())
    }
}

impl RestorePlan for FileRestorePlan {
    fn covers(&self, space: &str) -> bool {
        space == SPACE
    }

    /// An object without its bucket is deleted, and the cleanup of a closed upload would miss parts that arrive later.
    fn stage(&self, _space: &str, key: &[u8]) -> RestoreStage {
        match key {
            _ if key.starts_with(keys::BUCKETS.as_bytes()) => RestoreStage::Catalog,
            _ if key.starts_with(keys::UPLOADS.as_bytes()) => RestoreStage::Triggers,
            _ => RestoreStage::Contents,
        }
    }

    fn shift_times(
        &self,
        _space: &str,
        key: &[u8],
        value: &mut Vec<u8>,
        gap: &RestoreGap,
    ) -> Result<(), Error> {
        self.shift(key, value, gap).map_err(|error| Error::new(Code::Internal, error.to_string()))
    }
}

//! Reads one version of an object, and brings an earlier one back.

use crate::commit::{Backoff, Stored};
use crate::history::StoredVersion;
use crate::record::{ObjectRecord, VersionRecord};
use crate::{Attributes, Condition, Error, Object, ObjectPath, Objects, VersionId, keys};

/// The most delete markers that one call of `undelete` removes.
const UNDELETE_MARKERS_MAX: usize = 100;

impl Objects {
    /// The version `id` of an object, or its latest.
    ///
    /// # Errors
    /// As [`get`](Self::get); [`Error::NoSuchVersion`]; [`Error::DeleteMarker`] if the version is one.
    pub async fn get_version(&self, path: &ObjectPath, id: Option<VersionId>) -> Result<Object, Error> {
        let record = match id {
            None => match self.load_current(path).await? {
                Some(current) => current,
                None => into_object(Box::pin(self.find_latest_version(path)).await?)?,
            },
            Some(id) => match self.load_unversioned(path, id).await? {
                Some(object) => object.record,
                None => into_object(Box::pin(self.find_version(path, id)).await?)?,
            },
        };
        Ok(Object::new(path.clone(), record))
    }

    /// Brings a deleted object back by removing the markers above its last version. An object that exists stays as it is.
    ///
    /// # Errors
    /// [`Error::NoSuchBucket`], or [`Error::NoSuchVersion`] if no version is left.
    pub async fn undelete(&self, path: &ObjectPath) -> Result<Object, Error> {
        self.check_may_change(path)?;
        let mut backoff = Backoff::new(self);
        loop {
            match self.get(path).await {
                Err(Error::NoSuchKey) => {}
                found => return found,
            }
            // From the oldest, so that only the last step is visible.
            for marker in self.find_covering_markers(path).await?.iter().rev() {
                if !self.begin_version_removal(marker).await?.commit().await?.held {
                    break;
                }
            }
            backoff.wait().await?;
        }
    }

    /// Writes a copy of the version `id` as the current object, unless that is equal already. The copy has no ACL.
    ///
    /// # Errors
    /// As [`get_version`](Self::get_version) and [`copy`](Self::copy).
    pub async fn revert(&self, path: &ObjectPath, id: VersionId) -> Result<Object, Error> {
        let source = self.get_version(path, Some(id)).await?;
        let mut attributes = source.attributes.clone();
        attributes.headers.remove(Attributes::ACL_HEADER);
        let is_equal = |current: &ObjectRecord| {
            (current.info.etag, current.info.sha256) == (source.info.etag, source.info.sha256)
                && (current.attributes == attributes || current.attributes == source.attributes)
        };
        match self.load_current(path).await?.filter(is_equal) {
            Some(current) => Ok(Object::new(path.clone(), current)),
            None => self.copy(&source, path, attributes, &Condition::NONE).await,
        }
    }

    /// The current object, if it is unversioned and `id` names it. Ask this before the history, which may adopt it meanwhile.
    pub(crate) async fn load_unversioned(
        &self,
        path: &ObjectPath,
        id: VersionId,
    ) -> Result<Option<Stored<ObjectRecord>>, Error> {
        if id != VersionId::NULL {
            return Ok(None);
        }
        Ok(self
            .load::<ObjectRecord>(&keys::object(path))
            .await?
            .filter(|current| current.record.info.position.is_none()))
    }

    pub(crate) async fn find_version(
        &self,
        path: &ObjectPath,
        id: VersionId,
    ) -> Result<StoredVersion, Error> {
        match self.load_version(path, id).await? {
            Some(version) => Ok(version),
            None => self.bucket(path.bucket()).await.and(Err(Error::NoSuchVersion)),
        }
    }

    async fn find_latest_version(&self, path: &ObjectPath) -> Result<StoredVersion, Error> {
        self.bucket(path.bucket()).await?.versioning().ok_or(Error::NoSuchKey)?;
        self.load_newest_version(path, None).await?.ok_or(Error::NoSuchKey)
    }

    /// The markers above the newest object of a history, newest first.
    async fn find_covering_markers(&self, path: &ObjectPath) -> Result<Vec<StoredVersion>, Error> {
        let mut markers: Vec<StoredVersion> = Vec::new();
        while markers.len() <= UNDELETE_MARKERS_MAX {
            let below = markers.last().map(|marker| marker.position.sequence);
            let version = self.load_newest_version(path, below).await?.ok_or(Error::NoSuchVersion)?;
            if version.record.object().is_some() {
                return Ok(markers);
            }
            markers.push(version);
        }
        Err(Error::InvalidRequest("the file has too many delete markers; name the version to restore"))
    }
}

/// Fails if `version` is a delete marker.
pub(crate) fn into_object(version: StoredVersion) -> Result<ObjectRecord, Error> {
    match version.record {
        VersionRecord::Object(object) => Ok(*object),
        VersionRecord::DeleteMarker { position, modified_ms } => {
            Err(Error::DeleteMarker { id: position.id(), modified_ms })
        }
    }
}

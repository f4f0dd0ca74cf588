//! One atomic change of a file in the cluster. It keeps the invariants of `history.rs`, and releases the blobs of all that it drops.

use super::batch::FileWrite;
use crate::commit::Stored;
use crate::history::StoredVersion;
use crate::record::{HistoryHead, ObjectRecord, VersionRecord};
use crate::version_id::VersionPosition;
use crate::{Error, ObjectPath, keys};
use client::Client;
use futures_util::future::try_join;

/// A file as it was read, and the writes that require it to be unchanged.
pub(super) struct FileEdit<'a> {
    client: &'a Client,
    path: &'a ObjectPath,
    /// The value of the object's key before the change.
    pub(super) current: Option<ObjectRecord>,
    /// The head after the change. `latest` is 0 without a history, and `null` names only an entry that exists.
    pub(super) head: HistoryHead,
    had_history: bool,
    pub(super) write: FileWrite,
}

impl<'a> FileEdit<'a> {
    pub(super) async fn begin(client: &'a Client, path: &'a ObjectPath) -> Result<Self, Error> {
        let (object_key, head_key) = (keys::object(path), keys::history_head(path));
        let (current, head) = try_join(
            Stored::<ObjectRecord>::load(client, &object_key),
            Stored::<HistoryHead>::load(client, &head_key),
        )
        .await?;
        let mut write = FileWrite::default();
        write.conditions.insert(object_key, Stored::guard_of(current.as_ref()));
        write.conditions.insert(head_key, Stored::guard_of(head.as_ref()));
        let (current, had_history) = (current.map(|current| current.record), head.is_some());
        let head = head.map_or_else(HistoryHead::default, |head| head.record);
        let mut edit = Self { client, path, current, head, had_history, write };
        if let Some(null) = head.null
            && edit.load_version(null).await?.is_none()
        {
            edit.head.null = None;
        }
        Ok(edit)
    }

    pub(super) fn unversioned(&self) -> Option<&ObjectRecord> {
        self.current.as_ref().filter(|object| object.info.position.is_none())
    }

    /// Whether the version `sequence` is the latest and `object` is current without any write.
    pub(super) fn is_unchanged(&self, sequence: u64, object: Option<&ObjectRecord>) -> bool {
        self.write.values.is_empty()
            && self.head.latest == sequence
            && self.current.as_ref().map(proto::encode) == object.map(ObjectRecord::encode_as_current)
    }

    pub(super) async fn load_version(&self, sequence: u64) -> Result<Option<Stored<VersionRecord>>, Error> {
        Stored::load(self.client, &keys::version(self.path, sequence)).await
    }

    /// Replaces or deletes the object's key.
    pub(super) fn set_current(&mut self, object: Option<&ObjectRecord>) {
        self.write.released.extend(self.current.take().iter().flat_map(ObjectRecord::blobs_owned_as_current));
        self.write.values.insert(keys::object(self.path), object.map(ObjectRecord::encode_as_current));
    }

    /// Adds `object` as the latest version. Its blobs must have no other owner afterwards.
    pub(super) fn push_version(&mut self, mut object: ObjectRecord, is_null: bool, now_ms: u64) {
        let position = self.head.advance(is_null, now_ms, object.info.version);
        object.info.position = Some(position);
        self.set_current(Some(&object));
        let value = proto::encode(&VersionRecord::Object(Box::new(object)));
        self.write.values.insert(keys::version(self.path, position.sequence), Some(value));
    }

    /// Gives a null version an ordinary id if the history has another null version.
    pub(super) fn resolve_null_id(&self, version: &mut VersionRecord) {
        let position = match version {
            VersionRecord::Object(object) => object.info.position.as_mut(),
            VersionRecord::DeleteMarker { position, .. } => Some(position),
        };
        if let Some(position) = position {
            position.is_null &= self.head.null.is_none_or(|null| null == position.sequence);
        }
    }

    /// Writes `version` over `existing`, the entry at its position.
    pub(super) fn put_version(
        &mut self,
        version: &VersionRecord,
        existing: Option<&Stored<VersionRecord>>,
    ) -> Result<(), Error> {
        let VersionPosition { sequence, is_null } = version.position()?;
        self.head.null =
            if is_null { Some(sequence) } else { self.head.null.filter(|null| *null != sequence) };
        let key = keys::version(self.path, sequence);
        self.write.conditions.insert(key.clone(), Stored::guard_of(existing));
        self.write.values.insert(key, Some(proto::encode(version)));
        self.write.released.extend(existing.iter().flat_map(|existing| existing.record.blobs()));
        Ok(())
    }

    /// Rewrites the head even if it is equal: a client that removes the latest version may have chosen its successor already.
    pub(super) fn finish(mut self) -> FileWrite {
        let head = (self.head.latest > 0).then(|| proto::encode(&self.head));
        if self.had_history || head.is_some() {
            self.write.values.insert(keys::history_head(self.path), head);
        }
        self.write
    }
}

/// Adds the removal of `version`, on condition that it is unchanged.
pub(super) fn remove_version(write: &mut FileWrite, version: &StoredVersion) {
    write.conditions.insert(version.key(), version.guard);
    write.values.insert(version.key(), None);
    write.released.extend(version.record.blobs());
}

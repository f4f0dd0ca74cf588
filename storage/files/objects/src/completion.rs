//! Turns an upload into its object. One transaction writes the object and closes the upload with a note of the parts that the
//! object now owns; the keys of the parts are removed afterwards.

use crate::commit::{Backoff, Stored};
use crate::digest::hash_stream;
use crate::memory::ReservationPurpose;
use crate::metadata::check_length;
use crate::record::{Extent, ObjectContent, ObjectRecord, PartRecord, UploadRecord, UploadState, UsedParts};
use crate::upload_lifecycle::check_size;
use crate::{
    CHECKSUM_BYTES_MAX, COMPLETED_UPLOAD_TTL, CompleteUploadRequest, Condition, ETag, Error, Hashes,
    NewUpload, ObjectInfo, Objects, Upload, UploadKind, keys,
};
use client::{ClusterTime, Value, WritePrecondition};
use md5::{Digest, Md5};
use service_host::Reservation;

/// An open upload and its parts, as one transaction can require them to be.
struct UploadSnapshot {
    open: Stored<UploadRecord>,
    marker: WritePrecondition,
    parts: Vec<PartRecord>,
    time: ClusterTime,
    _memory: Reservation,
}

/// The content that an upload's parts add up to.
struct AssembledParts {
    extents: Vec<Extent>,
    etag: ETag,
    sha256: Option<[u8; 32]>,
    checksum: Option<Vec<u8>>,
    used: UsedParts,
}

impl Objects {
    /// Completes a numbered upload. Repeating the call with the same parts returns the same result and changes nothing.
    ///
    /// # Errors
    /// [`Error::NoSuchUpload`], [`Error::InvalidPart`], [`Error::InvalidPartOrder`], [`Error::PartTooSmall`],
    /// [`Error::TooLarge`], or as [`put`](Self::put); [`Error::UploadCompleted`] if it was completed with other parts.
    pub async fn complete_parts(
        &self,
        upload: &Upload,
        completion: &CompleteUploadRequest,
    ) -> Result<ObjectInfo, Error> {
        check_completion(upload, completion)?;
        let etag = multipart_etag(completion.parts.iter().map(|(_, md5)| md5));
        let mut backoff = Backoff::new(self);
        loop {
            let snapshot = self.load_snapshot(upload).await?;
            let info = match snapshot.open.record.upload.completed.clone() {
                Some(info) if info.etag != etag => return Err(Error::UploadCompleted),
                Some(info) => Some(info),
                None => {
                    self.check_upload_owner(upload).await?;
                    let assembly = assemble_numbered(&snapshot.parts, completion, etag)?;
                    self.commit_completion(snapshot, assembly, &completion.condition).await?
                }
            };
            match info {
                Some(info) => return self.finish_completion(upload).await.map(|()| info),
                None => backoff.wait().await?,
            }
        }
    }

    /// Completes an upload by offset; one without a size ends with its last part. If the upload or `sha256` states a
    /// SHA-256, the parts are read to verify it first. Repeating the call returns the same result and changes nothing.
    ///
    /// # Errors
    /// [`Error::NoSuchUpload`], [`Error::Incomplete`], [`Error::UploadMismatch`], or as [`put`](Self::put).
    /// [`Error::DigestMismatch`] also aborts an upload that was created with the SHA-256, because its bytes cannot change.
    pub async fn complete(
        &self,
        upload: &Upload,
        sha256: Option<[u8; 32]>,
        condition: &Condition,
    ) -> Result<ObjectInfo, Error> {
        if upload.kind == UploadKind::Numbered || upload.is_partial {
            return Err(Error::InvalidRequest("a numbered or partial upload cannot be completed by offset"));
        }
        if sha256.zip(upload.sha256).is_some_and(|(now, at_creation)| now != at_creation) {
            return Err(Error::UploadMismatch);
        }
        let sha256 = sha256.or(upload.sha256);
        // The bytes at an offset never change, so a retry need not read the same length again.
        let mut verified_size = None;
        let mut backoff = Backoff::new(self);
        loop {
            let snapshot = self.load_snapshot(upload).await?;
            let info = match snapshot.open.record.upload.completed.clone() {
                Some(info) if sha256.is_some() && info.sha256 != sha256 => {
                    return Err(Error::UploadCompleted);
                }
                Some(info) => Some(info),
                None => {
                    self.check_upload_owner(upload).await?;
                    let mut assembly = assemble_by_offset(&snapshot.parts, snapshot.open.record.upload.size)?;
                    if let Some(sha256) = sha256 {
                        if verified_size.replace(assembly.size()) != Some(assembly.size()) {
                            self.verify(&snapshot.open, &assembly, sha256).await?;
                            backoff = Backoff::new(self);
                        }
                        assembly.sha256 = Some(sha256);
                    }
                    self.commit_completion(snapshot, assembly, condition).await?
                }
            };
            match info {
                Some(info) => return self.finish_completion(upload).await.map(|()| info),
                None => backoff.wait().await?,
            }
        }
    }

    /// Copies the bytes of finished uploads by offset, in order, into a new upload, and completes that. The sources stay
    /// until the caller aborts them or they expire. The kind and size of `request` are ignored.
    ///
    /// # Errors
    /// As [`create_upload`](Self::create_upload) and [`complete`](Self::complete); [`Error::Incomplete`] for a source that
    /// lacks bytes or has no size.
    pub async fn concatenate(
        &self,
        request: NewUpload,
        sources: &[Upload],
        condition: &Condition,
    ) -> Result<Upload, Error> {
        let (mut extents, mut memory) =
            (Vec::new(), self.account_for(ReservationPurpose::Completion).empty());
        for source in sources {
            let UploadSnapshot { open, parts, _memory: of_parts, .. } = self.load_snapshot(source).await?;
            memory.merge(of_parts);
            open.record.check_open()?;
            let Upload { size, received, .. } = open.record.upload;
            let size = size.ok_or(Error::Incomplete { offset: received })?;
            extents.extend(assemble_by_offset(&parts, Some(size))?.extents);
            if extents.len() > CONCATENATED_PARTS_MAX {
                return Err(Error::TooManyParts);
            }
        }
        let size = extents.iter().map(Extent::length).sum();
        let request = NewUpload { kind: UploadKind::Offset, size: Some(size), ..request };
        let (defers_bucket, upload) = (request.defers_bucket, self.create_upload(request).await?);
        if upload.completed.is_none() {
            let bytes = self.read_extents(&extents, 0..size);
            let staged = self.stage_stream(&upload.path, Some(size), Hashes::Md5AndSha256, bytes).await?;
            self.put_part_at(&upload, 0, staged).await?;
            if defers_bucket {
                self.ensure_bucket(upload.path.bucket()).await?;
            }
        }
        let info = self.complete(&upload, None, condition).await?;
        Ok(Upload { received: size, completed: Some(info), ..upload })
    }

    /// Reads the marker before the parts and the upload after them: the parts of an upload that is still open are then
    /// untouched by cleanup, and any change that the scan missed has changed the marker.
    async fn load_snapshot(&self, upload: &Upload) -> Result<UploadSnapshot, Error> {
        let marker = Value::unchanged(self.client.get(keys::change_marker(upload.id)).await?.as_ref());
        let (parts, _memory) = self.load_parts(upload.id, ReservationPurpose::Completion).await?;
        let (open, time) = self.reload_upload(upload).await?;
        Ok(UploadSnapshot { open, marker, parts, time, _memory })
    }

    async fn verify(
        &self,
        open: &Stored<UploadRecord>,
        assembly: &AssembledParts,
        expected: [u8; 32],
    ) -> Result<(), Error> {
        let actual = match assembly.sha256 {
            Some(known) => known,
            None => hash_stream(self.read_extents(&assembly.extents, 0..assembly.size())).await?,
        };
        if actual == expected {
            return Ok(());
        }
        if open.record.upload.sha256.is_some() && self.close_as_aborted(open.clone()).await? {
            self.clean_or_leave_to_sweeper(open.record.upload.id).await;
        }
        Err(Error::DigestMismatch)
    }

    /// Writes the object and closes the upload; `None` if something has changed since `snapshot`.
    async fn commit_completion(
        &self,
        snapshot: UploadSnapshot,
        assembly: AssembledParts,
        condition: &Condition,
    ) -> Result<Option<ObjectInfo>, Error> {
        let UploadSnapshot { open: Stored { mut record, guard }, marker, time, .. } = snapshot;
        let size = assembly.size();
        check_size(size)?;
        let (id, path) = (record.upload.id, record.upload.path.clone());
        let AssembledParts { extents, etag, sha256, checksum, used } = assembly;
        let info = ObjectInfo {
            size,
            modified_ms: 0,
            version: self.random(),
            etag,
            sha256,
            checksum,
            position: None,
        };
        let attributes = record.upload.attributes.clone();
        let mut object = ObjectRecord { info, attributes, content: ObjectContent::Extents(extents) };
        let (transaction, _) = match self.begin_replacement(&path, condition, &mut object, 0).await {
            // The object that fails the condition may be the work of a concurrent completion of this upload.
            Err(error)
                if (error == Error::PreconditionFailed || error.is_forbidden())
                    && self.reload_upload(&record.upload).await?.0.guard != guard =>
            {
                return Ok(None);
            }
            begun => begun?,
        };
        let Some(transaction) = transaction else { return Ok(None) };
        record.state = UploadState::Completed(used);
        record.upload = Upload {
            size: Some(size),
            received: size,
            expires_ms: time.latest_ms() + COMPLETED_UPLOAD_TTL.as_millis() as u64,
            completed: Some(object.info.clone()),
            ..record.upload
        };
        let transaction = transaction
            .when(keys::upload(id), guard)
            .when(keys::change_marker(id), marker)
            .put(keys::upload(id), proto::encode(&record))
            .delete(keys::upload_index(&path, id));
        let held = self.commit_put(transaction, &keys::object(&path), &object.encode_as_current()).await?;
        Ok(held.then_some(object.info))
    }

    /// Also runs for a repeated call, because the first may have died right after its commit.
    async fn finish_completion(&self, upload: &Upload) -> Result<(), Error> {
        self.keep_bucket_or_undo_put(&upload.path).await?;
        self.clean_or_leave_to_sweeper(upload.id).await;
        Ok(())
    }
}

/// Bounds the memory of a concatenation, which may name one source many times.
const CONCATENATED_PARTS_MAX: usize = 100_000;

impl AssembledParts {
    fn size(&self) -> u64 {
        self.extents.iter().map(Extent::length).sum()
    }
}

fn check_completion(upload: &Upload, completion: &CompleteUploadRequest) -> Result<(), Error> {
    if upload.kind != UploadKind::Numbered {
        return Err(Error::InvalidRequest("the parts of this upload are addressed by offset"));
    }
    if completion.parts.is_empty() {
        return Err(Error::InvalidRequest("an upload is completed with at least one part"));
    }
    if !completion.parts.is_sorted_by(|one, next| one.0 < next.0) {
        return Err(Error::InvalidPartOrder);
    }
    check_length(completion.checksum.as_ref().map_or(0, Vec::len), CHECKSUM_BYTES_MAX)
}

fn multipart_etag<'a>(parts: impl ExactSizeIterator<Item = &'a [u8; 16]>) -> ETag {
    let count = parts.len() as u32;
    ETag { md5: parts.fold(Md5::new(), Md5::chain_update).finalize().into(), parts: count }
}

fn assemble_numbered(
    stored: &[PartRecord],
    completion: &CompleteUploadRequest,
    etag: ETag,
) -> Result<AssembledParts, Error> {
    let find = |&(number, md5): &(u32, [u8; 16])| {
        let index = stored.binary_search_by_key(&number, |record| record.part.number).ok();
        index
            .map(|index| &stored[index])
            .filter(|record| record.part.md5 == md5)
            .ok_or(Error::InvalidPart { number })
    };
    let chosen = completion.parts.iter().map(find).collect::<Result<Vec<_>, _>>()?;
    let all_but_last = &chosen[..chosen.len() - 1];
    if let Some(small) = all_but_last.iter().find(|record| record.part.size < completion.part_bytes_min) {
        return Err(Error::PartTooSmall { number: small.part.number });
    }
    Ok(AssembledParts {
        extents: chosen.iter().map(|record| record.extent(0)).collect(),
        etag,
        sha256: None,
        checksum: completion.checksum.clone(),
        used: UsedParts::numbered(chosen.iter().map(|record| record.part.number)),
    })
}

/// Uses every part, each from where the one before it ends.
fn assemble_by_offset(parts: &[PartRecord], size: Option<u64>) -> Result<AssembledParts, Error> {
    let (mut extents, mut end) = (Vec::with_capacity(parts.len()), 0);
    for record in parts {
        let skip = u64::checked_sub(end, record.part.offset).ok_or(Error::Incomplete { offset: end })?;
        extents.push(record.extent(skip));
        end = record.part.end();
    }
    if size.is_some_and(|size| end < size) {
        return Err(Error::Incomplete { offset: end });
    }
    let (etag, sha256) = match parts {
        [] => (ETag { md5: Md5::digest([]).into(), parts: 0 }, None),
        [only] => (ETag { md5: only.part.md5, parts: 0 }, only.part.sha256),
        _ => (multipart_etag(parts.iter().map(|record| &record.part.md5)), None),
    };
    Ok(AssembledParts { extents, etag, sha256, checksum: None, used: UsedParts::All })
}

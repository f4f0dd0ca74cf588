//! Writes and lists the parts of uploads.
//!
//! Each commit of a part requires the upload to be unchanged and rewrites the upload's *change marker*, which completion
//! requires to be unchanged. Writers put no condition on the marker, so they do not conflict with each other.
//!
//! Parts by offset may overlap where their bytes agree, but none contains another, so their starts and ends are in the same
//! order. Two writers could each miss the other's part, so a commit also requires and rewrites the *stripes* that it touches:
//! writers conflict, and compare their bytes, only if they write near each other.

use crate::commit::{Backoff, Stored};
use crate::digest::hash_stream;
use crate::memory::ReservationPurpose;
use crate::record::{PartRecord, UploadRecord};
use crate::{Error, OBJECT_BYTES_MAX, Objects, PARTS_MAX, Part, Staged, Upload, UploadId, UploadKind, keys};
use client::{ClusterTime, Range, Transaction};
use futures_util::future::try_join;
use service_host::Reservation;
use std::collections::BTreeMap;

/// The bytes of a file that one stripe covers before the next begins.
const STRIPE_BYTES: u64 = 1 << 20;

/// The stripes repeat after this many, which keeps the transaction of a large part small.
const STRIPES: u64 = 256;

/// The most parts that one new part may overlap; with the stripes they fit a transaction's 1,024 actions.
const OVERLAPS_MAX: usize = 512;

/// The memory of a part: its record, and its extent in the object and in the transaction.
const PART_COST_BYTES: usize = 512;

/// The parts that are read at once.
const PAGE_PARTS: usize = 1_000;

impl Objects {
    /// Stores part `number` of a numbered upload, replacing an earlier part of that number.
    ///
    /// # Errors
    /// [`Error::NoSuchUpload`], [`Error::UploadCompleted`] or [`Error::TooManyParts`].
    pub async fn put_part(&self, upload: &Upload, number: u32, staged: Staged) -> Result<Part, Error> {
        if upload.kind != UploadKind::Numbered {
            return Err(Error::InvalidRequest("the parts of this upload are addressed by offset"));
        }
        if !(1..=PARTS_MAX).contains(&number) {
            return Err(Error::TooManyParts);
        }
        staged.check(&upload.path)?;
        let staged = self.move_inline_to_blob(staged).await?;
        let key = keys::part(upload.id, number.into());
        let mut backoff = Backoff::new(self);
        loop {
            let ((mut open, time), earlier) =
                try_join(self.reload_upload(upload), self.load::<PartRecord>(&key)).await?;
            let transaction =
                self.begin_part(&mut open, time)?.when(&key, Stored::guard_of(earlier.as_ref()));
            self.check_upload_owner(upload).await?;
            self.check_may_upload(&upload.path).await?;
            let replaced_bytes = earlier.as_ref().map_or(0, |earlier| earlier.record.part.size);
            let _admission =
                self.admit_part(&upload.path, staged.size().saturating_sub(replaced_bytes)).await?;
            let replaced = earlier.and_then(|earlier| earlier.record.blob).into_iter().collect();
            let transaction = self.add_blob_release(transaction, &upload.path, replaced).await?;
            let record = new_part(&staged, number, 0, time);
            if self.commit_put(staged.commit_in(transaction), &key, &proto::encode(&record)).await? {
                staged.mark_committed();
                return Ok(record.part);
            }
            backoff.wait().await?;
        }
    }

    /// Stores the part at `offset`, and returns the upload's new state. In an [`UploadKind::Offset`] upload, it may overlap
    /// earlier parts where the bytes are the same, so it is safe to repeat. In a sequential upload, `offset` must be
    /// [`Upload::received`] when the part commits. An empty part stores nothing.
    ///
    /// # Errors
    /// [`Error::NoSuchUpload`], [`Error::UploadCompleted`], [`Error::Overlap`], [`Error::OffsetMismatch`],
    /// [`Error::TooManyParts`]; [`Error::TooLarge`] if it ends beyond the upload's size.
    pub async fn put_part_at(&self, upload: &Upload, offset: u64, staged: Staged) -> Result<Upload, Error> {
        if upload.kind == UploadKind::Numbered {
            return Err(Error::InvalidRequest("the parts of this upload are addressed by number"));
        }
        staged.check(&upload.path)?;
        let staged = self.move_inline_to_blob(staged).await?;
        let mut compared = Vec::new();
        let mut backoff = Backoff::new(self);
        loop {
            let (mut open, time) = self.reload_upload(upload).await?;
            check_position(&open.record, offset, staged.size())?;
            self.check_upload_owner(upload).await?;
            self.check_may_upload(&upload.path).await?;
            let new = new_part(&staged, 0, offset, time);
            let transaction = match upload.kind {
                _ if staged.size() == 0 => None,
                UploadKind::Sequential => Some(self.begin_append(&mut open, time, &new)?),
                _ => self.begin_insert(&mut open, time, &new, &mut compared).await?,
            };
            let Some(transaction) = transaction else { return Ok(open.record.into_upload(time)) };
            let _admission = self.admit_part(&upload.path, staged.size()).await?;
            let key = keys::part(upload.id, new.part.end());
            if self.commit_put(staged.commit_in(transaction), &key, &proto::encode(&new)).await? {
                staged.mark_committed();
                return Ok(open.record.into_upload(time));
            }
            backoff.wait().await?;
        }
    }

    /// All parts of an open upload, by number or offset. Parts by offset may overlap.
    ///
    /// # Errors
    /// [`Error::NoSuchUpload`] or [`Error::UploadCompleted`].
    pub async fn parts(&self, upload: &Upload) -> Result<Vec<Part>, Error> {
        let (parts, _memory) = self.load_parts(upload.id, ReservationPurpose::Listing).await?;
        // Read afterwards: cleanup may have removed parts during the scan.
        self.reload_upload(upload).await?.0.record.check_open()?;
        Ok(parts.into_iter().map(|record| record.part).collect())
    }

    pub(crate) async fn load_parts(
        &self,
        id: UploadId,
        purpose: ReservationPurpose,
    ) -> Result<(Vec<PartRecord>, Reservation), Error> {
        let (mut parts, mut memory) =
            (Vec::new(), self.reserve(purpose, PAGE_PARTS * PART_COST_BYTES).await?);
        let mut scan =
            self.client.scan(Range { page_records: PAGE_PARTS as u32, ..Range::prefix(keys::parts(id)) });
        while let Some(page) = scan.next_page().await? {
            memory.grow(page.records.len() * PART_COST_BYTES).await?;
            for entry in &page.records {
                parts.push(crate::record::decode(&entry.value)?);
            }
        }
        memory.shrink_to(parts.len() * PART_COST_BYTES);
        Ok((parts, memory))
    }

    /// Starts the transaction that adds a part. It renews the upload's expiry only after a hundredth of its TTL, because a
    /// change of the upload makes the other writers retry.
    fn begin_part(&self, open: &mut Stored<UploadRecord>, time: ClusterTime) -> Result<Transaction, Error> {
        open.record.check_open()?;
        let UploadRecord { upload, ttl_ms, .. } = &mut open.record;
        let key = keys::upload(upload.id);
        let transaction =
            self.client.transaction().when(&key, open.guard).put(keys::change_marker(upload.id), "");
        let renewed_ms = time.latest_ms().saturating_add(*ttl_ms);
        if upload.kind != UploadKind::Sequential
            && renewed_ms.saturating_sub(upload.expires_ms) <= *ttl_ms / 100
        {
            return Ok(transaction);
        }
        upload.expires_ms = renewed_ms;
        Ok(transaction.put(key, proto::encode(&open.record)))
    }

    fn begin_append(
        &self,
        open: &mut Stored<UploadRecord>,
        time: ClusterTime,
        new: &PartRecord,
    ) -> Result<Transaction, Error> {
        if open.record.appended_parts >= PARTS_MAX {
            return Err(Error::TooManyParts);
        }
        open.record.appended_parts += 1;
        open.record.upload.received = new.part.end();
        self.begin_part(open, time)
    }

    /// Starts the transaction that inserts `new` among the parts by offset; `None` if they hold all its bytes already.
    /// `compared` remembers the parts that agree with it, so that a retry does not read them again.
    async fn begin_insert(
        &self,
        open: &mut Stored<UploadRecord>,
        time: ClusterTime,
        new: &PartRecord,
        compared: &mut Vec<PartRecord>,
    ) -> Result<Option<Transaction>, Error> {
        let id = open.record.upload.id;
        // The stripes first: a part that the scan misses has then changed one of them.
        let stripes = self.load_stripes(id).await?;
        let overlapping = self.load_overlapping(id, &new.part).await?;
        for earlier in &overlapping {
            if !compared.contains(&earlier.record) {
                self.compare_overlap(&earlier.record, new).await?;
                compared.push(earlier.record.clone());
            }
        }
        if is_covered(&new.part, overlapping.iter().map(|earlier| &earlier.record.part)) {
            return Ok(None);
        }
        if stripes.values().map(|count| count.record).sum::<u32>() >= PARTS_MAX {
            return Err(Error::TooManyParts);
        }
        let mut transaction = self.begin_part(open, time)?;
        for (index, stripe) in touched_stripes(&new.part).enumerate() {
            let key = keys::stripe(id, stripe);
            let current = stripes.get(&key);
            let count = current.map_or(0, |count| count.record) + u32::from(index == 0);
            transaction = transaction.when(&key, Stored::guard_of(current)).put(&key, proto::encode(&count));
        }
        let mut contained = Vec::new();
        for Stored { record: PartRecord { part, blob }, guard } in overlapping {
            if part.offset >= new.part.offset && part.end() <= new.part.end() {
                let key = keys::part(id, part.end());
                transaction = transaction.when(&key, guard);
                // A part with the same end has the key that the new part overwrites.
                if part.end() < new.part.end() {
                    transaction = transaction.delete(key);
                }
                contained.extend(blob);
            }
        }
        self.add_blob_release(transaction, &open.record.upload.path, contained).await.map(Some)
    }

    /// The stripes by key; each counts the parts that have started in it.
    async fn load_stripes(&self, id: UploadId) -> Result<BTreeMap<Vec<u8>, Stored<u32>>, Error> {
        let entries = self.client.scan(Range::prefix(keys::stripes(id))).collect(STRIPES as usize).await?;
        entries.iter().map(|entry| Ok((entry.key.to_vec(), Stored::from_entry(entry)?))).collect()
    }

    async fn load_overlapping(&self, id: UploadId, new: &Part) -> Result<Vec<Stored<PartRecord>>, Error> {
        let after = Some(keys::part(id, new.offset).into());
        let mut scan = self.client.scan(Range { after, page_records: 16, ..Range::prefix(keys::parts(id)) });
        let mut overlapping = Vec::new();
        while let Some(page) = scan.next_page().await? {
            for entry in &page.records {
                let earlier = Stored::<PartRecord>::from_entry(entry)?;
                if earlier.record.part.offset >= new.end() {
                    return Ok(overlapping);
                }
                if overlapping.len() == OVERLAPS_MAX {
                    return Err(Error::InvalidRequest(
                        "the part overlaps over 512 parts; send only the missing bytes",
                    ));
                }
                overlapping.push(earlier);
            }
        }
        Ok(overlapping)
    }

    async fn compare_overlap(&self, earlier: &PartRecord, new: &PartRecord) -> Result<(), Error> {
        let (start, end) = (earlier.part.offset.max(new.part.offset), earlier.part.end().min(new.part.end()));
        let (one, other) =
            try_join(self.sha256_of(earlier, start, end), self.sha256_of(new, start, end)).await?;
        if one == other { Ok(()) } else { Err(Error::Overlap { offset: start }) }
    }

    /// The SHA-256 of the bytes that a part has from the file's offset `start` to `end`.
    async fn sha256_of(&self, record: &PartRecord, start: u64, end: u64) -> Result<[u8; 32], Error> {
        let part = &record.part;
        match part.sha256 {
            Some(sha256) if (start, end) == (part.offset, part.end()) => Ok(sha256),
            _ => {
                hash_stream(self.read_extents(&[record.extent(0)], start - part.offset..end - part.offset))
                    .await
            }
        }
    }
}

fn new_part(staged: &Staged, number: u32, offset: u64, time: ClusterTime) -> PartRecord {
    let part = Part {
        number,
        offset,
        size: staged.size(),
        md5: staged.md5(),
        sha256: staged.sha256(),
        checksum: staged.checksum.clone(),
        modified_ms: time.agreed_unix_ms(),
    };
    PartRecord { part, blob: staged.blob() }
}

fn check_position(record: &UploadRecord, offset: u64, size: u64) -> Result<(), Error> {
    record.check_open()?;
    let upload = &record.upload;
    if upload.kind == UploadKind::Sequential && offset != upload.received {
        return Err(Error::OffsetMismatch { received: upload.received });
    }
    let limit = upload.size.unwrap_or(OBJECT_BYTES_MAX);
    if offset.saturating_add(size) > limit { Err(Error::TooLarge { limit }) } else { Ok(()) }
}

/// Whether `earlier`, which are in order, leave no gap within `new`.
fn is_covered<'a>(new: &Part, earlier: impl Iterator<Item = &'a Part>) -> bool {
    let reach = |covered: u64, part: &Part| if part.offset <= covered { part.end() } else { covered };
    earlier.fold(new.offset, reach) >= new.end()
}

/// The stripes of a part that is not empty, each once.
fn touched_stripes(part: &Part) -> impl Iterator<Item = u8> + use<> {
    let stripes = part.offset / STRIPE_BYTES..part.end().div_ceil(STRIPE_BYTES);
    stripes.take(STRIPES as usize).map(|stripe| (stripe % STRIPES) as u8)
}

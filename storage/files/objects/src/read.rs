//! Reads objects. A read follows the extents of the version that it was given, so it never mixes two versions.

use crate::commit::Backoff;
use crate::memory::ReservationPurpose;
use crate::record::{Extent, ObjectContent, ObjectRecord, VersionRecord};
use crate::{Error, Object, ObjectPath, Objects, keys};
use bytes::{Bytes, BytesMut};
use chunks::Blob;
use futures_util::future::ready;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use std::ops::Range;

/// What a read holds at most: the chunk store's read-ahead, and the pieces that its consumer works on.
const READ_WINDOW_BYTES: u64 = 5 << 20;

/// The chunk store reads whole blocks, so up to this much beyond a range.
const ALIGNMENT_BYTES: usize = 128 << 10;

/// Verified bytes, in order. Stop at the first error.
pub type ByteStream = BoxStream<'static, Result<Bytes, Error>>;

impl Objects {
    /// The current version of an object.
    ///
    /// # Errors
    /// [`Error::NoSuchKey`] or [`Error::NoSuchBucket`].
    pub async fn get(&self, path: &ObjectPath) -> Result<Object, Error> {
        match self.load_current(path).await? {
            Some(record) => Ok(Object::new(path.clone(), record)),
            // The bucket is read only to tell why an object is missing, so a hit costs one round trip.
            None => self.bucket(path.bucket()).await.and(Err(Error::NoSuchKey)),
        }
    }

    /// As [`read`](Self::read), for a client, which may be slow. It needs little memory, but **each piece must be dropped** for
    /// the next to come.
    ///
    /// # Errors
    /// [`Error::Store`] with `Overloaded` if the memory budget has no room. The stream never fails for that reason.
    pub async fn download(&self, object: &Object, range: Range<u64>) -> Result<ByteStream, Error> {
        let ObjectContent::Extents(extents) = &object.content else { return Ok(self.read(object, range)) };
        let pieces = self
            .chunks
            .download(blob_ranges(extents, range), &self.account_for(ReservationPurpose::Download))
            .await?;
        Ok(pieces.map_err(add_remedy).err_into().boxed())
    }

    /// The bytes of `object` in `range`, which is cut off at the object's end. It reserves its full read-ahead, so its consumer
    /// should not wait for a client.
    pub fn read(&self, object: &Object, range: Range<u64>) -> ByteStream {
        let range = range.start..range.end.min(object.info.size);
        match &object.content {
            _ if range.is_empty() => stream::empty().boxed(),
            ObjectContent::Inline(bytes) => {
                let bytes = Bytes::copy_from_slice(&bytes[range.start as usize..range.end as usize]);
                stream::once(ready(Ok(bytes))).boxed()
            }
            ObjectContent::Extents(extents) => self.read_extents(extents, range),
        }
    }

    /// All bytes of `object`, in memory. The memory budget counts them only while they are read.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if it has more than `bytes_max`.
    pub async fn read_all(&self, object: &Object, bytes_max: u64) -> Result<Bytes, Error> {
        let size = usize::try_from(object.info.size).ok().filter(|_| object.info.size <= bytes_max);
        let (size, range) = (size.ok_or(Error::TooLarge { limit: bytes_max })?, 0..object.info.size);
        let extents = match &object.content {
            ObjectContent::Inline(bytes) => return Ok(Bytes::copy_from_slice(bytes)),
            ObjectContent::Extents(extents) => extents,
        };
        let _memory = self.reserve(ReservationPurpose::InternalRead, size + window_bytes(&range)).await?;
        let (mut all, mut pieces) = (BytesMut::with_capacity(size), self.read_unreserved(extents, range));
        while let Some(piece) = pieces.try_next().await? {
            all.extend_from_slice(&piece);
        }
        Ok(all.freeze())
    }

    /// The current object with all its extents.
    pub(crate) async fn load_current(&self, path: &ObjectPath) -> Result<Option<ObjectRecord>, Error> {
        let mut backoff = Backoff::new(self);
        while let Some(current) = self.load::<ObjectRecord>(&keys::object(path)).await? {
            let Some(position) = current.record.info.position.filter(|_| current.record.has_many_parts())
            else {
                return Ok(Some(current.record));
            };
            let version = self.load::<VersionRecord>(&keys::version(path, position.sequence)).await?;
            if let Some(VersionRecord::Object(object)) = version.map(|version| version.record) {
                return Ok(Some(*object));
            }
            backoff.wait().await?;
        }
        Ok(None)
    }

    /// `range` of the concatenation of `extents`.
    pub(crate) fn read_extents(&self, extents: &[Extent], range: Range<u64>) -> ByteStream {
        let (account, bytes) = (self.account_for(ReservationPurpose::InternalRead), window_bytes(&range));
        let pieces = self.read_unreserved(extents, range);
        let reserving = async move {
            let memory = account.reserve(bytes).await?;
            Ok::<_, Error>(pieces.scan(memory, |_, piece| ready(Some(piece))))
        };
        stream::once(reserving).try_flatten().boxed()
    }

    fn read_unreserved(&self, extents: &[Extent], range: Range<u64>) -> ByteStream {
        let chunks = self.chunks.clone();
        let ranges = blob_ranges(extents, range);
        // Each blob is pinned from now until its own read ends, so a slow download outlasts the grace period.
        let pins = Vec::from_iter(ranges.iter().map(|(blob, _)| chunks.pin([blob.id])));
        let reads = stream::iter(ranges.into_iter().zip(pins));
        reads
            .flat_map(move |((blob, range), _pin)| chunks.read(blob, range))
            .map_err(add_remedy)
            .err_into()
            .boxed()
    }
}

fn window_bytes(range: &Range<u64>) -> usize {
    (range.end - range.start).min(READ_WINDOW_BYTES) as usize + ALIGNMENT_BYTES
}

fn add_remedy(mut error: proto::Error) -> proto::Error {
    if error.code == proto::Code::Internal {
        error.message += "; `flotilla damage list` shows the files that have lost data";
    }
    error
}

/// The non-empty ranges of blobs that make up `range` of the concatenation of `extents`.
fn blob_ranges(extents: &[Extent], range: Range<u64>) -> Vec<(Blob, Range<u64>)> {
    let mut extent_end = 0;
    let clip = |extent: &Extent| {
        let extent_start = extent_end;
        extent_end += extent.length();
        let (start, end) = (range.start.max(extent_start), range.end.min(extent_end));
        let blob = extent.blob.filter(|_| start < end)?;
        Some((blob, extent.skip + (start - extent_start)..extent.skip + (end - extent_start)))
    };
    extents.iter().filter_map(clip).collect()
}

//! The values in [`SPACE`](crate::SPACE): a version byte, then the record in bincode, as [`proto::encode`] writes it.
//!
//! The order and types of the fields are a stored format, including those of the public types that the records contain.

use crate::version_id::VersionPosition;
use crate::{Attributes, Error, ObjectInfo, Part, Upload, UploadId, UploadKind};
use bincode::{BorrowDecode, Decode, Encode};
use chunks::Blob;
use client::ClusterTime;
use std::collections::BTreeMap;

/// The copy of a version with more parts omits its extents, because no transaction holds two of the largest records.
const COPIED_PARTS_MAX: u32 = 16;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct BucketRecord {
    pub(crate) created_ms: u64,
    /// A deletion is looking for objects; see `bucket.rs`.
    pub(crate) is_deleting: bool,
    pub(crate) attributes: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ObjectRecord {
    /// First, so that a listing decodes nothing else.
    pub(crate) info: ObjectInfo,
    pub(crate) attributes: Attributes,
    pub(crate) content: ObjectContent,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ObjectContent {
    Inline(Vec<u8>),
    /// One for each part. No blob appears twice.
    Extents(Vec<Extent>),
}

/// An entry of a key's history; see `history.rs`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum VersionRecord {
    Object(Box<ObjectRecord>),
    DeleteMarker { position: VersionPosition, modified_ms: u64 },
}

/// Sequence numbers in a history. It exists as long as the history has an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct HistoryHead {
    pub(crate) latest: u64,
    /// The last null version, which may have been removed since.
    pub(crate) null: Option<u64>,
}

/// The bytes of a blob from `skip` to its end.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Extent {
    /// `None` for an empty part.
    pub(crate) blob: Option<Blob>,
    /// The bytes that the extent before it holds, too.
    pub(crate) skip: u64,
    pub(crate) checksum: Option<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct UploadRecord {
    /// Here `expires_ms` is cluster time, which no wall clock can move.
    pub(crate) upload: Upload,
    pub(crate) ttl_ms: u64,
    /// The number of parts of a sequential upload.
    pub(crate) appended_parts: u32,
    pub(crate) state: UploadState,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum UploadState {
    Open,
    Aborted,
    /// The blobs of these parts have passed to the object; the keys of all parts remain to be deleted.
    Completed(UsedParts),
    /// Completed, and no parts remain.
    Clean,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum UsedParts {
    All,
    /// Bit `n % 8` of byte `n / 8` is set if part `n` is used.
    Numbered(Vec<u8>),
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct UploadIndexRecord {
    pub(crate) id: UploadId,
    pub(crate) kind: UploadKind,
    pub(crate) created_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PartRecord {
    pub(crate) part: Part,
    /// `None` for an empty part.
    pub(crate) blob: Option<Blob>,
}

pub(crate) fn decode<R: for<'a> BorrowDecode<'a, ()>>(value: &[u8]) -> Result<R, Error> {
    proto::decode(value).map_err(unreadable)
}

/// Decodes only the start of an [`ObjectRecord`].
pub(crate) fn decode_object_info(value: &[u8]) -> Result<ObjectInfo, Error> {
    match value.split_first() {
        Some((&proto::VERSION, record)) => Ok(proto::decode_part(record).map_err(unreadable)?.0),
        _ => decode(value),
    }
}

fn unreadable(error: proto::DecodeError) -> Error {
    Error::internal(format!("cannot read a file's record; a later build may have written it: {error}"))
}

impl ObjectRecord {
    pub(crate) fn has_many_parts(&self) -> bool {
        self.info.etag.parts > COPIED_PARTS_MAX
    }

    pub(crate) fn without_content(&self) -> Self {
        Self {
            info: self.info.clone(),
            attributes: self.attributes.clone(),
            content: ObjectContent::Extents(Vec::new()),
        }
    }

    /// The value of the object's key.
    pub(crate) fn encode_as_current(&self) -> Vec<u8> {
        if self.info.position.is_some() && self.has_many_parts() {
            proto::encode(&self.without_content())
        } else {
            proto::encode(self)
        }
    }

    /// The blobs that the object's key owns: none if it holds the copy of a version.
    pub(crate) fn blobs_owned_as_current(&self) -> Vec<Blob> {
        if self.info.position.is_some() { Vec::new() } else { self.content.blobs() }
    }
}

impl VersionRecord {
    /// `None` for a delete marker.
    pub(crate) fn object(&self) -> Option<&ObjectRecord> {
        match self {
            Self::Object(object) => Some(object),
            Self::DeleteMarker { .. } => None,
        }
    }

    pub(crate) fn position(&self) -> Result<VersionPosition, Error> {
        match self {
            Self::Object(object) => {
                object.info.position.ok_or_else(|| Error::internal("a version's record has no id"))
            }
            Self::DeleteMarker { position, .. } => Ok(*position),
        }
    }

    pub(crate) fn modified_ms(&self) -> u64 {
        match self {
            Self::Object(object) => object.info.modified_ms,
            Self::DeleteMarker { modified_ms, .. } => *modified_ms,
        }
    }

    pub(crate) fn blobs(&self) -> Vec<Blob> {
        self.object().map_or_else(Vec::new, |object| object.content.blobs())
    }
}

impl ObjectContent {
    pub(crate) fn extents(&self) -> &[Extent] {
        match self {
            Self::Inline(_) => &[],
            Self::Extents(extents) => extents,
        }
    }

    pub(crate) fn blobs(&self) -> Vec<Blob> {
        self.extents().iter().filter_map(|extent| extent.blob).collect()
    }
}

impl Extent {
    pub(crate) fn length(&self) -> u64 {
        self.blob.map_or(0, |blob| blob.length - self.skip)
    }
}

impl UploadRecord {
    /// Whether callers can still see it.
    pub(crate) fn is_live(&self, time: ClusterTime) -> bool {
        self.state != UploadState::Aborted && !time.has_passed(self.upload.expires_ms)
    }

    pub(crate) fn check_open(&self) -> Result<(), Error> {
        match self.state {
            UploadState::Open => Ok(()),
            UploadState::Aborted => Err(Error::NoSuchUpload),
            UploadState::Completed(_) | UploadState::Clean => Err(Error::UploadCompleted),
        }
    }

    pub(crate) fn into_upload(self, time: ClusterTime) -> Upload {
        Upload { expires_ms: time.to_wall_ms(self.upload.expires_ms), ..self.upload }
    }
}

impl UploadState {
    /// Whether the blob of `part` has passed to the upload's object.
    pub(crate) fn object_owns(&self, part: &Part) -> bool {
        match self {
            Self::Open | Self::Aborted => false,
            Self::Completed(UsedParts::All) | Self::Clean => true,
            Self::Completed(UsedParts::Numbered(bits)) => {
                bits.get(part.number as usize / 8).is_some_and(|byte| (byte >> (part.number % 8)) & 1 == 1)
            }
        }
    }
}

impl UsedParts {
    pub(crate) fn numbered(numbers: impl Iterator<Item = u32>) -> Self {
        let mut bits = Vec::new();
        for number in numbers {
            let index = number as usize / 8;
            bits.resize(bits.len().max(index + 1), 0);
            bits[index] |= 1 << (number % 8);
        }
        Self::Numbered(bits)
    }
}

impl PartRecord {
    pub(crate) fn extent(&self, skip: u64) -> Extent {
        Extent { blob: self.blob, skip, checksum: self.part.checksum.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ATTRIBUTE_BYTES_MAX, CHECKSUM_BYTES_MAX, ETag, OBJECT_BYTES_MAX, PARTS_MAX};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    fn info() -> ObjectInfo {
        let etag = ETag { md5: [5; 16], parts: 0 };
        ObjectInfo {
            size: 2,
            modified_ms: 3,
            version: 4,
            etag,
            sha256: None,
            checksum: Some(vec![6]),
            position: None,
        }
    }

    const INFO: &[u8] = &[2, 3, 4, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 0, 0, 1, 1, 6];

    fn blob(length: u64) -> Option<Blob> {
        Some(Blob { id: "07".repeat(16).parse().unwrap(), length })
    }

    fn object(content: ObjectContent) -> ObjectRecord {
        ObjectRecord { info: info(), attributes: Attributes::default(), content }
    }

    /// Objects keep their bytes, and a listing reads their start.
    #[test]
    fn golden_objects() {
        let mut inline = object(ObjectContent::Inline(b"hi".to_vec()));
        inline.attributes = Attributes::with_content_type("a/b");
        inline.attributes.tags.insert("k".into(), "v".into());
        let golden = [&[1], INFO, b"\x01\x0ccontent-type\x03a/b\0\x01\x01k\x01v", b"\0\x02hi"].concat();
        assert_eq!(proto::encode(&inline), golden);
        assert_eq!((decode(&golden), decode_object_info(&golden)), (Ok(inline), Ok(info())));

        let extents = object(ObjectContent::Extents(vec![Extent { blob: blob(9), skip: 8, checksum: None }]));
        assert_eq!(proto::encode(&extents), [&[1], INFO, &[0, 0, 0, 1, 1, 1], &[7; 16], &[9, 8, 0]].concat());
        assert!(decode_object_info(&[&[2], INFO].concat()).is_err());
    }

    /// Versions, delete markers and heads keep their bytes.
    #[test]
    fn golden_versions() {
        let (position, mut object) =
            (VersionPosition { sequence: 9, is_null: true }, object(ObjectContent::Inline(vec![8])));
        object.info.position = Some(position);
        let golden = [&[253][..], &[255; 8], &[9, 1], INFO, &[0, 0, 0, 0, 1, 8]].concat();
        assert_eq!(object.encode_as_current(), [&[1], &golden[..]].concat());
        assert_eq!(decode(&[&[1, 0], &golden[..]].concat()), Ok(VersionRecord::Object(object.into())));
        assert_eq!(proto::encode(&VersionRecord::DeleteMarker { position, modified_ms: 3 }), [1, 1, 9, 1, 3]);
        assert_eq!(proto::encode(&HistoryHead { latest: 9, null: Some(4) }), [1, 9, 1, 4]);
    }

    /// Buckets, uploads and parts keep their bytes.
    #[test]
    fn golden_buckets_uploads_and_parts() {
        let attributes = [("a".to_owned(), vec![9])].into();
        let bucket = BucketRecord { created_ms: 2, is_deleting: true, attributes };
        assert_eq!(proto::encode(&bucket), [1, 2, 1, 1, 1, b'a', 1, 9]);

        let (id, kind) = (UploadId([8; 16]), UploadKind::Sequential);
        let index = UploadIndexRecord { id, kind, created_ms: 3 };
        assert_eq!(proto::encode(&index), [&[1][..], &[8; 16], &[2, 3]].concat());
        let upload = Upload {
            id,
            path: "abc/k".parse().unwrap(),
            kind,
            attributes: Attributes::default(),
            size: Some(9),
            sha256: None,
            note: "n".into(),
            is_partial: false,
            created_ms: 10,
            expires_ms: 11,
            received: 12,
            completed: Some(info()),
        };
        let state = UploadState::Completed(UsedParts::numbered([1, 9, 10].into_iter()));
        let record = UploadRecord { upload, ttl_ms: 13, appended_parts: 14, state };
        let middle = [2, 0, 0, 0, 1, 9, 0, 1, b'n', 0, 10, 11, 12, 1];
        let golden = [&[1][..], &[8; 16], b"\x03abc\x01k", &middle, INFO, &[13, 14, 2, 1, 2, 2, 6]].concat();
        assert_eq!(proto::encode(&record), golden);

        let (md5, sha256) = ([5; 16], Some([6; 32]));
        let part = Part { number: 2, offset: 3, size: 4, md5, sha256, checksum: None, modified_ms: 9 };
        let golden = [&[1, 2, 3, 4][..], &md5, &[1], &[6; 32], &[0, 9, 1], &[7; 16], &[4]].concat();
        assert_eq!(proto::encode(&PartRecord { part, blob: blob(4) }), golden);
    }

    /// The largest object fits a value, and the transaction that replaces it by another fits a batch.
    #[test]
    fn largest_object_fits_the_default_limits() {
        let checksum = Some(vec![0; CHECKSUM_BYTES_MAX]);
        let extent = Extent { blob: blob(OBJECT_BYTES_MAX), skip: 0, checksum };
        let value = proto::encode(&object(ObjectContent::Extents(vec![extent; PARTS_MAX as usize])));
        // Each name or value of one byte needs another for its length.
        let attributes = 2 * ATTRIBUTE_BYTES_MAX;
        let released = proto::encode(&vec![blob(OBJECT_BYTES_MAX).unwrap(); PARTS_MAX as usize]);
        let limits = proto::Limits::default();
        assert!(value.len() + attributes <= limits.value_bytes_max);
        assert!(value.len() + released.len() + 4 * attributes <= limits.batch_bytes_max);
        assert!(decode::<ObjectRecord>(&value).is_ok());
    }

    /// A damaged value is an error or another record, never a panic.
    #[test]
    fn damaged_values_do_not_panic() {
        let value = proto::encode(&object(ObjectContent::Extents(vec![Extent {
            blob: blob(9),
            skip: 0,
            checksum: None,
        }])));
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..5_000 {
            let mut damaged = value.clone();
            damaged[random.random_range(0..value.len())] = random.random();
            if let Ok(record) = decode::<ObjectRecord>(&damaged) {
                assert_eq!(decode_object_info(&damaged), Ok(record.info));
            }
        }
    }
}

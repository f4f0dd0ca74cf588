//! A key's value and counters, wherever the value is. Where it is belongs to this replica alone: no command may depend on it.

use proto::{Revision, Version};
use raftstore::{ValueAddress, ValueLocation, ValueUsage};

/// The longest value that is kept in its key's slot, and so never leaves memory.
pub(super) const INLINE_BYTES_MAX: usize = 22;

/// The memory of an [`AppendedValue`] beside its bytes. It is within what the machine's estimate counts for a key.
const APPENDED_OVERHEAD_BYTES: u64 = 48;

/// What the index holds for a key.
#[derive(Debug)]
pub(super) struct VersionedValue {
    pub(super) value: StoredValue,
    /// From 1 at creation.
    pub(super) version: Version,
    /// The shard's revision at the key's creation; `created <= modified`.
    pub(super) created: Revision,
    /// The shard's revision at the key's last change; at most the shard's.
    pub(super) modified: Revision,
}

const _: () = assert!(size_of::<VersionedValue>() <= 48, "the index takes at most 64 bytes per key");

/// A value. Allocations have its exact size, so an append moves it if the allocator cannot grow it in place.
#[derive(Debug)]
pub(super) enum StoredValue {
    Inline {
        length: u8,
        bytes: [u8; INLINE_BYTES_MAX],
    },
    /// A system record: applying a command may read it, so it never leaves memory.
    Resident(Box<[u8]>),
    /// Only in memory.
    Unwritten(Box<[u8]>),
    /// In memory and in a file.
    Cached(ValueAddress, Box<[u8]>),
    OnDisk(ValueLocation),
    Appended(Box<AppendedValue>),
}

/// A value that was appended to while it was on disk.
#[derive(Debug)]
pub(super) struct AppendedValue {
    head: ValueLocation,
    /// Never empty.
    tail: Vec<u8>,
}

impl Default for StoredValue {
    fn default() -> Self {
        Self::Inline { length: 0, bytes: [0; INLINE_BYTES_MAX] }
    }
}

impl StoredValue {
    pub(super) fn new(value: &[u8]) -> Self {
        if value.len() > INLINE_BYTES_MAX {
            return Self::Unwritten(value.into());
        }
        let mut bytes = [0; INLINE_BYTES_MAX];
        bytes[..value.len()].copy_from_slice(value);
        Self::Inline { length: value.len() as u8, bytes }
    }

    /// One that never leaves memory.
    pub(super) fn resident(value: &[u8]) -> Self {
        if value.len() > INLINE_BYTES_MAX { Self::Resident(value.into()) } else { Self::new(value) }
    }

    /// The bytes at `head`, followed by `tail`.
    pub(super) fn on_disk(head: ValueLocation, tail: &[u8]) -> Self {
        match tail {
            [] => Self::OnDisk(head),
            _ => Self::Appended(Box::new(AppendedValue { head, tail: tail.to_vec() })),
        }
    }

    /// The part that must be read from a file, and the bytes after it.
    pub(super) fn parts(&self) -> (Option<ValueLocation>, &[u8]) {
        match self {
            Self::Inline { length, bytes } => (None, &bytes[..usize::from(*length)]),
            Self::Resident(bytes) | Self::Unwritten(bytes) | Self::Cached(_, bytes) => (None, bytes),
            Self::OnDisk(location) => (Some(*location), &[]),
            Self::Appended(value) => (Some(value.head), &value.tail),
        }
    }

    /// The part that a file has, and the bytes after it.
    pub(super) fn written_parts(&self) -> (Option<ValueLocation>, &[u8]) {
        match self {
            Self::Cached(address, bytes) => {
                (Some(ValueLocation { address: *address, length: bytes.len() as u32 }), &[])
            }
            _ => self.parts(),
        }
    }

    /// # Panics
    /// If part of it is only on disk.
    pub(super) fn in_memory(&self) -> &[u8] {
        let (head, bytes) = self.parts();
        assert!(head.is_none(), "a value that is on disk is read through its replica");
        bytes
    }

    pub(super) fn len(&self) -> usize {
        let (head, tail) = self.parts();
        head.map_or(0, |head| head.length as usize) + tail.len()
    }

    /// Whether eviction can free anything.
    pub(super) fn is_evictable(&self) -> bool {
        matches!(self, Self::Unwritten(_) | Self::Cached(..) | Self::Appended(_))
    }

    pub(super) fn usage(&self) -> ValueUsage {
        let (memory_bytes, unwritten_bytes, file_bytes) = match self {
            Self::Inline { .. } | Self::Resident(_) => (0, 0, 0),
            Self::Unwritten(bytes) => (bytes.len() as u64, bytes.len() as u64, 0),
            Self::Cached(_, bytes) => (bytes.len() as u64, 0, bytes.len() as u64),
            Self::OnDisk(location) => (0, 0, location.length.into()),
            Self::Appended(value) => {
                let bytes = value.tail.len() as u64 + APPENDED_OVERHEAD_BYTES;
                (bytes, bytes, value.head.length.into())
            }
        };
        let mut usage = ValueUsage::default();
        (usage.memory_bytes, usage.unwritten_bytes) = (memory_bytes, unwritten_bytes);
        (usage.file_bytes, usage.file_values) = (file_bytes, u64::from(file_bytes > 0));
        usage
    }

    /// Reuses the allocation if the lengths are equal.
    pub(super) fn replace(&mut self, value: &[u8]) {
        *self = match std::mem::take(self) {
            Self::Unwritten(mut bytes) | Self::Cached(_, mut bytes) if bytes.len() == value.len() => {
                bytes.copy_from_slice(value);
                Self::Unwritten(bytes)
            }
            _ => Self::new(value),
        };
    }

    /// Reads nothing from disk.
    pub(super) fn append(&mut self, more: &[u8]) {
        let extended = |mut bytes: Vec<u8>| {
            bytes.reserve_exact(more.len());
            bytes.extend_from_slice(more);
            bytes
        };
        *self = match std::mem::take(self) {
            value if more.is_empty() => value,
            value @ Self::Inline { .. } => Self::new(&[value.in_memory(), more].concat()),
            Self::Resident(bytes) => Self::Resident(extended(bytes.into()).into()),
            Self::Unwritten(bytes) | Self::Cached(_, bytes) => Self::Unwritten(extended(bytes.into()).into()),
            Self::OnDisk(head) => Self::on_disk(head, more),
            Self::Appended(mut value) => {
                value.tail = extended(std::mem::take(&mut value.tail));
                Self::Appended(value)
            }
        };
    }

    /// Keeps in memory what was read for the [part](Self::parts) on disk.
    pub(super) fn cache(&mut self, head: &[u8]) {
        match self {
            Self::OnDisk(location) => *self = Self::Cached(location.address, head.into()),
            Self::Appended(value) => *self = Self::Unwritten([head, &value.tail].concat().into()),
            _ => {}
        }
    }

    /// Records that the whole value is at `location`. What is whole in memory stays there.
    pub(super) fn move_to(&mut self, location: ValueLocation) {
        assert_eq!(self.len(), location.length as usize, "a value keeps its length when it moves");
        *self = match std::mem::take(self) {
            Self::Unwritten(bytes) | Self::Cached(_, bytes) => Self::Cached(location.address, bytes),
            Self::OnDisk(_) | Self::Appended(_) => Self::OnDisk(location),
            value @ (Self::Inline { .. } | Self::Resident(_)) => value,
        };
    }

    /// Frees the memory of a value that a file has whole.
    pub(super) fn uncache(&mut self) {
        if let (Some(location), []) = self.written_parts() {
            *self = Self::OnDisk(location);
        }
    }
}

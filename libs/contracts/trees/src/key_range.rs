//! The keys that a read, a comparison, a deletion or a watch concerns.

use bincode::{BorrowDecode, Encode};

/// Keys in byte order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, BorrowDecode)]
pub enum KeyRange<K> {
    /// One key.
    Key(K),
    /// All keys that start with this.
    Prefix(K),
    /// This key and all after it.
    From(K),
    /// From the first key up to the second, which is excluded.
    Between(K, K),
}

impl KeyRange<&[u8]> {
    /// Every key.
    pub const ALL: Self = Self::From(b"");
}

impl<K: AsRef<[u8]>> KeyRange<K> {
    /// The lowest key that it can contain.
    pub fn start(&self) -> &[u8] {
        let (Self::Key(start) | Self::Prefix(start) | Self::From(start) | Self::Between(start, _)) = self;
        start.as_ref()
    }

    /// Whether `key` is in it.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self.borrowed() {
            KeyRange::Key(only) => key == only,
            KeyRange::Prefix(prefix) => key.starts_with(prefix),
            KeyRange::From(start) => key >= start,
            KeyRange::Between(start, end) => (start..end).contains(&key),
        }
    }

    /// The same range, with borrowed keys.
    pub fn borrowed(&self) -> KeyRange<&[u8]> {
        self.map(|key| key)
    }

    /// The same range, with keys of another type.
    pub fn map<'a, T>(&'a self, convert: impl Fn(&'a [u8]) -> T) -> KeyRange<T> {
        let convert = |key: &'a K| convert(key.as_ref());
        match self {
            Self::Key(key) => KeyRange::Key(convert(key)),
            Self::Prefix(prefix) => KeyRange::Prefix(convert(prefix)),
            Self::From(start) => KeyRange::From(convert(start)),
            Self::Between(start, end) => KeyRange::Between(convert(start), convert(end)),
        }
    }
}

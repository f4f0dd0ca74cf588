//! A key's head record: a string, or a collection's metadata. The layout is stored on disk and must never change.
//!
//! A letter gives the type. If it is upper case, eight bytes follow with the key's expiry in ms of cluster time. Then come a
//! string's bytes, or eight-byte numbers: the collection's id, its item count, and type-specific fields.

use bytes::Bytes;
use client::ClusterTime;

/// The kinds of collections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Hash,
    List,
    Set,
    Sorted,
    Stream,
}

const LETTERS: [(Kind, u8, &str); 5] = [
    (Kind::Hash, b'h', "hash"),
    (Kind::List, b'l', "list"),
    (Kind::Set, b'e', "set"),
    (Kind::Sorted, b'z', "zset"),
    (Kind::Stream, b'x', "stream"),
];

impl Kind {
    /// The type's name in Redis.
    pub(crate) fn name(self) -> &'static str {
        LETTERS.iter().find(|(kind, ..)| *kind == self).map_or("none", |(.., name)| name)
    }
}

/// A key's expiry, and its string or its collection's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    /// The expiry in ms of cluster time; 0 for never.
    pub(crate) until: u64,
    pub(crate) what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum What {
    Text(Bytes),
    Many(Many),
}

/// A collection's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Many {
    pub(crate) kind: Kind,
    /// The id in its items' keys; unique among all collections that this key has held.
    pub(crate) id: u64,
    pub(crate) count: u64,
    /// Type-specific fields.
    pub(crate) more: Vec<u64>,
}

/// The section of a list's items.
pub(crate) const LIST_ITEMS: u8 = b'i';

impl Many {
    /// The section and name at which its contents begin. A list's records before that were popped, and await the sweep.
    pub(crate) fn start(&self) -> Vec<u8> {
        match (self.kind, self.more.first()) {
            (Kind::List, Some(first)) => [&[LIST_ITEMS][..], &first.to_be_bytes()].concat(),
            _ => Vec::new(),
        }
    }
}

impl Head {
    /// Whether the key may not have expired yet.
    pub(crate) fn is_live(&self, time: ClusterTime) -> bool {
        self.until == 0 || !time.has_passed(self.until)
    }

    pub(crate) fn write(&self) -> Bytes {
        let letter = match &self.what {
            What::Text(_) => b's',
            What::Many(many) => {
                LETTERS.iter().find(|(kind, ..)| *kind == many.kind).map_or(b'?', |(_, letter, _)| *letter)
            }
        };
        let mut bytes = vec![if self.until == 0 { letter } else { letter.to_ascii_uppercase() }];
        if self.until != 0 {
            bytes.extend_from_slice(&self.until.to_be_bytes());
        }
        match &self.what {
            What::Text(text) => bytes.extend_from_slice(text),
            What::Many(Many { id, count, more, .. }) => {
                let numbers = [id, count].into_iter().chain(more);
                numbers.for_each(|number| bytes.extend_from_slice(&number.to_be_bytes()));
            }
        }
        bytes.into()
    }

    /// Decodes a head; `None` if the bytes are not one.
    pub(crate) fn read(bytes: &Bytes) -> Option<Self> {
        let letter = *bytes.first()?;
        let (until, from) = match letter.is_ascii_uppercase() {
            true => (u64::from_be_bytes(bytes.get(1..9)?.try_into().ok()?), 9),
            false => (0, 1),
        };
        let letter = letter.to_ascii_lowercase();
        if letter == b's' {
            return Some(Self { until, what: What::Text(bytes.slice(from..)) });
        }
        let (kind, ..) = LETTERS.iter().find(|(_, known, _)| *known == letter)?;
        let (numbers, []) = bytes[from..].as_chunks::<8>() else { return None };
        let mut numbers = numbers.iter().map(|number| u64::from_be_bytes(*number));
        let (id, count) = (numbers.next()?, numbers.next()?);
        Some(Self { until, what: What::Many(Many { kind: *kind, id, count, more: numbers.collect() }) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Heads round-trip, and their layout is stable.
    #[test]
    fn heads_are_kept() {
        let text = |until| Head { until, what: What::Text(Bytes::from_static(b"abc")) };
        let list = Many { kind: Kind::List, id: 1, count: 2, more: vec![3] };
        for (head, bytes) in [
            (text(0), &b"sabc"[..]),
            (text(258), b"S\0\0\0\0\0\0\x01\x02abc"),
            (
                Head { until: 0, what: What::Many(list) },
                b"l\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03",
            ),
        ] {
            assert_eq!(&head.write()[..], bytes);
            assert_eq!(Head::read(&Bytes::from_static(bytes)), Some(head));
        }
        for bad in [&b""[..], b"?abc", b"S123", b"h1234567", b"h12345678"] {
            assert_eq!(Head::read(&Bytes::from_static(bad)), None);
        }
    }
}

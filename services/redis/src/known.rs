//! What was read of the store: single keys, and stretches within which all keys are known.

use client::{Record, Value};
use std::collections::BTreeMap;
use std::ops::Bound;

/// A key of the store: which database, and where.
pub(crate) type At = (u16, Vec<u8>);

/// Something to read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    Key(At),
    /// So many keys that start with `prefix`, from `from` on.
    After {
        db: u16,
        prefix: Vec<u8>,
        from: Vec<u8>,
        count: usize,
    },
    /// So many keys that start with `prefix`, backwards from before `before`.
    Before {
        db: u16,
        prefix: Vec<u8>,
        before: Option<Vec<u8>>,
        count: usize,
    },
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Known {
    items: BTreeMap<At, Option<Value>>,
    /// Where each stretch begins, and where it ends: the first key that is beyond.
    stretches: BTreeMap<At, Vec<u8>>,
    /// How many readings this is from.
    pub(crate) readings: usize,
}

/// The first key that no longer starts with `prefix`, which is not all 0xff.
pub(crate) fn end_of(prefix: &[u8]) -> Vec<u8> {
    let at = prefix.iter().rposition(|byte| *byte != u8::MAX).unwrap_or_default();
    let mut end = prefix[..=at].to_vec();
    end[at] += 1;
    end
}

impl Known {
    pub(crate) fn learn(&mut self, at: At, value: Option<Value>) {
        self.items.insert(at, value);
        self.readings += 1;
    }

    /// The keys that were found.
    pub(crate) fn items(&self) -> impl Iterator<Item = (&At, &Value)> {
        self.items.iter().filter_map(|(at, value)| Some((at, value.as_ref()?)))
    }

    /// Learns what was read of keys in a row, and whether there are more beyond.
    pub(crate) fn learn_row(&mut self, need: &Need, records: Vec<Record>, is_cut: bool) {
        let end = records.last().filter(|_| is_cut).map(|record| record.key.to_vec());
        let (db, from, to) = match need {
            Need::Key(_) => return,
            Need::After { db, prefix, from, .. } => {
                let beyond = end.map(|last| [&last[..], &[0]].concat());
                (*db, from.clone(), beyond.unwrap_or_else(|| end_of(prefix)))
            }
            Need::Before { db, prefix, before, .. } => {
                let to = before.clone().unwrap_or_else(|| end_of(prefix));
                (*db, end.unwrap_or_else(|| prefix.clone()), to)
            }
        };
        for Record { key, value, version, revision } in records {
            self.items.insert((db, key.to_vec()), Some(Value { bytes: value, version, revision }));
        }
        self.readings += 1;
        self.add_stretch(db, from, to);
    }

    fn add_stretch(&mut self, db: u16, mut from: Vec<u8>, mut to: Vec<u8>) {
        while let Some((start, end)) = self.touching(db, &from, &to) {
            self.stretches.remove(&(db, start.clone()));
            (from, to) = (from.min(start), to.max(end));
        }
        self.stretches.insert((db, from), to);
    }

    /// A stretch that overlaps this one, or meets it.
    fn touching(&self, db: u16, from: &[u8], to: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let before = self.stretches.range(..=(db, to.to_vec())).next_back();
        before
            .filter(|((of, _), end)| *of == db && end.as_slice() >= from)
            .map(|((_, start), end)| (start.clone(), end.clone()))
    }

    /// The stretch that a place is in: where all keys are known.
    pub(crate) fn around(&self, db: u16, place: &[u8]) -> Option<(&[u8], &[u8])> {
        let ((of, start), end) = self.stretches.range(..=(db, place.to_vec())).next_back()?;
        (*of == db && end.as_slice() > place).then_some((start, end))
    }

    /// Where the stretch begins that reaches up to `end`.
    pub(crate) fn stretch_to(&self, db: u16, end: &[u8]) -> Option<&[u8]> {
        let ((of, start), to) = self.stretches.range(..(db, end.to_vec())).next_back()?;
        (*of == db && to.as_slice() >= end).then_some(start)
    }

    /// A key as it was read; `None` where it was not.
    pub(crate) fn get(&self, at: &At) -> Option<Option<&Value>> {
        match self.items.get(at) {
            Some(found) => Some(found.as_ref()),
            None => self.around(at.0, &at.1).map(|_| None),
        }
    }

    /// The keys that were read and are there, from one place up to another.
    pub(crate) fn within<'a>(
        &'a self,
        db: u16,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a At, &'a Value)> + use<'a> {
        let bounds = (Bound::Included((db, from.to_vec())), Bound::Excluded((db, to.max(from).to_vec())));
        self.items.range(bounds).filter_map(|(at, value)| Some((at, value.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use client::{Revision, Version};

    fn record(key: &str) -> Record {
        let (version, revision) = (Version(1), Revision(1));
        Record { key: Bytes::copy_from_slice(key.as_bytes()), value: Bytes::new(), version, revision }
    }

    /// What was read in a row says of all keys in between whether they are there.
    #[test]
    fn stretches_grow_together() {
        let mut known = Known::default();
        let at = |key: &str| (0, key.as_bytes().to_vec());
        let after = |from: &str| Need::After { db: 0, prefix: "p".into(), from: from.into(), count: 2 };
        known.learn_row(&after("p"), vec![record("pa"), record("pc")], true);
        assert!(known.get(&at("pa")).unwrap().is_some() && known.get(&at("pb")).unwrap().is_none());
        assert_eq!((known.get(&at("pd")), known.get(&at("o"))), (None, None));
        let before = Need::Before { db: 0, prefix: "p".into(), before: None, count: 1 };
        known.learn_row(&before, vec![record("px")], true);
        assert_eq!(known.get(&at("pd")), None);
        assert_eq!(known.get(&at("py")), Some(None));
        known.learn_row(&after("pc\0"), vec![record("px")], false);
        assert_eq!(known.around(0, b"pk"), Some((&b"p"[..], &b"q"[..])));
        assert_eq!(known.around(1, b"pk"), None);
        assert_eq!(known.within(0, b"pb", b"q").count(), 2);
    }
}

//! Finds versions among a tree's records.

use crate::entry::{HistoryPosition, KeyCounters};
use crate::key_range::KeyRange;
use crate::layout::{TreeRoot, VersionKey};
use crate::store::{OrderedRecords, RawRecord};
use std::ops::Range;

/// After passing this many versions of one key, a search is cheaper than further steps.
const STEPS_BEFORE_SEEK: usize = 8;

/// The most records that one skip looks at.
const SKIP_STEPS_MAX: usize = 1 << 16;

pub(crate) type Record<'a, R> = RawRecord<'a, <R as OrderedRecords>::Handle<'a>>;
pub(crate) type Version<'a, R> = (VersionKey<'a>, Record<'a, R>);

pub(crate) struct TreeReader<'a, 'r, R> {
    pub(crate) records: Option<&'a R>,
    pub(crate) root: TreeRoot<'r>,
}

/// A key that has any version.
pub(crate) struct ScannedKey<'a, R: OrderedRecords + 'a> {
    pub(crate) newest: Version<'a, R>,
    /// The version at the scan's position, unless the key was absent then.
    pub(crate) live: Option<Version<'a, R>>,
    /// How many records the scan looked at to skip the deleted keys after this one.
    pub(crate) skip_steps: usize,
}

/// Whether `record` is a version, or the tail of one, whose key has a later one.
pub fn is_superseded(records: &impl OrderedRecords, root: TreeRoot<'_>, record: &[u8]) -> bool {
    let record = root.tail_owner(record).unwrap_or(record);
    root.parse_version(record).is_some_and(|version| {
        let mut versions = records.records_from(&root.sibling_bound(version, HistoryPosition::LATEST));
        versions.next().is_some_and(|newest| newest.key != record)
    })
}

impl<R> Clone for TreeReader<'_, '_, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for TreeReader<'_, '_, R> {}

impl<'a, 'r, R: OrderedRecords> TreeReader<'a, 'r, R> {
    /// Runs on into other trees.
    pub(crate) fn records_from(self, key: &[u8]) -> impl Iterator<Item = Record<'a, R>> + use<'a, 'r, R> {
        let mut records = self.records.map(|records| records.records_from(key));
        std::iter::from_fn(move || records.as_mut()?.next())
    }

    pub(crate) fn records_under(self, prefix: Vec<u8>) -> impl Iterator<Item = Record<'a, R>> {
        self.records_from(&prefix).take_while(move |record| record.key.starts_with(&prefix))
    }

    pub(crate) fn record(self, key: &[u8]) -> Option<Record<'a, R>> {
        self.records_from(key).next().filter(|record| record.key == key)
    }

    /// The lengths of their values include their tails.
    pub(crate) fn versions_from(self, bound: &[u8]) -> impl Iterator<Item = Version<'a, R>> + use<'a, 'r, R> {
        let mut records = self.records_from(bound);
        std::iter::from_fn(move || {
            let mut record = records.find(|record| self.root.tail_owner(record.key).is_none())?;
            if record.value_bytes == crate::VALUE_BYTES_MAX {
                record.value_bytes = self.whole_value_bytes(record.key);
            }
            Some((self.root.parse_version(record.key)?, record))
        })
    }

    #[cold]
    fn whole_value_bytes(self, version: &[u8]) -> usize {
        self.records_under(version.to_vec()).map(|record| record.value_bytes).sum()
    }

    /// The versions of `key` up to `at`, the newest first.
    pub(crate) fn versions_of(self, key: &[u8], at: HistoryPosition) -> impl Iterator<Item = Version<'a, R>> {
        self.versions_from(&self.root.version_bound(key, at))
            .take_while(move |(version, _)| version.key() == key)
    }

    /// `None` if the key is absent.
    pub(crate) fn current_version(self, key: &[u8]) -> Option<VersionKey<'a>> {
        let (newest, _) = self.versions_of(key, HistoryPosition::LATEST).next()?;
        (!newest.is_deletion()).then_some(newest)
    }

    pub(crate) fn current(self, key: &[u8]) -> Option<KeyCounters> {
        self.current_version(key).map(VersionKey::counters)
    }

    pub(crate) fn current_keys(self, range: KeyRange<&[u8]>) -> impl Iterator<Item = VersionKey<'a>> {
        self.scan(self.root.version_range(range), HistoryPosition::LATEST).filter_map(|key| Some(key.live?.0))
    }

    /// The keys whose records are in `bounds`. Each takes bounded time, however many versions it has. Keys whose last
    /// change is a deletion up to `at` may be left out. Which ones differs between replicas, so no command may depend on them.
    pub(crate) fn scan(
        self,
        bounds: Range<Vec<u8>>,
        at: HistoryPosition,
    ) -> impl Iterator<Item = ScannedKey<'a, R>> {
        let mut versions = self.versions_from(&bounds.start);
        let mut next = versions.next();
        std::iter::from_fn(move || {
            let newest = next.filter(|(_, record)| record.key < &bounds.end[..])?;
            let (mut visible, mut steps) = (Some(newest).filter(|(version, _)| version.position() <= at), 0);
            loop {
                next = versions.next();
                let Some((older, _)) = next.filter(|(it, _)| it.escaped_key == newest.0.escaped_key) else {
                    break;
                };
                visible = visible.or(next.filter(|_| older.position() <= at));
                steps += 1;
                // No version is at the very start, so that bound follows them all.
                let target = if visible.is_some() { HistoryPosition::start_of(0) } else { at };
                if steps >= STEPS_BEFORE_SEEK && target < older.position() {
                    versions = self.versions_from(&self.root.sibling_bound(older, target));
                }
            }
            let (live, mut skip_steps) = (visible.filter(|(version, _)| !version.is_deletion()), 0);
            if live.is_none()
                && let Some((version, record)) = next
                && version.is_deletion()
                && version.position() <= at
                && record.key < &bounds.end[..]
            {
                next = None;
                if let Some(stop) = self.skip_deleted_keys(record.key, &bounds.end, at, &mut skip_steps) {
                    versions = self.versions_from(&self.root.sibling_bound(stop, HistoryPosition::LATEST));
                    next = versions.next();
                }
            }
            Some(ScannedKey { newest, live, skip_steps })
        })
    }

    /// Returns any version of the key at which a scan continues. Only a key's newest version can stop a skip, and an older one never
    /// becomes the newest, because the purge removes the oldest first.
    fn skip_deleted_keys(
        self,
        from: &'a [u8],
        end: &[u8],
        at: HistoryPosition,
        steps: &mut usize,
    ) -> Option<VersionKey<'a>> {
        let mut rule = |previous: &[u8], record: &[u8]| {
            *steps += 1;
            let version = self
                .root
                .parse_version_or_tail(record)
                .filter(|_| record < end && *steps < SKIP_STEPS_MAX)?;
            match self.root.parse_version_or_tail(previous) {
                Some(newer) if newer.escaped_key == version.escaped_key => Some(0),
                _ => version.is_deletion().then(|| version.position().revision),
            }
        };
        let complete_revision = at.revision.saturating_sub(u64::from(at.step < u16::MAX));
        self.root.parse_version_or_tail(self.records?.skip_records(from, complete_revision, &mut rule)?)
    }

    /// The changes from the record `bound` on, each with its record's key.
    pub(crate) fn changes_from(
        self,
        bound: &[u8],
    ) -> impl Iterator<Item = ((HistoryPosition, &'a [u8]), &'a [u8])> + use<'a, 'r, R> {
        self.records_from(bound)
            .map_while(move |record| Some((self.root.parse_change(record.key)?, record.key)))
    }

    pub(crate) fn lease_ttl_ms(self, lease: i64) -> Option<u64> {
        let record = self.record(&self.root.lease_key(lease))?;
        self.root.parse_lease(record.key, record.short_value).map(|(_, ttl_ms)| ttl_ms)
    }

    /// Each with its TTL in ms.
    pub(crate) fn leases(self) -> impl Iterator<Item = (i64, u64)> {
        self.records_under(self.root.lease_prefix())
            .filter_map(move |record| self.root.parse_lease(record.key, record.short_value))
    }
}

//! The data as commands see them: what was read, and over it what was changed since.
//!
//! Commands are plain functions of a view. One that comes upon something that was not read notes that down and stops; once it was
//! read, the command is carried out again, from its beginning. So nothing here waits, and a command cannot see half of another.
//!
//! Whatever changes a collection writes its head anew. That a head is as it was read says the same of all that is in the collection.

use crate::head::{Head, Kind, Many, What};
use crate::known::{At, Known, Need, end_of};
use crate::marker::marker;
use crate::place::place;
use crate::stop::{Done, Stop, WRONG_KIND, refused};
use bytes::Bytes;
use client::{ClusterTime, Expect, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Who wants something of a collection will want more of it: so many keys are read at least.
const READ_MIN: usize = 64;

/// What a collection leaves behind is looked for so long after it was to be gone, in ms.
const GRACE_MS: u64 = 5_000;

/// A key of the store that changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// `None` where it goes.
    pub(crate) value: Option<Bytes>,
    /// From then on it is gone, in ms of cluster time; 0 for never.
    pub(crate) until: u64,
}

/// A collection that a command has at hand. What the command makes of it holds once it is [saved](View::save).
#[derive(Clone, Debug)]
pub(crate) struct Collection {
    at: At,
    /// What is in it is below this.
    base: Vec<u8>,
    pub(crate) until: u64,
    pub(crate) many: Many,
}

impl Collection {
    pub(crate) fn count(&self) -> usize {
        usize::try_from(self.many.count).unwrap_or(usize::MAX)
    }

    fn key(&self, section: u8, name: &[u8]) -> At {
        let mut key = Vec::with_capacity(self.base.len() + 1 + name.len());
        key.extend_from_slice(&self.base);
        key.push(section);
        key.extend_from_slice(name);
        (self.at.0, key)
    }
}

/// See the module.
pub(crate) struct View<'a> {
    known: &'a Known,
    /// The database that the command is for.
    pub(crate) db: u16,
    pub(crate) time: ClusterTime,
    /// Whether a change holds a duration that starts at `time`, so that a `time` that lags would shorten it.
    pub(crate) starts_duration: bool,
    /// How long scripts may still run.
    pub(crate) script_time_left: Duration,
    /// The bytes of all changes so far, those that were overwritten or rolled back included.
    pub(crate) written_bytes: usize,
    changes: BTreeMap<At, Change>,
    /// What the command has changed, as it was before.
    undo: Vec<(At, Option<Change>)>,
    /// The bases of collections that began in this view: all that is in them is known.
    begun: BTreeSet<At>,
    /// The heads that answers and changes rest on.
    pub(crate) heads: BTreeSet<At>,
    pub(crate) needs: BTreeSet<Need>,
    /// Carries out a command by its name, for those that consist of others.
    pub(crate) commands: fn(&mut View<'_>, &[Bytes]) -> Done,
    /// What commands draw by that need one of many: the same for as long as they are carried out again.
    pub(crate) luck: u32,
    /// Whether collections are written anew where they are changed: then it does not matter how much changes at once.
    pub(crate) renews: bool,
}

/// What a view came to.
pub(crate) struct Viewed {
    pub(crate) changes: BTreeMap<At, Change>,
    pub(crate) begun: BTreeSet<At>,
    pub(crate) heads: BTreeSet<At>,
    pub(crate) needs: BTreeSet<Need>,
    pub(crate) starts_duration: bool,
}

impl<'a> View<'a> {
    pub(crate) fn new(known: &'a Known, time: ClusterTime) -> Self {
        let (changes, undo, begun) = (BTreeMap::new(), Vec::new(), BTreeSet::new());
        let (heads, needs) = (BTreeSet::new(), BTreeSet::new());
        Self {
            known,
            db: 0,
            time,
            starts_duration: false,
            script_time_left: Duration::ZERO,
            written_bytes: 0,
            changes,
            undo,
            begun,
            heads,
            needs,
            commands: |_, _| refused("ERR Unknown Redis command called from script"),
            luck: 0,
            renews: false,
        }
    }

    pub(crate) fn end(self) -> Viewed {
        let Self { changes, begun, heads, needs, starts_duration, .. } = self;
        Viewed { changes, begun, heads, needs, starts_duration }
    }

    /// A command begins, in that database.
    pub(crate) fn begin(&mut self, db: u16) {
        self.db = db;
        self.undo.clear();
    }

    /// Carries out a command that this one consists of: its name, then its arguments. One that fails has done nothing.
    pub(crate) fn call(&mut self, words: &[Bytes]) -> Done {
        let mark = self.undo.len();
        (self.commands)(self, words).inspect_err(|_| {
            let since = self.undo.split_off(mark);
            let before = std::mem::replace(&mut self.undo, since);
            self.roll_back();
            self.undo = before;
        })
    }

    /// The command has done nothing.
    pub(crate) fn roll_back(&mut self) {
        for (at, before) in std::mem::take(&mut self.undo).into_iter().rev() {
            match before {
                Some(before) => self.changes.insert(at, before),
                None => self.changes.remove(&at),
            };
        }
    }

    fn change(&mut self, at: At, value: Option<Bytes>, until: u64) {
        self.written_bytes += at.1.len() + value.as_ref().map_or(0, Bytes::len);
        let before = self.changes.insert(at.clone(), Change { value, until });
        self.undo.push((at, before));
    }

    /// Whether a head is still as somebody has seen it. Where it is not known yet, that is to be read first.
    pub(crate) fn is_still(&mut self, at: &At, expect: Expect) -> bool {
        self.heads.insert(at.clone());
        match self.known.get(at) {
            Some(found) => !self.changes.contains_key(at) && Value::unchanged(found) == expect,
            None => {
                self.needs.insert(Need::Key(at.clone()));
                true
            }
        }
    }

    fn stored(&mut self, at: &At) -> Result<Option<Bytes>, Stop> {
        if let Some(change) = self.changes.get(at) {
            return Ok(change.value.clone());
        }
        match self.known.get(at) {
            Some(found) => Ok(found.map(|value| value.bytes.clone())),
            None => {
                self.needs.insert(Need::Key(at.clone()));
                Err(Stop::Missing)
            }
        }
    }

    fn head_at(&mut self, at: &At) -> Result<Option<Head>, Stop> {
        if !self.changes.contains_key(at) {
            self.heads.insert(at.clone());
        }
        let Some(bytes) = self.stored(at)? else { return Ok(None) };
        match Head::read(&bytes) {
            Some(head) => Ok(Some(head).filter(|head| head.is_live(self.time))),
            None => refused("ERR this key holds what was not written by way of Redis' protocol"),
        }
    }

    /// What a key is; `None` where there is none.
    pub(crate) fn head(&mut self, key: &[u8]) -> Result<Option<Head>, Stop> {
        self.head_at(&(self.db, place(key)))
    }

    /// A string, and until when it is there.
    pub(crate) fn text(&mut self, key: &[u8]) -> Result<Option<(Bytes, u64)>, Stop> {
        match self.head(key)? {
            None => Ok(None),
            Some(Head { what: What::Text(text), until }) => Ok(Some((text, until))),
            Some(_) => refused(WRONG_KIND),
        }
    }

    /// Makes a key a string, whatever it was. A collection that stood there is found by the [sweep](crate::sweep).
    pub(crate) fn put_text(&mut self, key: &[u8], text: impl Into<Bytes>, until: u64) {
        let head = Head { until, what: What::Text(text.into()) };
        self.change((self.db, place(key)), Some(head.write()), until);
    }

    /// The collection at a key.
    pub(crate) fn open(&mut self, key: &[u8], kind: Kind) -> Result<Option<Collection>, Stop> {
        let at = (self.db, place(key));
        match self.head_at(&at)? {
            None => Ok(None),
            Some(Head { what: What::Many(many), until }) if many.kind == kind => {
                Ok(Some(collection(at, until, many)))
            }
            Some(_) => refused(WRONG_KIND),
        }
    }

    /// The collection at a key, which is to change; an empty one where there is none.
    pub(crate) fn open_or_begin(&mut self, key: &[u8], kind: Kind) -> Result<Collection, Stop> {
        match self.open(key, kind)? {
            Some(found) => self.renewed(found),
            None => Ok(self.begin_collection(key, kind)),
        }
    }

    /// The collection at a key, which is to change.
    pub(crate) fn open_to_change(&mut self, key: &[u8], kind: Kind) -> Result<Option<Collection>, Stop> {
        self.open(key, kind)?.map(|found| self.renewed(found)).transpose()
    }

    /// An empty collection that is to stand at a key, whatever does now.
    pub(crate) fn begin_collection(&mut self, key: &[u8], kind: Kind) -> Collection {
        let id = self.new_id();
        let more = match kind {
            Kind::List => vec![1 << 63],
            Kind::Stream => vec![0; 5],
            _ => Vec::new(),
        };
        let begun = collection((self.db, place(key)), 0, Many { kind, id, count: 0, more });
        self.begun.insert((self.db, begun.base.clone()));
        begun
    }

    /// Later ones come first, and what an earlier one has left cannot be taken for theirs.
    fn new_id(&self) -> u64 {
        u64::MAX - ((self.time.latest_ms() << 20) | u64::from(rand::random::<u32>() >> 12))
    }

    fn renewed(&mut self, found: Collection) -> Result<Collection, Stop> {
        if !self.renews || self.begun.contains(&(found.at.0, found.base.clone())) {
            return Ok(found);
        }
        let mut anew = found.clone();
        // The sweep reads the age from the id, and spares the items of a young collection whose head is not written yet.
        anew.many.id = self.new_id().min(found.many.id - 1 - u64::from(rand::random::<u16>()));
        anew.base = base_of(&anew.at.1, anew.many.id);
        let all = self.row(&found, &found.base.clone(), &[], usize::MAX)?;
        self.begun.insert((anew.at.0, anew.base.clone()));
        for (name, value) in all {
            self.change((anew.at.0, [&anew.base[..], &name].concat()), Some(value), 0);
        }
        self.leave(&found, self.time.earliest_ms());
        if anew.until != 0 {
            self.leave(&anew, anew.until + GRACE_MS);
        }
        Ok(anew)
    }

    /// Has what a collection consists of be removed, from `due` on.
    fn leave(&mut self, left: &Collection, due: u64) {
        let (marker, value) = marker(&left.at.1, left.many.id, due);
        self.change((left.at.0, marker), Some(value), 0);
    }

    /// Has what was made of a collection hold. An empty one is gone, but for streams.
    pub(crate) fn save(&mut self, saved: &Collection) {
        let is_gone = saved.many.count == 0 && saved.many.kind != Kind::Stream;
        let head = Head { until: saved.until, what: What::Many(saved.many.clone()) };
        let value = (!is_gone).then(|| head.write());
        self.change(saved.at.clone(), value, saved.until);
    }

    /// Removes a key; whether it was there.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Result<bool, Stop> {
        let at = (self.db, place(key));
        let Some(head) = self.head_at(&at)? else { return Ok(false) };
        if let What::Many(many) = head.what {
            self.leave(&collection(at.clone(), head.until, many), self.time.earliest_ms());
        }
        self.change(at, None, 0);
        Ok(true)
    }

    /// Has another key hold the same as this one, in a database that may be another, whatever stood there.
    pub(crate) fn copy(&mut self, key: &[u8], head: Head, (db, to): (u16, &[u8])) -> Result<(), Stop> {
        let Head { until, what } = head;
        let own = std::mem::replace(&mut self.db, db);
        let copied = match what {
            What::Text(text) => {
                self.put_text(to, text, until);
                Ok(())
            }
            What::Many(many) => {
                let from = collection((own, place(key)), until, many);
                self.row(&from, &from.base.clone(), &[], usize::MAX).map(|all| {
                    let begun = self.begin_collection(to, from.many.kind);
                    for (name, value) in all {
                        self.change((db, [&begun.base[..], &name].concat()), Some(value), 0);
                    }
                    let copy =
                        Collection { until, many: Many { id: begun.many.id, ..from.many.clone() }, ..begun };
                    if until != 0 {
                        self.leave(&copy, until + GRACE_MS);
                    }
                    self.save(&copy);
                })
            }
        };
        self.db = own;
        copied
    }

    /// Has a key be gone from `until` on; 0 for never.
    pub(crate) fn set_until(&mut self, key: &[u8], head: Head, until: u64) {
        let at = (self.db, place(key));
        if let (What::Many(many), 1..) = (&head.what, until) {
            self.leave(&collection(at.clone(), until, many.clone()), until + GRACE_MS);
        }
        self.change(at, Some(Head { until, ..head }.write()), until);
    }

    /// One thing in a collection.
    pub(crate) fn item(&mut self, of: &Collection, section: u8, name: &[u8]) -> Result<Option<Bytes>, Stop> {
        let at = of.key(section, name);
        if self.begun.contains(&(of.at.0, of.base.clone())) {
            return Ok(self.changes.get(&at).and_then(|change| change.value.clone()));
        }
        self.stored(&at)
    }

    pub(crate) fn put(&mut self, of: &Collection, section: u8, name: &[u8], value: impl Into<Bytes>) {
        self.change(of.key(section, name), Some(value.into()), 0);
    }

    pub(crate) fn take(&mut self, of: &Collection, section: u8, name: &[u8]) {
        self.change(of.key(section, name), None, 0);
    }

    /// The first things of a section from a name on, at most `count`, with their names.
    pub(crate) fn first(
        &mut self,
        of: &Collection,
        section: u8,
        from: &[u8],
        count: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, Stop> {
        let (_, prefix) = of.key(section, &[]);
        self.row(of, &prefix, from, count)
    }

    fn row(
        &mut self,
        of: &Collection,
        prefix: &[u8],
        from: &[u8],
        count: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, Stop> {
        let (db, start, end) = (of.at.0, [prefix, from].concat(), end_of(prefix));
        let is_begun = self.begun.contains(&(db, of.base.clone()));
        let known_to = match self.known.around(db, &start) {
            _ if is_begun => end.clone(),
            Some((_, to)) => to.min(&end).to_vec(),
            None => start.clone(),
        };
        let found = self.between(db, &start, &known_to, prefix.len(), count, false);
        if found.len() < count && known_to < end {
            let count = (count - found.len()).max(READ_MIN);
            self.needs.insert(Need::After { db, prefix: prefix.to_vec(), from: known_to, count });
            return Err(Stop::Missing);
        }
        Ok(found)
    }

    /// The last things of a section before a name, or of all, the very last first, at most `count`.
    pub(crate) fn last(
        &mut self,
        of: &Collection,
        section: u8,
        before: Option<&[u8]>,
        count: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, Stop> {
        let (db, prefix) = of.key(section, &[]);
        let end = before.map_or_else(|| end_of(&prefix), |before| [&prefix, before].concat());
        // The key just below the end decides whether what comes before it is known.
        let covering = self.known.stretch_to(db, &end);
        let known_from = match covering {
            _ if self.begun.contains(&(db, of.base.clone())) => prefix.clone(),
            Some(from) => from.max(&prefix).to_vec(),
            None => end.clone(),
        };
        let found = self.between(db, &known_from, &end, prefix.len(), count, true);
        if found.len() < count && known_from > prefix {
            let count = (count - found.len()).max(READ_MIN);
            let before = (known_from < end_of(&prefix)).then_some(known_from);
            self.needs.insert(Need::Before { db, prefix, before, count });
            return Err(Stop::Missing);
        }
        Ok(found)
    }

    /// What is there from one place up to another, as it was read and changed, with the names behind `skip` bytes.
    fn between(
        &self,
        db: u16,
        from: &[u8],
        to: &[u8],
        skip: usize,
        count: usize,
        is_backwards: bool,
    ) -> Vec<(Vec<u8>, Bytes)> {
        if from >= to {
            return Vec::new();
        }
        let named = |key: &[u8], value: &Bytes| (key[skip..].to_vec(), value.clone());
        let mut changes = self.changes.range((db, from.to_vec())..(db, to.to_vec())).peekable();
        let known = self.known.within(db, from, to);
        if changes.peek().is_none() {
            let known = known.map(|((_, key), value)| named(key, &value.bytes));
            return if is_backwards {
                known.rev().take(count).collect()
            } else {
                known.take(count).collect()
            };
        }
        let mut all: BTreeMap<&[u8], &Bytes> =
            known.map(|((_, key), value)| (key.as_slice(), &value.bytes)).collect();
        for ((_, key), change) in changes {
            match &change.value {
                Some(value) => all.insert(key, value),
                None => all.remove(key.as_slice()),
            };
        }
        let all = all.into_iter().map(|(key, value)| named(key, value));
        if is_backwards { all.rev().take(count).collect() } else { all.take(count).collect() }
    }
}

fn base_of(place: &[u8], id: u64) -> Vec<u8> {
    [place, &[0], &id.to_be_bytes()].concat()
}

fn collection(at: At, until: u64, many: Many) -> Collection {
    Collection { base: base_of(&at.1, many.id), at, until, many }
}

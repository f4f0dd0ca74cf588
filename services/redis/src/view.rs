//! The data as commands see it: the cached reads, overlaid with uncommitted changes.
//!
//! Commands are plain functions of a view. A command that needs unread data records the read and stops; after the read, it
//! runs again from the beginning. So a command never sees another's partial effects. Nothing here waits, except in a
//! [blocking](View::blocking) view, where only the command that a script has called restarts, not the script.
//!
//! Every change to a collection rewrites its head. So an unchanged head implies unchanged items.

mod rows;

pub(crate) use rows::{Direction, Row};

use crate::head::{Head, Kind, Many, What};
use crate::known::{At, Known, Need, Reading};
use crate::marker::marker;
use crate::place::place;
use crate::script_context::ScriptContext;
use crate::stop::{Done, Stop, WRONG_KIND, refused};
use bytes::Bytes;
use client::{ClusterTime, Value, WritePrecondition};
use rows::EmptyRanges;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum number of keys in a range read, because commands usually need neighbouring items too.
const READ_MIN: usize = 64;

/// After this many blocking reads, a script's lookup of a key or an item also reads the following ones.
const READS_BEFORE_READ_AHEAD: usize = 8;

/// From this many items on, a commit leaves their removal to the [sweep](crate::sweep) if it can.
pub(crate) const SWEPT_ITEMS_MIN: usize = 512;

/// The markers of a repeatedly popped list are due at multiples of this, in ms, so that they share one key.
const POPPED_MARKER_STEP_MS: u64 = 1_000;

/// How long after a collection's expiry its marker is due, in ms.
const GRACE_MS: u64 = 5_000;

/// An uncommitted write to a key of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// `None` for a deletion.
    pub(crate) value: Option<Bytes>,
    /// The expiry in ms of cluster time; 0 for never.
    pub(crate) until: u64,
}

/// A collection that a command has opened. Changes to its metadata take effect once it is [saved](View::save).
#[derive(Clone, Debug)]
pub(crate) struct Collection {
    at: At,
    /// The key prefix of its items.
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

/// A blocking read from the store; `None` if it failed.
pub(crate) type BlockingRead = dyn Fn(BTreeSet<Need>) -> Option<Vec<Reading>> + Sync;

/// A view's read cache, and for a blocking view the means to extend it.
enum Source<'a> {
    Fixed(&'a Known),
    Blocking { known: &'a mut Known, read: &'a BlockingRead, reads: usize },
}

impl Deref for Source<'_> {
    type Target = Known;

    fn deref(&self) -> &Known {
        match self {
            Self::Fixed(known) => known,
            Self::Blocking { known, .. } => known,
        }
    }
}

/// Cached reads overlaid with the changes of the commands executed so far.
pub(crate) struct View<'a> {
    known: Source<'a>,
    /// The current command's database.
    pub(crate) db: u16,
    pub(crate) time: ClusterTime,
    /// Whether a change holds a duration that starts at `time`, so that a `time` that lags would shorten it.
    pub(crate) starts_duration: bool,
    /// How long scripts may still run.
    pub(crate) script_time_left: Duration,
    /// How long blocking reads have taken since a script's meter has last accounted for them.
    pub(crate) read_wait: Duration,
    pub(crate) script: ScriptContext,
    /// The bytes of all changes so far, those that were overwritten or rolled back included.
    pub(crate) written_bytes: usize,
    changes: BTreeMap<At, Change>,
    /// The undo log: each changed key with its previous change, in order. `command_start` is the current command's first
    /// index in it.
    undo: Vec<(At, Option<Change>)>,
    command_start: usize,
    gaps: EmptyRanges,
    /// About how many records the range reads in `needs` request.
    needed_rows: usize,
    /// The prefixes of collections created in this view, whose items are all known.
    begun: BTreeSet<At>,
    /// The heads that the replies and changes depend on.
    pub(crate) heads: BTreeSet<At>,
    pub(crate) needs: BTreeSet<Need>,
    /// Executes a command by name, for scripts.
    pub(crate) commands: fn(&mut View<'_>, &[Bytes]) -> Done,
    /// The seed for commands' random choices; the same each time they run again.
    pub(crate) luck: u32,
    /// The collections that are rewritten when they change, so that the size of the change does not matter.
    pub(crate) renews: BTreeSet<At>,
}

/// The changes, dependencies and missing reads that a view has accumulated.
pub(crate) struct Viewed {
    pub(crate) changes: BTreeMap<At, Change>,
    pub(crate) begun: BTreeSet<At>,
    pub(crate) heads: BTreeSet<At>,
    pub(crate) needs: BTreeSet<Need>,
    pub(crate) starts_duration: bool,
    pub(crate) script: ScriptContext,
    /// Every change in its order, with the one that it has replaced.
    pub(crate) undo: Vec<(At, Option<Change>)>,
}

/// How much the commands of a view have requested from the store so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Workload {
    /// The records that are still to be read.
    pub(crate) reads: usize,
    pub(crate) changes: usize,
    pub(crate) written_bytes: usize,
}

impl<'a> View<'a> {
    pub(crate) fn new(known: &'a Known, time: ClusterTime) -> Self {
        Self::of(Source::Fixed(known), time)
    }

    /// A view in which [`call`](Self::call) reads what is missing. It must not be used on a thread of the runtime.
    pub(crate) fn blocking(known: &'a mut Known, read: &'a BlockingRead, time: ClusterTime) -> Self {
        Self::of(Source::Blocking { known, read, reads: 0 }, time)
    }

    fn of(known: Source<'a>, time: ClusterTime) -> Self {
        let (changes, undo, begun) = (BTreeMap::new(), Vec::new(), BTreeSet::new());
        let (heads, needs) = (BTreeSet::new(), BTreeSet::new());
        Self {
            script: ScriptContext::new(known.script_inputs.clone()),
            known,
            db: 0,
            time,
            starts_duration: false,
            script_time_left: Duration::ZERO,
            read_wait: Duration::ZERO,
            written_bytes: 0,
            changes,
            undo,
            command_start: 0,
            gaps: EmptyRanges::default(),
            needed_rows: 0,
            begun,
            heads,
            needs,
            commands: |_, _| refused("ERR Unknown Redis command called from script"),
            luck: 0,
            renews: BTreeSet::new(),
        }
    }

    pub(crate) fn end(self) -> Viewed {
        let Self { changes, begun, heads, needs, starts_duration, script, undo, .. } = self;
        Viewed { changes, begun, heads, needs, starts_duration, script, undo }
    }

    pub(crate) fn workload(&self) -> Workload {
        let reads = self.needs.len().saturating_add(self.needed_rows);
        Workload { reads, changes: self.undo.len(), written_bytes: self.written_bytes }
    }

    /// Starts a command in a database.
    pub(crate) fn begin(&mut self, db: u16) {
        self.db = db;
        self.command_start = self.undo.len();
    }

    /// Executes a nested command, given as its name and arguments. One that fails has no effect.
    pub(crate) fn call(&mut self, words: &[Bytes]) -> Done {
        // An earlier command's missing reads must still be pending when the view ends, because that command has to run
        // again.
        let (mark, luck, may_read) = (self.undo.len(), self.luck, self.needs.is_empty());
        loop {
            let result = (self.commands)(self, words).inspect_err(|_| self.roll_back_to(mark));
            if !(may_read && matches!(result, Err(Stop::Missing)) && self.read_needs()) {
                return result;
            }
            self.luck = luck;
        }
    }

    /// Fetches the missing reads if this view can block; returns whether it did.
    fn read_needs(&mut self) -> bool {
        let Source::Blocking { known, read, reads } = &mut self.known else { return false };
        if self.needs.is_empty() {
            return false;
        }
        let begun = Instant::now();
        let Some(readings) = read(self.needs.clone()) else { return false };
        self.read_wait += begun.elapsed();
        known.learn_all(readings);
        *reads += 1;
        self.needs.clear();
        true
    }

    /// Undoes the current command's changes.
    pub(crate) fn roll_back(&mut self) {
        self.roll_back_to(self.command_start);
    }

    fn roll_back_to(&mut self, mark: usize) {
        for (at, before) in self.undo.drain(mark..).rev() {
            let undone = match before {
                Some(before) => self.changes.insert(at, before),
                None => self.changes.remove(&at),
            };
            // An item that comes back may lie in a gap.
            if undone.is_none_or(|change| change.value.is_none()) {
                self.gaps = EmptyRanges::default();
            }
        }
    }

    fn change(&mut self, at: At, value: Option<Bytes>, until: u64) {
        self.written_bytes += at.1.len() + value.as_ref().map_or(0, Bytes::len);
        let before = self.changes.insert(at.clone(), Change { value, until });
        self.undo.push((at, before));
    }

    /// Whether a watched head is unchanged. If it has not been read yet, this requests it.
    pub(crate) fn is_still(&mut self, at: &At, expect: WritePrecondition) -> bool {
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
        if self.is_miss_in_loop(at) {
            self.read_listed_ahead(at);
        }
        let Some(bytes) = self.stored(at)? else { return Ok(None) };
        match Head::read(&bytes) {
            Some(head) => Ok(Some(head).filter(|head| head.is_live(self.time))),
            None => refused("ERR this key holds what was not written by way of Redis' protocol"),
        }
    }

    /// Whether this is a command's first cache miss, in a script that has missed many keys in sequence.
    fn is_miss_in_loop(&self, at: &At) -> bool {
        matches!(self.known, Source::Blocking { reads: READS_BEFORE_READ_AHEAD.., .. })
            && self.needs.is_empty()
            && !self.changes.contains_key(at)
            && self.known.get(at).is_none()
    }

    /// Requests the heads that follow one in the listings of `KEYS` and `SCAN`: the script probably iterates over them.
    fn read_listed_ahead(&mut self, (db, place): &At) {
        let listings = self.script.inputs.listings.range((*db, 0)..=(*db, u64::MAX));
        for (_, listing) in listings.filter(|(_, listing)| listing.keys.contains_key(place)) {
            let following = listing.keys.range(place.clone()..).take(READ_MIN);
            self.needs.extend(following.map(|(place, _)| Need::Key((*db, place.clone()))));
        }
    }

    /// A key's head; `None` if the key does not exist.
    pub(crate) fn head(&mut self, key: &[u8]) -> Result<Option<Head>, Stop> {
        self.head_at(&(self.db, place(key)))
    }

    /// The store keys of the heads in a range that were read or changed.
    pub(crate) fn touched_heads(&self, from: &[u8], to: &[u8]) -> BTreeSet<Vec<u8>> {
        let range = (self.db, from.to_vec())..(self.db, to.to_vec());
        let changed = self.changes.range(range.clone()).map(|(at, _)| at);
        // Only the keys of items have a zero byte.
        let heads = self.heads.range(range).chain(changed).filter(|(_, place)| !place.contains(&0));
        heads.map(|(_, place)| place.clone()).collect()
    }

    /// A string and its expiry.
    pub(crate) fn text(&mut self, key: &[u8]) -> Result<Option<(Bytes, u64)>, Stop> {
        match self.head(key)? {
            None => Ok(None),
            Some(Head { what: What::Text(text), until }) => Ok(Some((text, until))),
            Some(_) => refused(WRONG_KIND),
        }
    }

    /// Sets a key to a string, replacing any value. The [sweep](crate::sweep) finds a replaced collection.
    pub(crate) fn put_text(&mut self, key: &[u8], text: impl Into<Bytes>, until: u64) {
        let head = Head { until, what: What::Text(text.into()) };
        self.change((self.db, place(key)), Some(head.write()), until);
    }

    /// Opens the collection at a key.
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

    /// Opens the collection at a key for writing, or creates an empty one.
    pub(crate) fn open_or_begin(&mut self, key: &[u8], kind: Kind) -> Result<Collection, Stop> {
        match self.open(key, kind)? {
            Some(found) => self.renewed(found),
            None => Ok(self.begin_collection(key, kind)),
        }
    }

    /// Opens the collection at a key for writing.
    pub(crate) fn open_to_change(&mut self, key: &[u8], kind: Kind) -> Result<Option<Collection>, Stop> {
        self.open(key, kind)?.map(|found| self.renewed(found)).transpose()
    }

    /// Creates an empty collection that will replace a key's value.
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

    /// Newer ids sort first, and an older collection's leftovers cannot be mistaken for a new one's items.
    fn new_id(&self) -> u64 {
        u64::MAX - ((self.time.latest_ms() << 20) | u64::from(rand::random::<u32>() >> 12))
    }

    fn is_begun(&self, of: &Collection) -> bool {
        !self.begun.is_empty() && self.begun.contains(&(of.at.0, of.base.clone()))
    }

    fn renewed(&mut self, found: Collection) -> Result<Collection, Stop> {
        if !self.renews.contains(&found.at) || self.is_begun(&found) {
            return Ok(found);
        }
        let all = self.contents(&found)?;
        let anew = self.successor(&found);
        for (name, value) in all {
            self.change((anew.at.0, [&anew.base[..], &name].concat()), Some(value), 0);
        }
        // A command that changes nothing does not save, and the old items are already marked for removal.
        self.save(&anew);
        Ok(anew)
    }

    /// A collection with the same head and no items yet, to be saved in place of `old`, whose items the sweep then removes.
    pub(crate) fn successor(&mut self, old: &Collection) -> Collection {
        let mut anew = old.clone();
        // The sweep reads the age from the id, and spares the items of a young collection whose head is not written yet.
        anew.many.id = self.new_id().min(old.many.id - 1 - u64::from(rand::random::<u16>()));
        anew.base = base_of(&anew.at.1, anew.many.id);
        self.begun.insert((anew.at.0, anew.base.clone()));
        self.leave(old, self.time.earliest_ms());
        if anew.until != 0 {
            self.leave(&anew, anew.until + GRACE_MS);
        }
        anew
    }

    /// Empties a collection other than a stream in one step, if `count` is all of its items and large; returns whether it
    /// did.
    pub(crate) fn take_all(&mut self, of: &mut Collection, count: usize) -> bool {
        let pays = count == of.count() && count >= SWEPT_ITEMS_MIN && !self.is_begun(of);
        if pays {
            self.leave(of, self.time.earliest_ms());
            of.many.count = 0;
        }
        pays
    }

    /// Leaves the removal of a list's first `count` items to the sweep, if they are many; returns whether it did.
    pub(crate) fn leave_popped(&mut self, list: &Collection, count: usize) -> bool {
        let pays = count >= SWEPT_ITEMS_MIN && !self.is_begun(list);
        if pays {
            self.leave(list, (self.time.latest_ms() + 1).next_multiple_of(POPPED_MARKER_STEP_MS));
        }
        pays
    }

    /// Writes a marker that schedules the removal of a collection's items from `due` on.
    fn leave(&mut self, left: &Collection, due: u64) {
        let (marker, value) = marker(&left.at.1, left.many.id, due);
        self.change((left.at.0, marker), Some(value), 0);
    }

    /// Writes a collection's head. An empty collection is deleted, unless it is a stream.
    pub(crate) fn save(&mut self, saved: &Collection) {
        let is_gone = saved.many.count == 0 && saved.many.kind != Kind::Stream;
        let head = Head { until: saved.until, what: What::Many(saved.many.clone()) };
        let value = (!is_gone).then(|| head.write());
        self.change(saved.at.clone(), value, saved.until);
    }

    /// Removes a key; returns whether it existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Result<bool, Stop> {
        let at = (self.db, place(key));
        let Some(head) = self.head_at(&at)? else { return Ok(false) };
        if let What::Many(many) = head.what {
            self.leave(&collection(at.clone(), head.until, many), self.time.earliest_ms());
        }
        self.change(at, None, 0);
        Ok(true)
    }

    /// Copies a key's value to another key, possibly in another database, replacing any value there.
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
                self.contents(&from).map(|all| {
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

    /// Sets a key's expiry; 0 for never.
    pub(crate) fn set_until(&mut self, key: &[u8], head: Head, until: u64) {
        let at = (self.db, place(key));
        if let (What::Many(many), 1..) = (&head.what, until) {
            self.leave(&collection(at.clone(), until, many.clone()), until + GRACE_MS);
        }
        self.change(at, Some(Head { until, ..head }.write()), until);
    }

    /// Reads one item of a collection.
    pub(crate) fn item(&mut self, of: &Collection, section: u8, name: &[u8]) -> Result<Option<Bytes>, Stop> {
        let at = of.key(section, name);
        if self.is_begun(of) {
            return Ok(self.changes.get(&at).and_then(|change| change.value.clone()));
        }
        if self.is_miss_in_loop(&at) {
            let (db, prefix) = of.key(section, &[]);
            self.needs.insert(Need::After { db, prefix, from: at.1, count: READ_MIN });
            return Err(Stop::Missing);
        }
        self.stored(&at)
    }

    /// Requests all of these items at once, so that a loop over them does not stop at each.
    pub(crate) fn prefetch(
        &mut self,
        of: &Collection,
        section: u8,
        names: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<(), Stop> {
        let found: Vec<_> = names.into_iter().map(|name| self.item(of, section, name.as_ref())).collect();
        found.into_iter().try_for_each(|item| item.map(drop))
    }

    pub(crate) fn put(&mut self, of: &Collection, section: u8, name: &[u8], value: impl Into<Bytes>) {
        let at = of.key(section, name);
        self.gaps.note_put(&at, of.base.len() + 1);
        self.change(at, Some(value.into()), 0);
    }

    pub(crate) fn take(&mut self, of: &Collection, section: u8, name: &[u8]) {
        let at = of.key(section, name);
        if self.is_begun(of) {
            // The store never had it.
            let before = self.changes.remove(&at);
            self.undo.push((at, before));
        } else {
            self.change(at, None, 0);
        }
    }
}

fn base_of(place: &[u8], id: u64) -> Vec<u8> {
    [place, &[0], &id.to_be_bytes()].concat()
}

fn collection(at: At, until: u64, many: Many) -> Collection {
    Collection { base: base_of(&at.1, many.id), at, until, many }
}

//! The key/value machine: what a group of replicas agrees on.
//!
//! Owns the shards of one group (keys, sessions, events), replicated time and the copies under way. It is
//! pure: commands come in with their time, answers go out, and every replica that applies the same commands
//! holds the same state. It must never see a clock, a socket or a setting: whatever its state depends on is a
//! constant of the format, see [`bounds`](mod@bounds), so that replicas of different configuration cannot
//! diverge. The leader's node enforces the configured [`proto::Limits`] before it proposes a command; what an
//! append *becomes* it can only judge by what it knows at that moment, so a value may end up above the
//! configured limit where leaders change, never above the format's.
//!
//! ```text
//!   Command ─▶ time, expiry ─▶ shard served? ─▶ session: new? ─▶ write ─▶ session: keep the outcome ─▶ Answer
//!                   │             └─ wrong group    └─ answered before: the same answer again
//!                   └─▶ a step in a shard's life
//!   copies ◀─ every changed place that they have passed
//! ```
//!
//! A key costs about 125 to 145 bytes of memory beside its own bytes and its value's (measured: a million
//! keys of 16 bytes with values of 256, in order 145, at random 124): its slot in a B-tree that is half to
//! three quarters full (56 bytes: two lengths, two pointers, version, two revisions) and two allocations.

mod audit;
mod author;
mod backup;
mod bookkeeping;
pub mod bounds;
mod contention;
mod copy;
mod derived;
mod digest;
mod events;
mod exactly_once;
mod held;
mod idleness;
mod keys;
mod leases;
mod lifecycle;
mod load;
mod locks;
mod mutated;
mod outcome;
mod piece;
mod ranges;
mod records;
mod scan;
mod session;
mod shard;
mod shard_copy;
mod spaces;
#[cfg(test)]
mod tests;
mod transactions;
mod usage;

pub(crate) use author::{Author, encode_authored};
pub use backup::{BackupRecord, KeyStay, backup_records};
pub(crate) use contention::LockKey;
pub use copy::EXPORT_BYTES_MAX;
pub use events::{Change, Event};
pub use held::Held;
pub(crate) use keys::holds;
pub(crate) use leases::{attached_in, attached_to};
pub use lifecycle::Garbage;
pub(crate) use piece::check as check_piece;
pub(crate) use ranges::KeyRange;
pub(crate) use records::{BULK_ID_BITS, BULK_PREPARE_MS, last_change_key};
pub use scan::ScanRange;
pub use shard_copy::{SHARD_COPIES_MAX, ShardCopyEnded, ShardCopyRefused, ShardCopyStep};
pub use transactions::Errand;
use transactions::step_in;
pub use usage::{SpaceUsage, Usage};

use bounds::{HISTORY_BYTES_MAX, SHARDS_MAX};
use bytes::Bytes;
use copy::{Copies, Now, Part};
use exactly_once::SessionBounds;
use idleness::Idleness;
use keys::Entry;
use outcome::Outcome;
use proto::{
    Answer, Code, Command, Error, KnownSpaces, LifecycleAnswer, MoveCommand, MoveStep, Operation, Record,
    Reply, Revision, ShardId, ShardSet, ShardState, SpaceId, Stamp, Standing, Step, TransactionId, Write,
};
use raftstore::mutation::{Mutation, is_on};
use raftstore::{CopyId, CopyStep, LoadError, Machine, Moment};
use shard::Shard;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// What is held of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardView {
    /// The shard.
    pub shard: ShardId,
    /// Where it stands in its life here.
    pub state: ShardState,
    /// Its own counter of changes.
    pub revision: Revision,
    /// How much is held of it.
    pub usage: Usage,
}

/// The state of one group, in memory.
///
/// Commands are [`Command`]s, in the encoding of [`proto::encode`]; answers are [`Answer`]s to writes and
/// [`LifecycleAnswer`]s to all else, in the same; at a command that this build cannot read the node
/// [stops](raftstore::unreadable). A machine answers only for the shards that it serves, and is born with
/// none. The caller computes the shard of a key; the machine takes its word.
#[derive(Debug)]
pub struct KvMachine {
    /// The latest time of any command; never goes back.
    time_ms: u64,
    shards: BTreeMap<ShardId, Shard>,
    /// The spaces that it was told of.
    spaces: KnownSpaces,
    /// The sum over `shards`.
    total: Usage,
    /// Derived from the sessions.
    idleness: Idleness,
    bounds: SessionBounds,
    copies: Copies,
    /// The most bytes of keys that a shard's history keeps; no part of the state.
    history_bytes_max: usize,
    /// What was dropped and waits to be freed; no part of the state.
    garbage: Mutex<Garbage>,
    /// Where answers are encoded; no part of the state.
    answer: Vec<u8>,
}

/// What a command came to.
enum Applied {
    Write(Answer<'static>),
    Lifecycle(LifecycleAnswer),
}

impl Default for KvMachine {
    fn default() -> Self {
        Self::new()
    }
}

impl KvMachine {
    /// A machine that holds nothing.
    pub fn new() -> Self {
        Self::with_bounds(SessionBounds::FORMAT)
    }

    /// A machine that holds nothing, and of each shard's past changes keeps no more than so many bytes of keys for
    /// watchers, beyond those on which replicas agree.
    pub(crate) fn remembering(history_bytes_max: usize) -> Self {
        Self { history_bytes_max, ..Self::new() }
    }

    fn with_bounds(bounds: SessionBounds) -> Self {
        Self {
            time_ms: 0,
            shards: BTreeMap::new(),
            spaces: KnownSpaces::default(),
            total: Usage::default(),
            idleness: Idleness::default(),
            bounds,
            copies: Copies::default(),
            history_bytes_max: HISTORY_BYTES_MAX,
            garbage: Mutex::default(),
            answer: Vec::new(),
        }
    }

    /// How much it holds, without counting anew.
    pub fn usage(&self) -> Usage {
        self.total
    }

    /// A key of `default` with its value, where it is present in a shard that is served here.
    pub fn get<'a>(&'a self, shard: ShardId, key: &[u8]) -> Option<Record<'a>> {
        self.get_in(shard, SpaceId::DEFAULT, key)
    }

    /// A key of a space with its value, where it is present in a shard that is served here.
    pub fn get_in<'a>(&'a self, shard: ShardId, space: SpaceId, key: &[u8]) -> Option<Record<'a>> {
        self.served(shard).ok()?.record(space, key)
    }

    /// One page of the keys of `default` over all shards that are served here, in byte order, as a
    /// [`Reply::Share`].
    pub fn scan(&self, range: &ScanRange<'_>) -> Reply<'_> {
        self.scan_in(SpaceId::DEFAULT, range)
    }

    fn scan_in(&self, space: SpaceId, range: &ScanRange<'_>) -> Reply<'_> {
        let is_served = |shard: &Shard| matches!(shard.state, ShardState::Serving { .. });
        let served = || self.shards.iter().filter(|(_, shard)| is_served(shard));
        let (records, more) = scan::page(served().filter_map(|(_, shard)| shard.keys(space)), range);
        Reply::Share { shards: served().map(|(id, _)| *id).collect::<ShardSet>(), records, more }
    }

    /// Whether the write of `stamp` was carried out before, as far as its session remembers: sent again, it
    /// gets the same answer and changes nothing.
    pub fn has_answered(&self, shard: ShardId, stamp: &Stamp) -> bool {
        let session = self.shards.get(&shard).and_then(|shard| shard.sessions.get(&stamp.client));
        session.is_some_and(|session| session.answer(stamp.sequence).is_some())
    }

    /// Answers a read in `default`; see [`query_in`](Self::query_in).
    ///
    /// # Panics
    /// If `shards` is 0.
    pub fn query(&self, operation: &Operation<'_>, shards: u32) -> Answer<'_> {
        self.query_in(SpaceId::DEFAULT, operation, shards)
    }

    /// Answers a read in a space; `shards` is the number of shards that the cluster was born with. A scan of one shard,
    /// by its prefix, is answered with a [`Reply::Page`], any other with this group's [`Reply::Share`]. A
    /// shard that is not served here is answered with [`Code::WrongGroup`], a write with
    /// [`Code::BadRequest`].
    ///
    /// # Panics
    /// If `shards` is 0.
    pub fn query_in(&self, space: SpaceId, operation: &Operation<'_>, shards: u32) -> Answer<'_> {
        if space != SpaceId::DEFAULT {
            self.show(space)?;
        }
        match *operation {
            Operation::Get { key } => {
                let shard = self.readable(proto::shard_of(key, shards))?;
                match shard.keys(space).and_then(|keys| keys.get(key)) {
                    Some(Entry { value, version, modified, .. }) => {
                        Ok(Reply::Value { value, version: *version, revision: *modified })
                    }
                    None => Err(Error::new(Code::NotFound, "key does not exist")),
                }
            }
            Operation::Scan { prefix, after, start, limit, bytes_max } => {
                let (limit, bytes_max) = (limit as usize, bytes_max as usize);
                let range = ScanRange { prefix, after, start, limit, bytes_max };
                match proto::shard_of_prefix(prefix, shards) {
                    Some(shard) => {
                        let (records, more) = scan::page(self.served(shard)?.keys(space).into_iter(), &range);
                        Ok(Reply::Page { records, more })
                    }
                    None => Ok(self.scan_in(space, &range)),
                }
            }
            Operation::Last { prefix, before, limit, bytes_max } => {
                let Some(shard) = proto::shard_of_prefix(prefix, shards) else {
                    let why =
                        "keys are listed backwards in one shard: its name in braces must stand in the prefix";
                    return Err(Error::new(Code::BadRequest, why));
                };
                let keys = self.served(shard)?.keys(space);
                let (limit, bytes_max) = (limit as usize, bytes_max as usize);
                let (records, more) = keys
                    .map_or_else(Default::default, |keys| scan::last(keys, prefix, before, limit, bytes_max));
                Ok(Reply::Page { records, more })
            }
            _ => Err(Error::new(Code::BadRequest, "a write goes through the log")),
        }
    }

    /// The changes of a shard after `revision`, oldest first; `None` where some of them are forgotten
    /// already, so that a follower of the shard must read its keys afresh.
    ///
    /// They are a part of the state that replicas agree on, and move with the shard: a watch goes on from here, wherever
    /// that is.
    pub fn events_after(
        &self,
        shard: ShardId,
        revision: Revision,
    ) -> Option<impl Iterator<Item = Event<'_>> + '_> {
        let events = self.shards.get(&shard).map(|shard| &shard.events);
        let known = events.is_none_or(|events| events.floor() <= revision);
        known.then(|| events.into_iter().flat_map(move |events| events.after(revision)))
    }

    /// The revision of a shard that is served or frozen here; of one that is not, where it stands.
    pub(crate) fn told_revision(&self, shard: ShardId) -> Result<Revision, ShardState> {
        match self.shards.get(&shard) {
            Some(Shard { state: ShardState::Serving { .. } | ShardState::Frozen { .. }, events, .. }) => {
                Ok(events.revision())
            }
            Some(shard) => Err(shard.state),
            None => Err(ShardState::Absent),
        }
    }

    /// A key as it is now, in a shard that is served or frozen here.
    pub(crate) fn told_record<'a>(
        &'a self,
        shard: ShardId,
        space: SpaceId,
        key: &[u8],
    ) -> Option<Record<'a>> {
        self.shards.get(&shard)?.record(space, key)
    }

    /// As [`events_after`](Self::events_after), but further back: as far as this replica happens to remember.
    pub(crate) fn history_after(
        &self,
        shard: ShardId,
        revision: Revision,
    ) -> Option<impl Iterator<Item = Event<'_>> + '_> {
        self.shards.get(&shard)?.events.history_after(revision)
    }

    /// One number for the whole state, the same on every replica; for tests and for comparing replicas. Costs
    /// a walk over everything.
    pub fn digest(&self) -> u64 {
        digest::digest(self)
    }

    /// Carries out a write, or answers it as it was answered before.
    fn execute(&mut self, space: SpaceId, write: &Write<'_>) -> Answer<'static> {
        if write.shard.0 >= SHARDS_MAX {
            return Err(Error::new(Code::BadRequest, format!("shard is out of range: {}", write.shard)));
        }
        let holds_any = self.served(write.shard)?.derived.locks.count() > 0;
        if space != SpaceId::DEFAULT {
            self.admit(space)?;
        }
        let step = step_in(&write.operation);
        if holds_any || write.operation.is_internal() {
            self.admit_beside_transactions(space, write, step.as_ref())?;
        }
        let stamp = write.stamp.as_ref().filter(|_| !is_on(Mutation::SkipSessionTable));
        let mut elsewhere = step.as_ref().map_or(&[][..], Step::parts_elsewhere);
        if !elsewhere.is_empty() && stamp.is_some_and(|stamp| self.has_answered(write.shard, stamp)) {
            elsewhere = &[];
        }
        let refused = self.refusal_elsewhere(elsewhere);
        let answer = match stamp {
            Some(stamp) => self.execute_once(write.shard, stamp, space, &write.operation, refused),
            None => match refused {
                Some(refused) => refused.answer(),
                None => self.execute_unstamped(write.shard, space, &write.operation),
            },
        };
        if matches!(answer, Ok(Reply::Transaction { standing: Standing::Committed, .. })) {
            self.carry_out_elsewhere(elsewhere);
        }
        answer
    }

    /// As [`execute`](Self::execute), and records `author`, where there is one, for each key that changes.
    fn execute_by(&mut self, author: Option<Author>, space: SpaceId, write: &Write<'_>) -> Answer<'static> {
        let Some(author) = author else { return self.execute(space, write) };
        let step = step_in(&write.operation);
        let elsewhere = step.iter().flat_map(Step::parts_elsewhere).map(|(id, _)| *id);
        let shards: Vec<ShardId> = elsewhere.chain([write.shard]).collect();
        self.set_author(&shards, Some(&author));
        let answer = self.execute(space, write);
        self.set_author(&shards, None);
        answer
    }

    fn set_author(&mut self, shards: &[ShardId], author: Option<&Author>) {
        for id in shards {
            if let Some(shard) = self.shards.get_mut(id) {
                shard.author = author.cloned().map(Box::new);
            }
        }
    }

    fn carry_out_command(&mut self, at: Moment, command: &[u8]) -> Applied {
        let (author, command) = read(command).unwrap_or_else(|why| raftstore::unreadable(at, &why));
        self.time_ms = self.time_ms.max(at.time_ms);
        self.expire_sessions();
        match command {
            Command::Write(write) => Applied::Write(self.execute_by(author, SpaceId::DEFAULT, &write)),
            Command::WriteIn { space, write } => Applied::Write(self.execute_by(author, space, &write)),
            Command::Own { shards, epoch } => Applied::Lifecycle(self.own(&shards, epoch)),
            Command::Move(command) => Applied::Lifecycle(self.step(at.index, &command)),
            Command::Spaces(known) => Applied::Lifecycle(self.learn_spaces(&known)),
        }
    }

    /// Carries out a write that its caller takes upon itself, in a shard that is served here.
    fn execute_unstamped(
        &mut self,
        id: ShardId,
        space: SpaceId,
        operation: &Operation<'_>,
    ) -> Answer<'static> {
        let now_ms = self.time_ms;
        self.change(id, |shard, copies| carry_out(id, shard, space, operation, (now_ms, copies))).answer()
    }

    /// Lets `change` have shard `id`, which is known, and keeps up what is derived from shards.
    fn change<T>(&mut self, id: ShardId, change: impl FnOnce(&mut Shard, &mut Copies) -> T) -> T {
        let shard = self.shards.get_mut(&id).expect("only shards that are known are changed");
        let (usage, idlest) = (shard.usage, shard.idlest());
        let changed = change(shard, &mut self.copies);
        shard.events.hold_history_to(self.history_bytes_max);
        self.total.exchange(usage, shard.usage);
        self.idleness.exchange(id, idlest, shard.idlest());
        changed
    }
}

/// Carries out a write in its shard at a time, and tells the copies of it.
fn carry_out(
    id: ShardId,
    shard: &mut Shard,
    space: SpaceId,
    operation: &Operation<'_>,
    (now_ms, copies): (u64, &mut Copies),
) -> Outcome {
    match *operation {
        Operation::Transact { step, .. } => return transactions::transact(id, shard, step, (now_ms, copies)),
        Operation::Conclude { transaction, word, .. } => {
            let transaction = TransactionId(u128::from_le_bytes(transaction));
            return transactions::conclude(id, shard, (transaction, word), (now_ms, copies));
        }
        Operation::Lease { word, .. } => return leases::answer(id, shard, word, (now_ms, copies)),
        Operation::Expire { .. } => return leases::expire(id, shard, (now_ms, copies)),
        _ => {}
    }
    let outcome = shard.write(space, operation);
    if let (Some((existed, exists)), Some(key)) = (outcome.presence(), operation.key()) {
        copies.mark(id, &Part::Key(space, Cow::Borrowed(key)), existed, exists);
        copies.mark(id, &Part::Tail, true, true);
        audit::record_change(id, shard, (space, key), outcome, copies);
        if shard.derived.has_bonds() && !matches!(operation, Operation::Append { .. }) {
            leases::unbind(id, shard, (space, key), copies);
        }
    }
    outcome
}

/// A command, where this build can read it and what it may carry: a piece of a copy, or a step of a transaction.
fn read(command: &[u8]) -> Result<(Option<Author>, Command<'_>), String> {
    let (author, command) = author::decode_entry(command).map_err(|error| error.to_string())?;
    match &command {
        Command::Move(MoveCommand { step: MoveStep::ImportPiece { bytes, .. }, .. }) => {
            piece::check_version(bytes)?;
        }
        Command::Write(write) | Command::WriteIn { write, .. } => drop(read_step(&write.operation)?),
        _ => {}
    }
    Ok((author, command))
}

/// The step of a transaction that an operation carries, where it carries one. A node must read it before it proposes the
/// operation: a machine stops where it cannot.
///
/// # Errors
/// Why this build cannot read it.
pub(crate) fn read_step<'a>(operation: &Operation<'a>) -> Result<Option<Step<'a>>, String> {
    match operation {
        Operation::Transact { step, .. } => proto::decode(step).map(Some).map_err(|error| error.to_string()),
        _ => Ok(None),
    }
}

impl Machine for KvMachine {
    fn apply(&mut self, at: Moment, command: &[u8]) -> Bytes {
        let result = self.carry_out_command(at, command);
        self.answer.clear();
        match result {
            Applied::Write(answer) => proto::encode_into(&answer, &mut self.answer),
            Applied::Lifecycle(answer) => proto::encode_into(&answer, &mut self.answer),
        }
        Bytes::copy_from_slice(&self.answer)
    }

    fn apply_unanswered(&mut self, at: Moment, command: &[u8]) {
        self.carry_out_command(at, command);
    }

    fn time_ms(&self) -> u64 {
        self.time_ms
    }

    fn time_command(&self) -> Option<Bytes> {
        let is_timed = self.shards.values().any(|shard| shard.derived.awaits_time());
        is_timed.then(|| {
            let nothing = Command::Own { shards: ShardSet::default(), epoch: proto::Epoch(0) };
            Bytes::from(proto::encode(&nothing))
        })
    }

    fn copy_bytes(&self) -> u64 {
        self.total.copy_bytes()
    }

    fn copy_begin(&mut self) -> CopyId {
        self.copies.begin()
    }

    fn copy_next(&mut self, copy: CopyId, bytes_max: usize) -> CopyStep {
        let now = Now { time_ms: self.time_ms, spaces: &self.spaces };
        self.copies.step(copy, now, &self.shards, bytes_max)
    }

    fn copy_end(&mut self, copy: CopyId) {
        self.copies.end(copy);
    }

    fn load(&mut self, piece: &[u8]) -> Result<(), LoadError> {
        self.load_piece(piece).map_err(LoadError)
    }
}

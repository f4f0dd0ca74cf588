//! Internal: the key/value state machine that a group replicates.
//!
//! Owns one group's shards (keys, sessions, events), the replicated time and the copies in progress. It is pure: commands
//! carry their time, and replicas that apply the same commands hold the same state. It must never read a clock, a socket or
//! a setting: every limit that affects state is a constant of the format (see [`bounds`](mod@bounds)), so differently
//! configured replicas cannot diverge. The leader enforces the configured [`proto::Limits`] before it proposes a command. It
//! can only estimate the result of an append, so across a leader change a value may exceed the configured limit, but never
//! the format's.
//!
//! ```text
//!   Command ─▶ time, expiry ─▶ shard served? ─▶ session: new? ─▶ write ─▶ session: keep the outcome ─▶ OperationResult
//!                   │             └─ wrong group    └─ answered before: the same answer again
//!                   └─▶ a step in a shard's life
//!   copies ◀─ every changed place that they have passed
//! ```
//!
//! Keys are in memory, in a compact index. Values may be in the replica's files instead; no command reads one,
//! so applying never waits for a disk.

mod absence;
mod audit;
mod author;
mod backup;
pub mod bounds;
mod chunk;
mod contention;
mod copy;
mod digest;
mod events;
mod exactly_once;
mod extents;
mod front_coding;
#[cfg(any(debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod idle_sessions;
mod index;
mod keys;
mod leases;
mod lifecycle;
mod load;
mod locks;
mod mutations;
mod offline;
mod outcome;
mod ranges;
mod reads;
mod receipt_format;
mod receipts;
mod record_index;
mod records;
mod recreation;
mod resume_point;
mod revision_floor;
mod scan;
mod session;
mod shard;
mod shard_copy;
mod shard_hash;
mod spaces;
mod state_hash;
mod step_format;
mod stored_chunk;
mod system_writes;
#[cfg(test)]
mod tests;
mod tiering;
mod transactions;
mod tree_store;
mod usage;
mod value;
mod value_id;

pub use absence::AbsenceQuery;
pub use author::{WriteAuthor, encode_authored};
pub use backup::{BackupRecord, KeyExpiry, backup_records, shard_revisions};
pub use chunk::check_chunk_decodes as check_piece;
pub use contention::TransactionLockKey;
pub use copy::CopyStep;
pub use copy::EXPORT_BYTES_MAX;
pub use events::{KeyEventKind, RetainedKeyEvent, ShardKeyEvent};
pub use keys::meets_condition;
pub use leases::{attached_keys_prefix, parse_attached_key};
pub use lifecycle::DeferredFreeQueue;
pub use offline::{TransactionPhase, TransactionTrace};
pub use ranges::KeyRange;
pub use reads::PendingColdReads;
pub use receipt_format::{CLIENT_STAMP_PREFIX, ReceiptChange, ReceiptQuery};
pub use records::{BULK_ID_BITS, BULK_PREPARE_MS, last_change_key};
pub use recreation::RecreatedEntry;
pub use recreation::recreation_piece;
pub use resume_point::CopyResumePoint;
pub use revision_floor::{REVISION_FLOOR_MAX, REVISION_FLOOR_MIN, floor_advance};
pub use revision_floor::{highest_revision, revision_floor};
pub use scan::{ScanParams, ScanProjection};
pub use shard_copy::{SHARD_COPIES_MAX, ShardCopyEnded, ShardCopyRefused, ShardCopyStep};
pub use step_format::decode_step;
pub use transactions::TransactionRecoveryTask;
pub use usage::{SpaceUsage, StoreUsage};
pub use value_id::ValueId;

use bounds::{HISTORY_BYTES_MAX, SHARDS_MAX};
use bytes::Bytes;
use copy::{CopyPositionInShard, CopyTracker, MachineMetadata};
use exactly_once::SessionLimits;
use idle_sessions::ShardIdleIndex;
use outcome::WriteOutcome;
use proto::{
    Code, Command, Error, GroupKnownSpaces, MoveCommand, MoveStep, Operation, OperationResult, Reply,
    Revision, SessionStamp, ShardId, ShardLifecycleResult, ShardSet, ShardState, ShardTransactionStatus,
    SpaceId, TransactionId, TransactionStep, Write,
};
use raftstore::mutation::{Mutation, is_on};
use raftstore::{
    ApplyContext, HashStep, LoadError, Machine, MachineCopyId, SnapshotChunk, TieredMachine, ValueUsage,
};
use shard::Shard;
use state_hash::MachineHash;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Mutex;
use tiering::ClockHand;
use tree_store::ShardTreeStore;

/// A summary of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardSummary {
    /// The shard.
    pub shard: ShardId,
    /// Its lifecycle state in this group.
    pub state: ShardState,
    /// Its change counter.
    pub revision: Revision,
    /// Its size.
    pub usage: StoreUsage,
}

/// The state of one group.
///
/// Commands are [`Command`]s; replies are [`OperationResult`]s for writes and [`ShardLifecycleResult`]s otherwise. Both use
/// [`proto::encode`]. The node [stops](raftstore::panic_unreadable_command) at a command that this build cannot decode. A machine starts
/// with no shards and answers only for those it serves. The caller computes a key's shard, and the machine does not check
/// it.
#[derive(Debug)]
pub struct KvMachine {
    /// The latest time of any command; never goes back.
    time_ms: u64,
    shards: BTreeMap<ShardId, Shard>,
    /// The spaces that the group knows.
    spaces: GroupKnownSpaces,
    /// The sum over `shards`.
    total: StoreUsage,
    /// Also a sum over `shards`.
    tree_deletion_bytes: u128,
    /// Also a sum over `shards`.
    receipt_bytes: u64,
    /// Where the values of `shards` are; not replicated.
    values: ValueUsage,
    hand: ClockHand,
    /// Whether a value may get a second extent; not replicated.
    uses_extents: bool,
    /// Derived from the sessions.
    idleness: ShardIdleIndex,
    bounds: SessionLimits,
    copies: CopyTracker,
    /// Not replicated.
    hash: Option<MachineHash>,
    /// The most key bytes in a shard's history; not replicated.
    history_bytes_max: usize,
    /// Dropped data that waits to be freed; not replicated.
    garbage: Mutex<DeferredFreeQueue>,
    /// The buffer for encoding replies; not replicated.
    answer: Vec<u8>,
}

/// A command of the log, with the transaction step in it, if any.
struct DecodedCommand<'a> {
    author: Option<WriteAuthor>,
    command: Command<'a>,
    step: Option<TransactionStep<'a>>,
}

/// A write to a served shard that meets no lock.
struct AdmittedWrite<'a> {
    space: SpaceId,
    operation: &'a Operation<'a>,
    step: Option<&'a TransactionStep<'a>>,
    /// Its outcome, if one of its parts in other shards cannot be applied.
    refused: Option<WriteOutcome>,
}

/// The result of applying a command.
enum CommandApplyResult {
    Write(OperationResult<'static>),
    Lifecycle(ShardLifecycleResult),
}

impl Default for KvMachine {
    fn default() -> Self {
        Self::new()
    }
}

impl KvMachine {
    /// Creates an empty machine.
    pub fn new() -> Self {
        Self::with_session_limits(SessionLimits::FORMAT)
    }

    /// Creates an empty machine whose watch history keeps at most `history_bytes_max` key bytes per shard beyond the
    /// replicated events.
    #[doc(hidden)]
    pub fn with_history_limit(history_bytes_max: usize) -> Self {
        Self { history_bytes_max, ..Self::new() }
    }

    fn with_session_limits(bounds: SessionLimits) -> Self {
        Self {
            time_ms: 0,
            shards: BTreeMap::new(),
            spaces: GroupKnownSpaces::default(),
            total: StoreUsage::default(),
            tree_deletion_bytes: 0,
            receipt_bytes: 0,
            values: ValueUsage::default(),
            hand: ClockHand::default(),
            uses_extents: false,
            idleness: ShardIdleIndex::default(),
            bounds,
            copies: CopyTracker::default(),
            hash: None,
            history_bytes_max: HISTORY_BYTES_MAX,
            garbage: Mutex::default(),
            answer: Vec::new(),
        }
    }

    /// The machine's total size, from running counters.
    pub fn usage(&self) -> StoreUsage {
        self.total
    }

    /// The size of each shard that is served here.
    #[doc(hidden)]
    pub fn served_shard_usage(&self) -> Vec<(ShardId, StoreUsage)> {
        self.shards.keys().filter_map(|&id| Some((id, self.served_shard(id).ok()?.usage))).collect()
    }

    /// Whether the session has a cached reply for `stamp`. A retry of that write gets the same reply and changes nothing.
    pub fn has_answered(&self, shard: ShardId, stamp: &SessionStamp) -> bool {
        let session = self.shards.get(&shard).and_then(|shard| shard.sessions.get(&stamp.client));
        session.is_some_and(|session| session.cached_outcome(stamp.sequence).is_some())
    }

    /// A shard's changes after `revision`, oldest first; `None` if some have been compacted, in which case the watcher must
    /// read the keys again.
    ///
    /// These events are replicated and move with the shard, so a watch can resume in whichever group serves it.
    pub fn events_after(
        &self,
        shard: ShardId,
        revision: Revision,
    ) -> Option<impl Iterator<Item = ShardKeyEvent<'_>> + '_> {
        let events = self.shards.get(&shard).map(|shard| &shard.events);
        let known = events.is_none_or(|events| events.window_floor() <= revision);
        known.then(|| events.into_iter().flat_map(move |events| events.window_events_after(revision)))
    }

    /// The revision of a shard that is serving or frozen here, or else the shard's state.
    #[doc(hidden)]
    pub fn serving_or_frozen_revision(&self, shard: ShardId) -> Result<Revision, ShardState> {
        match self.shards.get(&shard) {
            Some(Shard { state: ShardState::Serving { .. } | ShardState::Frozen { .. }, events, .. }) => {
                Ok(events.shard_revision())
            }
            Some(shard) => Err(shard.state),
            None => Err(ShardState::Absent),
        }
    }

    /// The served shards with their revisions, in shard order.
    #[doc(hidden)]
    pub fn serving_revisions(&self) -> Vec<(ShardId, Revision)> {
        let mut revisions = Vec::with_capacity(self.shards.len());
        revisions.extend(self.serving_shards().map(|(id, shard)| (id, shard.events.shard_revision())));
        revisions
    }

    /// Like [`events_after`](Self::events_after), but includes this replica's longer, unreplicated history.
    #[doc(hidden)]
    pub fn extended_events_after(
        &self,
        shard: ShardId,
        revision: Revision,
    ) -> Option<impl Iterator<Item = RetainedKeyEvent<'_>> + '_> {
        self.shards.get(&shard)?.events.retained_events_after(revision)
    }

    /// A hash of the whole state, equal on all replicas; for tests and replica comparison. Walks all data.
    ///
    /// # Panics
    /// At a value that is on disk; see [`get`](Self::get).
    pub fn digest(&self) -> u64 {
        self.digest_with(&|_| None).expect("a value that is on disk is read through its replica")
    }

    /// The same wherever the values are; `None` if one cannot be read.
    #[doc(hidden)]
    pub fn digest_with(&self, read: digest::BlockingValueReader<'_>) -> Option<u64> {
        digest::machine_digest(self, read)
    }

    /// Executes a write, or returns its cached reply. `step` is its decoded transaction step, if it has one.
    fn execute_write_once(
        &mut self,
        space: SpaceId,
        write: &Write<'_>,
        step: Option<&TransactionStep<'_>>,
    ) -> OperationResult<'static> {
        if write.shard.0 >= SHARDS_MAX {
            return Err(Error::new(Code::BadRequest, format!("shard is out of range: {}", write.shard)));
        }
        let shard = self.served_shard(write.shard)?;
        if space != SpaceId::DEFAULT {
            self.check_space_writable(space)?;
        }
        if shard.derived.locks.locked_key_count() > 0 || write.operation.is_internal() {
            self.check_lock_conflicts_in(shard, space, write, step)?;
        }
        let stamp = write.stamp.as_ref().filter(|_| !is_on(Mutation::SkipSessionTable));
        let mut elsewhere = step.map_or(&[][..], TransactionStep::parts_elsewhere);
        let mut receipt = ReceiptChange::from_operation(&write.operation);
        if (!elsewhere.is_empty() || receipt.is_some())
            && stamp.is_some_and(|stamp| self.has_answered(write.shard, stamp))
        {
            elsewhere = &[];
            receipt = None;
        }
        if let Some(change) = &receipt {
            self.admit_receipt(write.shard, change)?;
        }
        let refused = self.check_other_parts(elsewhere);
        let admitted = AdmittedWrite { space, operation: &write.operation, step, refused };
        let answer = match stamp {
            Some(stamp) => self.execute_deduplicated(write.shard, stamp, &admitted),
            None => self.execute_unstamped(write.shard, &admitted),
        };
        if matches!(answer, Ok(Reply::Transaction { standing: ShardTransactionStatus::Committed, .. })) {
            self.apply_other_parts(elsewhere);
            if let (Some(step), Some(change)) = (step, &receipt) {
                return self.commit_receipt(write.shard, (step, stamp), change);
            }
        }
        answer
    }

    /// Like [`execute_write_once`](Self::execute_write_once), and records `author`, if any, for each changed key.
    fn execute_with_author(
        &mut self,
        author: Option<WriteAuthor>,
        space: SpaceId,
        write: &Write<'_>,
        step: Option<&TransactionStep<'_>>,
    ) -> OperationResult<'static> {
        let Some(author) = author else { return self.execute_write_once(space, write, step) };
        let elsewhere = step.into_iter().flat_map(TransactionStep::parts_elsewhere).map(|(id, _)| *id);
        let shards: Vec<ShardId> = elsewhere.chain([write.shard]).collect();
        self.set_author(&shards, Some(&author));
        let answer = self.execute_write_once(space, write, step);
        self.set_author(&shards, None);
        answer
    }

    fn set_author(&mut self, shards: &[ShardId], author: Option<&WriteAuthor>) {
        for id in shards {
            if let Some(shard) = self.shards.get_mut(id) {
                shard.author = author.cloned().map(Box::new);
            }
        }
    }

    fn apply_command(&mut self, at: ApplyContext, command: &[u8]) -> CommandApplyResult {
        let DecodedCommand { author, command, step } =
            decode_command(command).unwrap_or_else(|why| raftstore::panic_unreadable_command(at, &why));
        if at.time_ms.saturating_sub(self.time_ms) >= bounds::OUTAGE_GAP_MS {
            self.report_outage_to_trees();
        }
        self.time_ms = self.time_ms.max(at.time_ms);
        self.expire_sessions();
        match command {
            Command::Write(write) => CommandApplyResult::Write(self.execute_with_author(
                author,
                SpaceId::DEFAULT,
                &write,
                step.as_ref(),
            )),
            Command::WriteIn { space, write } => {
                CommandApplyResult::Write(self.execute_with_author(author, space, &write, step.as_ref()))
            }
            Command::Own { shards, epoch } => {
                CommandApplyResult::Lifecycle(self.bootstrap_shards(&shards, epoch))
            }
            Command::Move(command) => CommandApplyResult::Lifecycle(self.apply_move_step(at.index, &command)),
            Command::Spaces(known) => CommandApplyResult::Lifecycle(self.apply_space_list(&known)),
        }
    }

    /// Executes a write without deduplication, in a shard that is served here.
    fn execute_unstamped(&mut self, id: ShardId, write: &AdmittedWrite<'_>) -> OperationResult<'static> {
        let now_ms = self.time_ms;
        self.update_shard(id, |shard, copies| write.execute(id, shard, (now_ms, copies))).to_reply()
    }

    /// Runs `change` on shard `id`, which must exist, and updates the totals and indexes.
    fn update_shard<T>(&mut self, id: ShardId, change: impl FnOnce(&mut Shard, &mut CopyTracker) -> T) -> T {
        let shard = self.shards.get_mut(&id).expect("only shards that are known are changed");
        let (usage, idlest) = (shard.usage, shard.oldest_activity());
        self.values -= shard.values;
        self.receipt_bytes -= shard.receipt_bytes;
        self.tree_deletion_bytes -= shard.derived.tree_deletion_bytes;
        let is_hashed = shard.hash.is_some();
        if is_hashed {
            shard.hash_header();
        }
        let changed = change(shard, &mut self.copies);
        if is_hashed && let Some(hash) = &mut self.hash {
            hash.collect_terms(shard);
        }
        self.values += shard.values;
        self.receipt_bytes += shard.receipt_bytes;
        self.tree_deletion_bytes += shard.derived.tree_deletion_bytes;
        shard.events.trim_history(self.history_bytes_max);
        self.total.replace_part_usage(usage, shard.usage);
        self.idleness.update_idle_times(id, idlest, shard.oldest_activity());
        changed
    }
}

impl AdmittedWrite<'_> {
    fn execute(&self, id: ShardId, shard: &mut Shard, context: (u64, &mut CopyTracker)) -> WriteOutcome {
        match (self.refused, self.operation, self.step) {
            (Some(refused), ..) => refused,
            (None, Operation::Transact { step: bytes, .. }, Some(step)) => {
                transactions::apply_transaction_step(id, shard, (step, bytes), context)
            }
            (None, operation, _) => execute_write(id, shard, self.space, operation, context),
        }
    }
}

/// Executes a write other than a transaction step in its shard, and marks the changes in the running copies.
fn execute_write(
    id: ShardId,
    shard: &mut Shard,
    space: SpaceId,
    operation: &Operation<'_>,
    (now_ms, copies): (u64, &mut CopyTracker),
) -> WriteOutcome {
    match *operation {
        Operation::Conclude { transaction, word, .. } => {
            let transaction = TransactionId(u128::from_le_bytes(transaction));
            return transactions::apply_resolution_message(id, shard, (transaction, word), (now_ms, copies));
        }
        Operation::Lease { word, .. } => {
            return leases::execute_lease_operation(id, shard, word, (now_ms, copies));
        }
        Operation::Transact { .. } if operation.is_tree_command() => {
            return ShardTreeStore { id, shard, space, now_ms, copies }.execute(operation);
        }
        Operation::Expire { .. } => return leases::apply_due_expirations(id, shard, (now_ms, copies)),
        _ => {}
    }
    let outcome = shard.execute_write(space, operation);
    if let (Some((existed, exists)), Some(key)) = (outcome.existence_change(), operation.key()) {
        copies.record_change(id, &CopyPositionInShard::Key(space, Cow::Borrowed(key)), existed, exists);
        copies.record_change(id, &CopyPositionInShard::Tail, true, true);
        audit::update_audit_record(id, shard, (space, key), outcome, copies);
        if shard.derived.has_expiring_keys() && !matches!(operation, Operation::Append { .. }) {
            leases::clear_key_expiry(id, shard, (space, key), copies);
        }
    }
    outcome
}

/// Decodes a command and checks that this build can read its payload: a copy chunk or a transaction step.
fn decode_command(command: &[u8]) -> Result<DecodedCommand<'_>, String> {
    let (author, command) = author::decode_entry(command).map_err(|error| error.to_string())?;
    let step = match &command {
        Command::Move(MoveCommand { step: MoveStep::ImportPiece { bytes, .. }, .. }) => {
            chunk::check_format_version(bytes)?;
            None
        }
        Command::Write(write) | Command::WriteIn { write, .. } => decode_transaction_step(&write.operation)?,
        _ => None,
    };
    Ok(DecodedCommand { author, command, step })
}

/// Decodes the transaction step of an operation, if it has one. A node must do this before it proposes the operation,
/// because the machine stops at an undecodable step or tree command.
///
/// # Errors
/// The reason why this build cannot decode the step.
pub fn decode_transaction_step<'a>(operation: &Operation<'a>) -> Result<Option<TransactionStep<'a>>, String> {
    match operation {
        Operation::Transact { .. } if operation.is_tree_command() => {
            trees::TreeCommand::decode(operation).map(|_| None)
        }
        Operation::Transact { step, .. } => decode_step(step).map(Some),
        _ => Ok(None),
    }
}

impl Machine for KvMachine {
    fn apply(&mut self, at: ApplyContext, command: &[u8]) -> Bytes {
        let result = self.apply_command(at, command);
        self.answer.clear();
        match result {
            CommandApplyResult::Write(answer) => proto::encode_into(&answer, &mut self.answer),
            CommandApplyResult::Lifecycle(answer) => proto::encode_into(&answer, &mut self.answer),
        }
        Bytes::copy_from_slice(&self.answer)
    }

    fn apply_unanswered(&mut self, at: ApplyContext, command: &[u8]) {
        self.apply_command(at, command);
    }

    fn apply_leader_change(&mut self) {
        self.report_outage_to_trees();
    }

    fn time_ms(&self) -> u64 {
        self.time_ms
    }

    fn advance_time_command(&self) -> Option<Bytes> {
        let is_timed = self.shards.values().any(|shard| shard.derived.has_timers());
        is_timed.then(|| {
            let nothing = Command::Own { shards: ShardSet::default(), epoch: proto::Epoch(0) };
            Bytes::from(proto::encode(&nothing))
        })
    }

    fn copy_bytes(&self) -> u64 {
        self.total.estimated_bytes_beside_files(self.values) + self.receipt_bytes
    }

    /// With the reserve for its trees. So a follower takes a tree only if that fits too, and no deletion counts as growth.
    fn memory_bytes(&self) -> u64 {
        (self.total.estimated_memory_bytes(self.values) + self.receipt_bytes)
            .saturating_add(self.tree_deletion_bytes())
    }

    fn copy_begin(&mut self) -> MachineCopyId {
        self.copies.begin_snapshot_copy()
    }

    fn copy_next(&mut self, copy: MachineCopyId, bytes_max: usize) -> SnapshotChunk {
        let now = MachineMetadata { time_ms: self.time_ms, spaces: &self.spaces };
        self.copies.running_snapshot_copy(copy).next_chunk(now, &self.shards, bytes_max).into_whole_chunk()
    }

    fn copy_end(&mut self, copy: MachineCopyId) {
        self.copies.end_snapshot_copy(copy);
    }

    fn load(&mut self, piece: &[u8]) -> Result<(), LoadError> {
        chunk::decode_records(piece).and_then(|records| self.load_records(records)).map_err(LoadError)
    }

    fn is_unknown_format(&self, piece: &[u8]) -> bool {
        // Reads only the version: the records are decoded on demand.
        chunk::decode_stored_records(piece).is_err()
    }

    fn hash_begin(&mut self, part: Option<u32>) -> HashStep {
        self.begin_hash(part.map(ShardId));
        self.continue_hash(0)
    }

    fn hash_next(&mut self, bytes_max: u64) -> HashStep {
        self.continue_hash(bytes_max)
    }

    fn hash_end(&mut self) {
        self.end_hash();
    }

    fn tiered(&self) -> Option<&dyn TieredMachine> {
        Some(self)
    }

    fn tiered_mut(&mut self) -> Option<&mut dyn TieredMachine> {
        Some(self)
    }
}

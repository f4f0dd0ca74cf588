//! Decodes and applies the commands of the log, and implements the rest of [`Machine`].

use super::author::{self, WriteAuthor};
use super::bounds::{self, SHARDS_MAX};
use super::chunk;
use super::copy::MachineMetadata;
use super::receipt_format::ReceiptChange;
use super::state::KvMachine;
use super::step_format::decode_step;
use super::write::AdmittedWrite;
use bytes::Bytes;
use proto::{
    Code, Command, Error, MoveCommand, MoveStep, Operation, OperationResult, Reply, ShardId,
    ShardLifecycleResult, ShardSet, ShardTransactionStatus, SpaceId, TransactionStep, Write,
};
use raftstore_machine::mutation::{Mutation, is_on};
use raftstore_machine::{
    ApplyContext, HashStep, LoadError, Machine, MachineCopyId, SnapshotChunk, TieredMachine,
};

/// A command of the log, with the transaction step in it, if any.
struct DecodedCommand<'a> {
    author: Option<WriteAuthor>,
    command: Command<'a>,
    step: Option<TransactionStep<'a>>,
}

/// The result of applying a command.
enum CommandApplyResult {
    Write(OperationResult<'static>),
    Lifecycle(ShardLifecycleResult),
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

impl KvMachine {
    fn apply_command(&mut self, at: ApplyContext, command: &[u8]) -> CommandApplyResult {
        let DecodedCommand { author, command, step } = decode_command(command)
            .unwrap_or_else(|why| raftstore_machine::panic_unreadable_command(at, &why));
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

    /// Executes a write, or returns its cached reply. `step` is its decoded transaction step, if it has one.
    pub(super) fn execute_write_once(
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

    /// Executes a write without deduplication, in a shard that is served here.
    fn execute_unstamped(&mut self, id: ShardId, write: &AdmittedWrite<'_>) -> OperationResult<'static> {
        let now_ms = self.time_ms;
        self.update_shard(id, |shard, copies| write.execute(id, shard, (now_ms, copies))).to_reply()
    }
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

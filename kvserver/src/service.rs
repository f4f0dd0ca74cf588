//! What a front end asks of its node: one object-safe trait and the plain values that cross it.
//!
//! It relies on nothing but `proto`, the controller's own errors and time. It must never know of HTTP: the front end translates requests into
//! [`Call`]s and [`Answers`] back, so that a test can put a fake in the node's place and another protocol can be
//! served beside this one.

mod admin;
mod backup;
mod last_change;
mod leadership;
mod metrics;
mod optimistic;
mod spaces;
mod tokens;
mod transaction;
mod upgrade;
mod view;

pub use admin::{
    ChangedJson, GroupJson, MapJson, MoveJson, NodeJson, PlanJson, PlannedMoveJson, SetbackJson,
    SettingsJson, ShardMapJson,
};
pub use backup::{BACKUP_PIECE_BYTES_MAX, BackupAsk, BackupQuestion, BackupWord, HOLD_MS_MAX};
pub use last_change::LastChangeJson;
pub use leadership::{LeaderJson, TransferError};
pub use metrics::{MetricKind, MetricsText, MoreMetrics};
pub use optimistic::ExtendedTransaction;
pub(crate) use optimistic::{NumberClaim, ScannedRange};
pub use proto::request::item::{Answer, Operation, Record, Reply};
pub use proto::request::{
    Answers, BatchAnswer, FreshnessCheck, IdempotencyKey, KeyAction, KeyChange, KeyFound, KeyNumbered,
    KeyPlace, KeyTest, LeaseAsk, LeaseTerms, LeaseView, SEQUENCE_NUMBER_MAX, Told, Transacted, Watch,
    Watched,
};
pub use spaces::{AccessJson, NewSpaceJson, SpaceChangeJson, SpaceJson, SpacesJson};
pub use tokens::{AuditJson, DeedJson, MadeTokenJson, NewTokenJson, TokenJson, TokensJson};
pub use transaction::{BULK_ACTIONS_MAX, BULK_BYTES_MAX, TRANSACTION_ACTIONS_MAX, Transaction};
pub use upgrade::{NodeBuildJson, UpgradeJson};
pub use view::{
    ClusterGroup, ClusterLimits, ClusterNode, ClusterView, DiskRoomStatus, EndedMoveStatus, FollowerStatus,
    GroupStatus, LeaseStatus, MoveStatus, NodeStatus, Role, SnapshotStatus, WatchStatus,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::{
    ClusterMap, Code, Consistency, ControllerChange, ControllerReply, DEFAULT_SPACE, Epoch, GroupId, LeaseId,
    Level, Limits, NodeId, Revision, ShardId, ShardMap, SpaceId,
};
use shardctrler::{ExecuteError, Plan};
use std::collections::BTreeMap;
use std::future::ready;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// The node, as its front end sees it.
///
/// Futures may be dropped at any time, for example when the front end stops: a write that was handed on by then
/// may still take effect, and everything else must be as if it had never been asked.
pub trait Service: Send + Sync + 'static {
    /// Answers an encoded [`proto::BatchRequest`] with an encoded [`proto::BatchReply`], and tells its sender how good
    /// the way was that it took. Bytes go in and out, so that a batch that is forwarded is never encoded again.
    ///
    /// # Errors
    /// An error for the batch as a whole, of which nothing was done: `bad_request` where the bytes are not a
    /// batch, `batch_too_large`, `overloaded`. Whatever concerns one item stands in that item's answer.
    fn batch(&self, request: Bytes) -> BoxFuture<'_, Result<BatchAnswer, proto::Error>>;

    /// Carries out the operations of a caller without a session of its own, item by item.
    ///
    /// Writes are stamped under the front end's own session, or under one derived from the call's
    /// [`IdempotencyKey`], and retried under the same stamp until the deadline, so each takes effect at most
    /// once. There is one answer for each operation, in their order.
    ///
    /// # Errors
    /// An error for the call as a whole; its outcome covers every write of the call.
    fn execute(&self, call: Call) -> BoxFuture<'_, Result<Answers, proto::Error>>;

    /// As [`batch`](Self::batch), in the space of that name.
    ///
    /// # Errors
    /// As [`batch`](Self::batch), and `unknown_space`.
    fn batch_in<'a>(
        &'a self,
        space: &'a str,
        request: Bytes,
    ) -> BoxFuture<'a, Result<BatchAnswer, proto::Error>> {
        if space == DEFAULT_SPACE { self.batch(request) } else { Box::pin(ready(Err(unknown_space(space)))) }
    }

    /// As [`execute`](Self::execute), in the space of that name.
    ///
    /// # Errors
    /// As [`execute`](Self::execute), and `unknown_space`.
    fn execute_in<'a>(&'a self, space: &'a str, call: Call) -> BoxFuture<'a, Result<Answers, proto::Error>> {
        if space == DEFAULT_SPACE { self.execute(call) } else { Box::pin(ready(Err(unknown_space(space)))) }
    }

    /// As [`execute_in`](Self::execute_in), with stale reads that see the writes of `after`. Each is answered `too_stale` where
    /// this node's replica has not got them in time: the leader has them.
    ///
    /// # Errors
    /// As [`execute_in`](Self::execute_in).
    fn execute_after<'a>(
        &'a self,
        space: &'a str,
        call: Call,
        _after: &'a ReadAfterWrite,
    ) -> BoxFuture<'a, Result<Answers, proto::Error>> {
        self.execute_in(space, Call { consistency: Consistency::Linearizable, ..call })
    }

    /// As [`batch_in`](Self::batch_in), with stale reads as [`execute_after`](Self::execute_after) answers them.
    ///
    /// # Errors
    /// As [`batch_in`](Self::batch_in).
    fn batch_after<'a>(
        &'a self,
        _space: &'a str,
        _request: Bytes,
        _after: &'a ReadAfterWrite,
    ) -> BoxFuture<'a, Result<BatchAnswer, proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::TooStale, "only leaders are asked here"))))
    }

    /// Carries out a transaction, whose keys are in the space of that name unless they name another.
    ///
    /// # Errors
    /// `contended` where others have changed again and again what it read, and what a write or a read is refused with. Unless
    /// the outcome is unknown, nothing was done.
    fn transact<'a>(
        &'a self,
        _space: &'a str,
        _transaction: Transaction,
    ) -> BoxFuture<'a, Result<Transacted, proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::Unavailable, "this service carries out no transactions"))))
    }

    /// As [`transact`](Self::transact), for the services in this process, with the limits [`BULK_ACTIONS_MAX`] and
    /// [`BULK_BYTES_MAX`]. Each shard's part must still fit one log entry.
    ///
    /// # Errors
    /// As [`transact`](Self::transact).
    fn transact_bulk<'a>(
        &'a self,
        space: &'a str,
        transaction: Transaction,
    ) -> BoxFuture<'a, Result<Transacted, proto::Error>> {
        self.transact(space, transaction)
    }

    /// As [`transact`](Self::transact), for a transaction that relies on scans or sequences.
    ///
    /// # Errors
    /// As [`transact`](Self::transact), and `bad_request` below [`Level::RANGES`].
    fn transact_extended<'a>(
        &'a self,
        _space: &'a str,
        _extended: ExtendedTransaction,
    ) -> BoxFuture<'a, Result<proto::ExtendedReply, proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::Unavailable, "this service carries out no transactions"))))
    }

    /// Grants a lease, or does something with one.
    ///
    /// # Errors
    /// `not_found` where it has ended or never was, and what a write is refused with.
    fn lease(
        &self,
        _ask: LeaseAsk,
        _deadline: Instant,
        _request_id: u128,
    ) -> BoxFuture<'_, Result<LeaseView, proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::Unavailable, "this service grants no leases"))))
    }

    /// The keys that are attached to a lease, with the names of their spaces; `most` at most.
    ///
    /// # Errors
    /// `unavailable` where not all shards could be asked, as long as some are led by nodes of an earlier build.
    fn keys_of_lease(
        &self,
        _lease: LeaseId,
        _most: u32,
        _deadline: Instant,
    ) -> BoxFuture<'_, Result<Vec<KeyPlace<String>>, proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::Unavailable, "this service grants no leases"))))
    }

    /// Who changed a key last, in the space of that name.
    ///
    /// # Errors
    /// `not_found` where that change was not recorded, and what a read is refused with.
    fn last_change<'a>(
        &'a self,
        _space: &'a str,
        _key: Bytes,
        _deadline: Instant,
        _request_id: u128,
    ) -> BoxFuture<'a, Result<LastChangeJson, proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::NotFound, "this service records no changes"))))
    }

    /// Carries out a write of one key that has to do with leases, once.
    ///
    /// # Errors
    /// `lease_ended`, and what a write is refused with.
    fn write_leased<'a>(
        &'a self,
        _space: &'a str,
        _operation: Operation,
        _terms: LeaseTerms,
        _deadline: Instant,
        _request_id: u128,
    ) -> BoxFuture<'a, Answer> {
        Box::pin(ready(Err(proto::Error::new(Code::Unavailable, "this service grants no leases"))))
    }

    /// Writes a value under a prefix and the next number, once.
    ///
    /// # Errors
    /// `lease_ended`, and what a write is refused with.
    fn write_numbered<'a>(
        &'a self,
        _space: &'a str,
        _written: (Bytes, Bytes),
        _terms: LeaseTerms,
        _deadline: Instant,
        _request_id: u128,
    ) -> BoxFuture<'a, Result<KeyNumbered, proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::Unavailable, "this service has no sequences"))))
    }

    /// Forgets the last number of a sequence. The next is the one behind the highest that is there.
    ///
    /// # Errors
    /// What a write is refused with.
    fn forget_sequence<'a>(
        &'a self,
        _space: &'a str,
        _prefix: Bytes,
        _deadline: Instant,
        _request_id: u128,
    ) -> BoxFuture<'a, Result<(), proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::Unavailable, "this service has no sequences"))))
    }

    /// Has the next number of a sequence be above `number`, unless it is so already; the last number from then on.
    ///
    /// # Errors
    /// What a write is refused with.
    fn raise_sequence<'a>(
        &'a self,
        _space: &'a str,
        _prefix: Bytes,
        _number: u64,
        _deadline: Instant,
        _request_id: u128,
    ) -> BoxFuture<'a, Result<u64, proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::Unavailable, "this service has no sequences"))))
    }

    /// The space of that name.
    ///
    /// # Errors
    /// `unknown_space`, or `unavailable` where that is not known.
    fn space<'a>(
        &'a self,
        name: &'a str,
        _deadline: Instant,
    ) -> BoxFuture<'a, Result<SpaceId, proto::Error>> {
        Box::pin(ready(if name == DEFAULT_SPACE { Ok(SpaceId::DEFAULT) } else { Err(unknown_space(name)) }))
    }

    /// Begins to tell of changes in the space of that name.
    ///
    /// # Errors
    /// `bad_request` for a token that is none of this watch, `unknown_space`, `forbidden`, or `unavailable` where it is not
    /// known by `deadline` how far the keys' shards are.
    fn watch<'a>(
        &'a self,
        _space: &'a str,
        _wanted: Wanted<'a>,
        _deadline: Instant,
    ) -> BoxFuture<'a, Result<Box<dyn Watch>, proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::Unavailable, "this service tells of no changes"))))
    }

    /// Passes an encoded [`BackupQuestion`] on to its node, and gives back the encoded [`BackupWord`].
    ///
    /// # Errors
    /// `bad_request` where it is no question, `unavailable` where the node does not answer by `deadline`.
    fn back_up(&self, _question: Bytes, _deadline: Instant) -> BoxFuture<'_, Result<Bytes, proto::Error>> {
        Box::pin(ready(Err(proto::Error::new(Code::Unavailable, "this service has no replicas to copy"))))
    }

    /// All spaces, and how much each holds.
    ///
    /// # Errors
    /// Where this node knows no map yet.
    fn spaces(&self) -> BoxFuture<'_, Result<SpacesJson, proto::Error>> {
        Box::pin(ready(Ok(SpacesJson::default())))
    }

    /// The controller's map, as far as this node knows.
    ///
    /// # Errors
    /// Where it knows none yet.
    fn cluster_map(&self) -> Result<ClusterMap, proto::Error>;

    /// Which group served which shard at an epoch, as the controller says.
    ///
    /// # Errors
    /// [`ExecuteError`].
    fn shard_map(&self, epoch: Epoch, deadline: Instant) -> BoxFuture<'_, Result<ShardMap, ExecuteError>>;

    /// Has the controller carry out a change, once at most; refused where the map is not at the epoch `expect`.
    ///
    /// # Errors
    /// [`ExecuteError`] says whether it may have been carried out.
    fn change(
        &self,
        expect: Option<Epoch>,
        change: ControllerChange,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ControllerReply, ExecuteError>>;

    /// What a change would bring about; it is not carried out.
    ///
    /// # Errors
    /// [`ExecuteError`], as the change itself would be refused.
    fn plan(
        &self,
        expect: Option<Epoch>,
        change: ControllerChange,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Plan, ExecuteError>>;

    /// Makes `node` the leader of `group` and returns its term; refused where the map is not at the epoch `expect`.
    ///
    /// # Errors
    /// [`TransferError`] says whether leadership may have moved.
    fn transfer_leadership(
        &self,
        _expect: Option<Epoch>,
        _group: GroupId,
        _node: NodeId,
        _deadline: Instant,
    ) -> BoxFuture<'_, Result<u64, TransferError>> {
        Box::pin(ready(Err(TransferError::Unavailable("this service transfers no leadership".into()))))
    }

    /// Which builds the nodes run.
    ///
    /// # Errors
    /// Where this node knows no map yet.
    fn upgrade(&self, _deadline: Instant) -> BoxFuture<'_, Result<UpgradeJson, proto::Error>> {
        Box::pin(ready(Ok(UpgradeJson::default())))
    }

    /// What all nodes read, as far as this one knows.
    fn level(&self) -> Level {
        Level::LATEST
    }

    /// The nodes, groups and shards, as far as this node knows.
    fn cluster(&self) -> ClusterView;

    /// This node and its replicas, at a glance.
    fn status(&self) -> NodeStatus;

    /// Whether this node's replicas of data that their groups count on serve, and no group lacks a vote for its sake.
    ///
    /// # Errors
    /// What is missing, for people.
    fn readiness(&self) -> Result<(), String>;

    /// Appends the node's own gauges and counters to those of the front end.
    fn metrics(&self, into: &mut MetricsText);

    /// Runs work that may block, and waits for it, where nothing else has to wait: on a thread that may block.
    fn offload(&self, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let runtime = Handle::current();
            if let Err(error) = spawn_blocking(move || runtime.block_on(work)).await {
                tracing::error!(%error, "work was lost");
            }
        })
    }

    /// How many shards the cluster was born with. Never changes.
    fn shards(&self) -> u32;

    /// How large keys, values and batches may be. Never change while the node runs.
    fn limits(&self) -> Limits;
}

/// There is no space of that name.
pub(crate) fn unknown_space(name: &str) -> proto::Error {
    proto::Error::new(Code::UnknownSpace, format!("there is no space {name}"))
}

/// Operations to carry out for one caller.
#[derive(Clone, Debug)]
pub struct Call {
    /// Independent of each other, carried out in any order, answered one by one. Never empty; scans stand alone.
    pub operations: Vec<Operation>,
    /// For the reads among them.
    pub consistency: Consistency,
    /// When to have answered. The front end waits only a little longer.
    pub deadline: Instant,
    /// The id that goes through answers, logs and traces of every node that the call touches.
    pub request_id: u128,
    /// Given by the caller so that the same request, sent again, takes effect once.
    pub idempotency_key: Option<IdempotencyKey>,
    /// The most bytes of values to answer in all: reads beyond it are answered `batch_too_large`, so that many
    /// small questions cannot ask for all memory.
    pub answer_bytes_max: usize,
}

/// The writes that a read must see, whichever replica answers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadAfterWrite {
    /// The revision to which a shard must have come.
    pub revisions: BTreeMap<ShardId, Revision>,
    /// How long a replica that lags behind is waited for.
    pub until: Instant,
}

/// What a caller wants to be told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted<'a> {
    /// Of which keys.
    pub watched: Watched,
    /// Whether values are told as well.
    pub values: bool,
    /// Where an earlier watch of the same keys stood; `None` for what changes from now on.
    pub token: Option<&'a [u8]>,
}

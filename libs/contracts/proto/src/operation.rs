//! Operations on keys, and their replies, as they are released.
//!
//! These enums cannot grow. The node and the client use those of the crate `operations`, which have the same bytes.

use crate::{
    ClientSessionId, Epoch, Error, FormatLevel, GroupKnownSpaces, LeaseCommand, LeaseId, MoveCommand,
    Revision, Sequence, ShardId, ShardSet, ShardTransactionStatus, SpaceId, TransactionResolutionMessage,
    Version,
};
use bincode::{BorrowDecode, Encode};

/// The first byte of a step that is a [tree command](Operation::is_tree_command). No version of a message may ever be this.
pub const TREE_COMMAND_MARK: u8 = 0xA2;

/// The precondition of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, bincode::Decode)]
pub enum WritePrecondition {
    /// No condition.
    #[default]
    Any,
    /// The key must not exist (`If-None-Match: *`).
    Absent,
    /// The key must exist (`If-Match: *`).
    Present,
    /// The key must be at this version (`If-Match: "7"`).
    Version(Version),
    /// The key must have this version and revision (`If-Match: "7-41"`). That also tells a key from a deleted one of
    /// its name in a service's space, where versions repeat.
    Exactly {
        /// The key's version.
        version: Version,
        /// The shard's revision at the key's last change.
        revision: Revision,
    },
}

impl WritePrecondition {
    /// Whether it holds for a key at the version `current` (0: absent), whose last write had the revision `modified`.
    #[inline]
    pub fn holds_for(self, current: Version, modified: Revision) -> bool {
        match self {
            Self::Any => true,
            Self::Absent => current == Version(0),
            Self::Present => current > Version(0),
            Self::Version(version) => current == version,
            // Version 1 stands for a key's first write, so that a fencing token alone can name the key of a lock's holder.
            Self::Exactly { version, revision } => {
                modified == revision
                    && (current == version || (version == Version(1) && current.is_first(modified)))
            }
        }
    }
}

/// An operation on the key/value state machine.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Operation<'a> {
    /// Reads a value.
    Get {
        /// The key, any bytes.
        key: &'a [u8],
    },
    /// Replaces a value, or creates it.
    Put {
        /// The key, any bytes.
        key: &'a [u8],
        /// The new value.
        value: &'a [u8],
        /// The condition.
        expect: WritePrecondition,
    },
    /// Adds to the end of a value; an absent key counts as empty.
    Append {
        /// The key, any bytes.
        key: &'a [u8],
        /// The bytes to add.
        value: &'a [u8],
        /// The condition.
        expect: WritePrecondition,
    },
    /// Removes a key. An absent key answers [`Code::NotFound`](crate::Code::NotFound).
    Delete {
        /// The key, any bytes.
        key: &'a [u8],
        /// The condition.
        expect: WritePrecondition,
    },
    /// Lists keys of one group in byte order.
    Scan {
        /// Only keys with this prefix.
        prefix: &'a [u8],
        /// Only keys strictly after this one (`None`: from the first).
        after: Option<&'a [u8]>,
        /// Only keys at or after this one; empty for no bound.
        start: &'a [u8],
        /// The most records to return.
        limit: u32,
        /// The most bytes of keys and values to return. At least one record is returned if any exists.
        bytes_max: u32,
    },
    /// Runs a step of a transaction, which only nodes send, or a [tree command](Self::is_tree_command).
    Transact {
        /// A key of the shard.
        key: &'a [u8],
        /// Whether it can increase the stored data.
        adds_data: bool,
        /// An encoded [`TransactionStep`](crate::TransactionStep).
        step: &'a [u8],
    },
    /// Ends a transaction. Only nodes send this.
    Conclude {
        /// A key of the shard.
        key: &'a [u8],
        /// The transaction's id, little-endian.
        transaction: [u8; 16],
        /// The decision or query.
        word: TransactionResolutionMessage,
    },
    /// Runs a lease command. Only nodes send this, except [`LeaseCommand::KeepAlive`].
    Lease {
        /// A key of the shard.
        key: &'a [u8],
        /// The command.
        word: LeaseCommand,
    },
    /// Expires a shard's due leases and keys. Only nodes send this.
    Expire {
        /// A key of the shard.
        key: &'a [u8],
    },
    /// Lists the last keys with a prefix in one shard, in descending order, or runs a [tree query](Self::is_tree_query).
    Last {
        /// The prefix, which must determine the shard, as `{room}/` does.
        prefix: &'a [u8],
        /// Only keys strictly before this one.
        before: Option<&'a [u8]>,
        /// The most records to return.
        limit: u32,
        /// The most bytes of keys and values to return. At least one record is returned if any exists.
        bytes_max: u32,
    },
}

impl<'a> Operation<'a> {
    /// The key that decides the shard; `None` for a scan, which concerns a whole group.
    pub fn key(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Get { key }
            | Self::Put { key, .. }
            | Self::Append { key, .. }
            | Self::Delete { key, .. }
            | Self::Transact { key, .. }
            | Self::Conclude { key, .. }
            | Self::Lease { key, .. }
            | Self::Expire { key }
            | Self::Last { prefix: key, .. } => Some(key),
            Self::Scan { .. } => None,
        }
    }

    /// The bytes of its keys and values: what counts against a batch's limit.
    pub fn payload_bytes(&self) -> usize {
        match *self {
            Self::Get { key }
            | Self::Delete { key, .. }
            | Self::Conclude { key, .. }
            | Self::Lease { key, .. }
            | Self::Expire { key } => key.len(),
            Self::Transact { key, step, .. } => key.len() + step.len(),
            Self::Put { key, value, .. } | Self::Append { key, value, .. } => key.len() + value.len(),
            Self::Scan { prefix, after, start, .. } => {
                prefix.len() + start.len() + after.map_or(0, <[u8]>::len)
            }
            Self::Last { prefix, before, .. } => prefix.len() + before.map_or(0, <[u8]>::len),
        }
    }

    /// The lowest cluster level at which all nodes can decode this operation.
    pub fn level(&self) -> FormatLevel {
        match self {
            Self::Transact { .. } if self.is_tree_command() => FormatLevel::TREES,
            Self::Last { .. } if self.is_tree_query() => FormatLevel::TREES,
            Self::Put { expect, .. } | Self::Append { expect, .. } | Self::Delete { expect, .. } => {
                if matches!(expect, WritePrecondition::Exactly { .. }) {
                    FormatLevel::SPACES
                } else {
                    FormatLevel::FIRST
                }
            }
            Self::Get { .. } | Self::Scan { .. } => FormatLevel::FIRST,
            Self::Transact { .. }
            | Self::Conclude { .. }
            | Self::Lease { .. }
            | Self::Expire { .. }
            | Self::Last { .. } => FormatLevel::SPACES,
        }
    }

    /// Whether it can increase the stored data.
    pub fn adds_data(&self) -> bool {
        matches!(
            self,
            Self::Put { .. }
                | Self::Append { .. }
                | Self::Transact { adds_data: true, .. }
                | Self::Lease { word: LeaseCommand::Grant { .. }, .. }
        )
    }

    /// Whether clients may send it, and not only nodes.
    pub fn is_for_callers(&self) -> bool {
        !self.is_internal()
            || self.is_tree_command()
            || matches!(self, Self::Lease { word: LeaseCommand::KeepAlive(_), .. })
    }

    /// Whether it acts on a shard's internal records of leases and transactions.
    pub fn is_internal(&self) -> bool {
        matches!(
            self,
            Self::Transact { .. } | Self::Conclude { .. } | Self::Lease { .. } | Self::Expire { .. }
        )
    }

    /// Whether it carries a write to a tree. This enum is released and cannot grow, so trees use forms that earlier builds refuse.
    pub fn is_tree_command(&self) -> bool {
        matches!(self, Self::Transact { step: [TREE_COMMAND_MARK, ..], .. })
    }

    /// Whether it carries a read of a tree.
    pub fn is_tree_query(&self) -> bool {
        matches!(self, Self::Last { limit: 0, before: Some(_), .. })
    }

    /// Whether it changes nothing, and so never enters the log.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Get { .. } | Self::Scan { .. } | Self::Last { .. })
    }
}

/// A write's session and sequence number in one shard, which make it take effect once.
///
/// The session keeps replies from `lowest_open` up; a client counts from 1 for each shard and never reuses a
/// sequence. Invariant: `1 <= lowest_open <= sequence`.
///
/// The session of an [idempotency key](ClientSessionId::is_named) holds just that write. Its sequence is not a counter but a digest
/// of the request, which detects the same key with a different request, and equals `lowest_open`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, bincode::Decode)]
pub struct SessionStamp {
    /// The session.
    pub client: ClientSessionId,
    /// This write's number.
    pub sequence: Sequence,
    /// The lowest number whose answer the client still waits for.
    pub lowest_open: Sequence,
}

/// A command in a group's log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Command<'a> {
    /// A write; answered with an [`OperationResult`].
    Write(Write<'a>),
    /// Assigns initial shards to this group. It starts to serve those that it never held, and leaves the others unchanged.
    /// Answered with a [`ShardLifecycleResult`](crate::ShardLifecycleResult).
    Own {
        /// The lease.
        shards: ShardSet,
        /// The epoch of the bootstrap.
        epoch: Epoch,
    },
    /// A step of a shard's move; answered with a [`ShardLifecycleResult`](crate::ShardLifecycleResult).
    Move(MoveCommand<'a>),
    /// A write in a space other than `default`; answered like any write.
    WriteIn {
        /// The space of the write's key.
        space: SpaceId,
        /// The write.
        write: Write<'a>,
    },
    /// The controller's list of spaces has changed; answered with a [`ShardLifecycleResult`](crate::ShardLifecycleResult).
    /// Each such command, the same again included, also frees a bounded number of keys of dropped spaces.
    Spaces(GroupKnownSpaces),
}

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Write<'a> {
    /// The shard of the operation's key.
    pub shard: ShardId,
    /// `None` only if the caller accepts at-least-once semantics.
    pub stamp: Option<SessionStamp>,
    /// Never a read.
    pub operation: Operation<'a>,
}

/// A key with its value and counters.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Record<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The key's version.
    pub version: Version,
    /// The shard's revision at the key's last change.
    pub revision: Revision,
}

/// The reply to an executed operation.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Reply<'a> {
    /// `Get`: the current value.
    Value {
        /// The bytes.
        value: &'a [u8],
        /// The key's version.
        version: Version,
        /// The shard's revision at the key's last change.
        revision: Revision,
    },
    /// `Put` and `Append`: done.
    Written {
        /// The key's version after the write; 1 where the write created it.
        version: Version,
        /// The shard's revision after the write.
        revision: Revision,
        /// The value's length after the write, in bytes.
        length: u64,
    },
    /// `Delete`: done.
    Deleted {
        /// The shard's revision after the write.
        revision: Revision,
    },
    /// `Scan`: records in ascending key order. `Last`: in descending order.
    Page {
        /// The records.
        records: Vec<Record<'a>>,
        /// Whether more keys of the range follow the last record.
        more: bool,
    },
    /// `Scan` over all shards: one group's part of a page. A merged page is complete only if each shard appears in exactly
    /// one part; during a move, a shard may appear in none or in two.
    Share {
        /// The shards that the group serves, and that `records` come from.
        shards: ShardSet,
        /// The records.
        records: Vec<Record<'a>>,
        /// Whether more keys of the range follow the last record.
        more: bool,
    },
    /// `Transact` and `Conclude`: the transaction's status in this shard.
    Transaction {
        /// The status.
        standing: ShardTransactionStatus,
        /// The shard's revision by then.
        revision: Revision,
    },
    /// `Lease`: the state of a lease. An ended lease has no time left.
    Lease {
        /// The lease.
        lease: LeaseId,
        /// Its TTL.
        ttl_ms: u64,
        /// Its remaining time.
        left_ms: u64,
    },
    /// `Expire`, and `Lease` commands that delete keys.
    Released {
        /// Whether some are left.
        more: bool,
    },
}

/// The result of one operation.
pub type OperationResult<'a> = Result<Reply<'a>, Error>;

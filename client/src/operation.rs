//! The operations of [`Client::batch`](crate::Client::batch) and the replies of all calls, as owned values.

use bytes::Bytes;
use proto::request::item::{Operation as Item, Record};
use proto::{Code, OperationResult, Revision, Version, WritePrecondition};
use std::sync::Arc;
use std::time::Duration;
use trees::layout::TreeRoot;
use trees::{TreeOutcome, TreePage, TreeRefusal};

/// The overhead of an operation in a batch, in addition to its keys and values: stamp, tags and lengths, rounded up.
const OVERHEAD_BYTES: usize = 64;

/// One operation of a batch. Clones share their bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation(pub(crate) AnyBatchOperation);

/// The batch items that nodes also build, plus the reads that only clients send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AnyBatchOperation {
    Item(Item),
    Last {
        prefix: Bytes,
        before: Option<Bytes>,
        limit: u32,
        bytes_max: u32,
    },
    /// One item for each key, all in one call; never empty. The first key selects the node.
    Gets(Arc<[Bytes]>),
}

impl Operation {
    /// Reads a value.
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self(AnyBatchOperation::Item(Item::Get { key: copy_to_bytes(key) }))
    }

    /// Creates or replaces a value if `expect` holds.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, expect: WritePrecondition) -> Self {
        Self(AnyBatchOperation::Item(Item::Put {
            key: copy_to_bytes(key),
            value: copy_to_bytes(value),
            expect,
        }))
    }

    /// Appends to a value if `expect` holds; an absent key counts as empty.
    pub fn append(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, expect: WritePrecondition) -> Self {
        Self(AnyBatchOperation::Item(Item::Append {
            key: copy_to_bytes(key),
            value: copy_to_bytes(value),
            expect,
        }))
    }

    /// Removes a key if `expect` holds.
    pub fn delete(key: impl AsRef<[u8]>, expect: WritePrecondition) -> Self {
        Self(AnyBatchOperation::Item(Item::Delete { key: copy_to_bytes(key), expect }))
    }

    /// Its first item in a batch.
    pub(crate) fn as_wire(&self) -> proto::Operation<'_> {
        match &self.0 {
            AnyBatchOperation::Item(item) => item.to_wire(),
            AnyBatchOperation::Gets(keys) => proto::Operation::Get { key: &keys[0] },
            AnyBatchOperation::Last { prefix, before, limit, bytes_max } => proto::Operation::Last {
                prefix,
                before: before.as_deref(),
                limit: *limit,
                bytes_max: *bytes_max,
            },
        }
    }

    /// All its items in a batch.
    pub(crate) fn wire_items(&self) -> impl Iterator<Item = proto::Operation<'_>> {
        let further = self.further_keys().iter().map(|key| proto::Operation::Get { key });
        std::iter::once(self.as_wire()).chain(further)
    }

    pub(crate) fn item_count(&self) -> usize {
        1 + self.further_keys().len()
    }

    fn further_keys(&self) -> &[Bytes] {
        if let AnyBatchOperation::Gets(keys) = &self.0 { &keys[1..] } else { &[] }
    }

    /// The operation's share of a batch's byte limit. A scan includes its requested page size, so a few large pages fill a
    /// batch.
    pub(crate) fn bytes_in_batch(&self) -> usize {
        let page = match self.0 {
            AnyBatchOperation::Item(Item::Scan { bytes_max, .. })
            | AnyBatchOperation::Last { bytes_max, .. } => bytes_max as usize,
            _ => 0,
        };
        page + self.wire_items().map(|item| OVERHEAD_BYTES + item.payload_bytes()).sum::<usize>()
    }
}

pub(crate) fn copy_to_bytes(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

/// A stored value with its version and revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The bytes.
    pub bytes: Bytes,
    /// The key's version, from 1.
    pub version: Version,
    /// The shard's revision at the key's last change.
    pub revision: Revision,
}

impl Value {
    /// The condition that a key is unchanged since it was read as `found`, or is still absent if `found` is `None`.
    pub fn unchanged(found: Option<&Self>) -> WritePrecondition {
        found.map_or(WritePrecondition::Absent, |Self { version, revision, .. }| WritePrecondition::Exactly {
            version: *version,
            revision: *revision,
        })
    }
}

/// A write that took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The key's version after the write; 1 if the write created the key.
    pub version: Version,
    /// The shard's revision after the write.
    pub revision: Revision,
    /// The value's length after the write, in bytes.
    pub length: u64,
}

/// A removal that took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The shard's revision after the removal.
    pub revision: Revision,
}

/// The reply to one operation of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// [`Operation::get`]: the value, `None` where the key does not exist.
    Value(Option<Value>),
    /// [`Operation::put`] and [`Operation::append`].
    Written(Written),
    /// [`Operation::delete`].
    Deleted(Deleted),
}

/// Any reply, including those that public batches cannot request. `LeaseRenewed` holds the lease's TTL.
#[derive(Debug)]
pub(crate) enum AnyOperationReply {
    Item(Reply),
    Page {
        records: Vec<Record>,
        more: bool,
    },
    LeaseRenewed(Duration),
    /// For each key of [`AnyBatchOperation::Gets`], the result of its read; `None` if that failed.
    Values(Vec<Option<Option<Value>>>),
    TreeOutcome(Result<TreeOutcome, TreeRefusal>),
    TreePage(Box<TreePage>),
}

impl AnyOperationReply {
    /// The shard's revision after a write.
    pub(crate) fn revision(&self) -> Option<Revision> {
        match self {
            Self::Item(Reply::Written(written)) => Some(written.revision),
            Self::Item(Reply::Deleted(deleted)) => Some(deleted.revision),
            Self::Item(Reply::Value(_))
            | Self::Page { .. }
            | Self::LeaseRenewed(_)
            | Self::Values(_)
            | Self::TreeOutcome(_)
            | Self::TreePage(_) => None,
        }
    }

    /// The replies to several gets, which share the memory of `message`; `None` if all of them failed.
    pub(crate) fn from_get_results(results: &[OperationResult<'_>], message: &Bytes) -> Option<Self> {
        let found = |result: &OperationResult<'_>| match *result {
            Ok(proto::Reply::Value { value, version, revision }) => {
                Some(Some(Value { bytes: message.slice_ref(value), version, revision }))
            }
            Err(proto::Error { code: Code::NotFound, .. }) => Some(None),
            Ok(_) | Err(_) => None,
        };
        let values: Vec<_> = results.iter().map(found).collect();
        values.iter().any(Option::is_some).then_some(Self::Values(values))
    }

    /// The reply, copied out of its `message` unless it is a tree's page; `None` where it does not answer `operation`.
    pub(crate) fn from_wire(operation: &Operation, reply: proto::Reply<'_>, message: &Bytes) -> Option<Self> {
        use proto::Operation::{Append, Delete, Get, Last, Lease, Put, Scan, Transact};
        Some(match (operation.as_wire(), reply) {
            (Get { .. }, proto::Reply::Value { value, version, revision }) => {
                Self::Item(Reply::Value(Some(Value { bytes: copy_to_bytes(value), version, revision })))
            }
            (Put { .. } | Append { .. }, proto::Reply::Written { version, revision, length }) => {
                Self::Item(Reply::Written(Written { version, revision, length }))
            }
            (Delete { .. }, proto::Reply::Deleted { revision }) => {
                Self::Item(Reply::Deleted(Deleted { revision }))
            }
            (Transact { .. }, reply) => Self::TreeOutcome(TreeOutcome::from_reply(&reply)?),
            (read @ Last { prefix, .. }, reply) if read.is_tree_query() => {
                Self::TreePage(Box::new(TreePage::decode(TreeRoot::parse(prefix)?, &reply, message)?))
            }
            (Scan { .. } | Last { .. }, proto::Reply::Page { records, more }) => {
                Self::Page { records: records.into_iter().map(owned_record).collect(), more }
            }
            (Lease { .. }, proto::Reply::Lease { ttl_ms, .. }) => {
                Self::LeaseRenewed(Duration::from_millis(ttl_ms))
            }
            _ => return None,
        })
    }
}

/// Panics on a reply that [`AnyOperationReply::from_wire`] has already ruled out.
pub(crate) fn panic_on_unexpected_reply(answer: &impl std::fmt::Debug) -> ! {
    unreachable!("an answer of another kind is a fault of its attempt: {answer:?}")
}

fn owned_record(proto::Record { key, value, version, revision }: proto::Record<'_>) -> Record {
    Record { key: copy_to_bytes(key), value: copy_to_bytes(value), version, revision }
}

//! Compares these types with the released ones, whose derived encodings define the bytes.

use crate::{
    BatchReply, BatchRequest, Command, DecodedStep, EncodedStep, Item, Operation, ReceiptChange, Reply,
    StepReceipt, Write, WriteMode, encode_step,
};
use proto::request::{RequiredPermission, item};
use proto::{
    ClientSessionId, Consistency, Epoch, FormatLevel, GroupKnownSpaces, KeyExpiry, KeyMutation, LeaseCommand,
    LeaseId, MoveCommand, MoveStep, Record, Revision, Sequence, SessionStamp, ShardId, ShardSet,
    ShardTransactionPart, ShardTransactionStatus, SpaceId, TransactionId, TransactionResolutionMessage,
    TransactionStep, Version, WritePrecondition, decode, encode,
};

const STAMP: SessionStamp =
    SessionStamp { client: ClientSessionId(9), sequence: Sequence(5), lowest_open: Sequence(4) };

fn owned_operations() -> Vec<item::Operation> {
    use item::Operation::{Append, Conclude, Delete, Expire, Get, Lease, Put, Scan, Transact};
    let exactly = WritePrecondition::Exactly { version: Version(3), revision: Revision(700) };
    let key = || "key".into();
    vec![
        Get { key: key() },
        Put { key: key(), value: "value".into(), expect: WritePrecondition::Any },
        Append { key: key(), value: "value".into(), expect: exactly },
        Delete { key: key(), expect: WritePrecondition::Present },
        Scan { prefix: key(), after: Some("a".into()), start: "st".into(), limit: 7, bytes_max: 900 },
        Transact { key: key(), adds_data: true, step: vec![1, 2].into() },
        Transact { key: key(), adds_data: false, step: "".into() },
        Transact { key: key(), adds_data: true, step: vec![0xA2, 1, 0].into() },
        Conclude {
            key: key(),
            transaction: TransactionId(1 << 100),
            word: TransactionResolutionMessage::Ask,
        },
        Lease { key: key(), word: LeaseCommand::Grant { ttl_ms: 9_000 } },
        Lease { key: key(), word: LeaseCommand::KeepAlive(LeaseId(4)) },
        Expire { key: key() },
    ]
}

fn released_operations(owned: &[item::Operation]) -> Vec<proto::Operation<'_>> {
    let last = |before: Option<&'static [u8]>, limit| proto::Operation::Last {
        prefix: b"{t}",
        before,
        limit,
        bytes_max: 900,
    };
    let mut all = Vec::from_iter(owned.iter().map(item::Operation::to_wire));
    all.extend([last(None, 0), last(Some(b"q"), 0), last(Some(b"q"), 1)]);
    all
}

/// Each released operation converts and decodes to one with the same bytes and the same rules.
#[test]
fn released_operations_keep_their_bytes_and_rules() {
    let owned = owned_operations();
    for operation in &owned {
        assert_eq!(Operation::from(operation), Operation::from(&operation.to_wire()));
    }
    for old in released_operations(&owned) {
        let (new, bytes) = (Operation::from(&old), encode(&old));
        assert_eq!(encode(&new), bytes);
        assert_eq!(decode(&bytes), Ok(new.clone()));
        assert_eq!(matches!(new, Operation::TreeQuery(_)), old.is_tree_query());
        assert_eq!(matches!(new, Operation::TreeCommand(_)), old.is_tree_command());
        assert_eq!(
            (new.key(), new.payload_bytes(), new.level(), new.is_read(), new.adds_data(), new.is_internal()),
            (old.key(), old.payload_bytes(), old.level(), old.is_read(), old.adds_data(), old.is_internal()),
        );
        let permission = RequiredPermission::for_operation("s", &old, KeyExpiry::Forever);
        assert_eq!(format!("{:?}", new.required_permission("s")), format!("{permission:?}"));
    }
}

/// After any change to one byte of its fields, or any truncation, an operation means what it means to the released decoder.
#[test]
fn damaged_operations_decode_as_released() {
    let check = |bytes: &[u8]| {
        let released = decode::<proto::Operation<'_>>(bytes).map(|old| Operation::from(&old));
        assert_eq!(decode(bytes), released, "{bytes:?}");
    };
    for bytes in released_operations(&owned_operations()).iter().map(encode) {
        for at in 2..bytes.len() {
            check(&bytes[..at]);
            let mut changed = bytes.clone();
            for byte in 0..=u8::MAX {
                changed[at] = byte;
                check(&changed);
            }
        }
    }
}

/// A batch has the released bytes, and the decoder's limit on memory admits one of the smallest items.
#[test]
fn batches_keep_their_bytes() {
    let (deadline_ms, consistency, request_id) = (900, Consistency::Follower, 7);
    for stamp in [None, Some(STAMP)] {
        let items = vec![proto::Item { stamp, operation: proto::Operation::Get { key: b"" } }; 1_000];
        let bytes = encode(&proto::BatchRequest { deadline_ms, consistency, request_id, items });
        let items = vec![Item { stamp, operation: Operation::get(b"") }; 1_000];
        let batch = BatchRequest { deadline_ms, consistency, request_id, items };
        assert_eq!(encode(&batch), bytes);
        assert_eq!(decode(&bytes), Ok(batch));
    }
}

/// Each released reply converts both ways, and keeps its bytes.
#[test]
fn replies_keep_their_bytes() {
    let (version, revision) = (Version(3), Revision(700));
    let records = vec![Record { key: b"key", value: b"value", version, revision }];
    for old in [
        proto::Reply::Value { value: b"value", version, revision },
        proto::Reply::Written { version, revision, length: 5 },
        proto::Reply::Deleted { revision },
        proto::Reply::Page { records: records.clone(), more: true },
        proto::Reply::Share { shards: ShardSet::from_iter([ShardId(2)]), records, more: false },
        proto::Reply::Transaction { standing: ShardTransactionStatus::Committed, revision },
        proto::Reply::Lease { lease: LeaseId(4), ttl_ms: 9, left_ms: 8 },
        proto::Reply::Released { more: true },
    ] {
        let new = Reply::from(old.clone());
        assert_eq!(new.clone().into_released(), Some(old.clone()));
        assert_eq!(
            encode(&BatchReply { answers: vec![Ok(new)], lag_ms: 6 }),
            encode(&proto::BatchReply { answers: vec![Ok(old)], lag_ms: 6 })
        );
    }
}

/// Each command has the bytes of its released form.
#[test]
fn commands_keep_their_bytes() {
    let (shard, stamp, epoch) = (ShardId(7), Some(STAMP), Epoch(1));
    let write = proto::Write { shard, stamp, operation: proto::Operation::Expire { key: b"k" } };
    let write_in =
        |space| Command::Write(Write { space, shard, stamp, operation: Operation::Expire { key: b"k" } });
    let shards = ShardSet::from_iter([shard]);
    let step = MoveCommand { shard, epoch, step: MoveStep::Thaw };
    let known = GroupKnownSpaces::new(SpaceId(3), [SpaceId(2)]);
    for (new, old) in [
        (write_in(SpaceId::DEFAULT), proto::Command::Write(write.clone())),
        (write_in(SpaceId(300)), proto::Command::WriteIn { space: SpaceId(300), write }),
        (Command::Own { shards: shards.clone(), epoch }, proto::Command::Own { shards, epoch }),
        (Command::Move(step.clone()), proto::Command::Move(step)),
        (Command::Spaces(known.clone()), proto::Command::Spaces(known)),
        (Command::AdvanceTime, proto::Command::Own { shards: ShardSet::default(), epoch: Epoch(0) }),
        (Command::Barrier, proto::Command::Own { shards: ShardSet::default(), epoch }),
    ] {
        let bytes = encode(&old);
        assert_eq!(encode(&new), bytes);
        assert_eq!(decode(&bytes), Ok(new));
    }
}

/// The options of a step precede its released message and set its level. Only a commit may have them.
#[test]
fn golden_step_options() {
    let effect =
        KeyMutation { space: SpaceId::DEFAULT, key: b"k", value: Some(b"v"), stay: KeyExpiry::Forever };
    let part = ShardTransactionPart { effects: vec![effect], ..Default::default() };
    let commit = TransactionStep::CommitTogether { part: part.clone(), others: Vec::new() };
    let prepare = TransactionStep::Prepare { transaction: TransactionId(1), part, decider: ShardId(1) };
    let change = StepReceipt::Change(ReceiptChange { stamp: STAMP, expected: None, next: Some(b"r") });
    let message = encode(&commit);
    for (receipt, mode, prefix, level) in [
        (StepReceipt::None, WriteMode::Replace, vec![], 2),
        (StepReceipt::None, WriteMode::Append, vec![0xAC], 5),
        (StepReceipt::ClientStamp, WriteMode::Replace, vec![0xA7, 0], 5),
        (change, WriteMode::Append, vec![0xA7, 1, 9, 5, 4, 0, 1, 1, b'r', 0xAC], 5),
    ] {
        let mut bytes = Vec::new();
        encode_step(&commit, &receipt, mode, &mut bytes);
        assert_eq!(bytes, [prefix.clone(), message.clone()].concat());
        assert_eq!(EncodedStep(&bytes).level(), FormatLevel(level));
        let decoded = DecodedStep { step: commit.clone(), receipt, mode, message: &message };
        assert_eq!(EncodedStep(&bytes).decode(), Ok(decoded));
        assert!((0..bytes.len()).all(|length| EncodedStep(&bytes[..length]).decode().is_err()));
        let mut prepared = Vec::new();
        encode_step(&prepare, &receipt, mode, &mut prepared);
        assert_eq!(EncodedStep(&prepared).decode().is_ok(), prefix.is_empty());
    }
}

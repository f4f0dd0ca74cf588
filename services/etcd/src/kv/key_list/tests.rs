//! Streamed lists of a tree in memory.

use super::*;
use crate::exchange::{ResponsePiece, ResponseSink};
use crate::framing::MessageBuffer;
use crate::kv::range::filter_and_sort;
use crate::pages::PageSource;
use access::{MemoryClass, RequestMemory};
use client::tree::{Instruction, KeyRange, TreeCommand, TreeError, TreeRefusal};
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::future::ready;
use trees::fuzzing::{MemoryShard, ROOT};
use trees::layout::TreeRoot;
use trees::{PURGE_DELAY_MS, TreeQuery};

const KEYS: usize = 24;
const ENCODINGS: [Encoding; 2] = [Encoding::Protobuf, Encoding::Json];

/// Happens once, after the first page with values was read.
type Fault = fn(&mut MemoryShard, &mut TreePage) -> Result<(), TreeRefusal>;

struct Fixture {
    shard: Mutex<MemoryShard>,
    fault: Mutex<Option<Fault>>,
    all: Vec<KeyValue>,
    at: HistoryPosition,
    memory: RequestMemory,
}

#[derive(Default)]
struct ReceivedBytes(Mutex<Vec<u8>>);

impl Fixture {
    /// Each order differs, and has ties.
    fn new(memory_bytes: usize) -> Self {
        let mut shard = MemoryShard::default();
        for n in (0..KEYS).map(|n| n * 7).chain((0..KEYS / 2).map(|n| n * 5)) {
            let (key, value) = (format!("k{}", n % KEYS), vec![n as u8 % 3; n % 5 * 60]);
            write(&mut shard, Instruction::Put { key: key.as_bytes(), value: &value, lease: Some(0) });
        }
        let kind = QueryKind::Range { range: KeyRange::ALL, at: None, limit: u64::MAX, counts_all: false };
        let page = shard
            .answer(&proto::encode(&TreeQuery { kind, has_values: true, cursor: None }), u32::MAX)
            .unwrap();
        Self {
            shard: Mutex::new(shard),
            fault: Mutex::new(None),
            at: HistoryPosition::end_of(page.state.revision),
            all: entries(page).map(KeyValue::from).collect(),
            memory: RequestMemory::with_capacity(memory_bytes),
        }
    }

    /// Also checks that the message is complete if, and only if, the call succeeds.
    async fn list(&self, request: RangeRequest, encoding: Encoding) -> Result<RangeResponse, Status> {
        let (account, sink) = (self.memory.account("test", MemoryClass::Read), ReceivedBytes::default());
        let reader = PageReader::new(self, &account, None);
        let list = KeyList::measure(&reader, request, self.at).await?;
        let sent = list.into_response(encoding, None).send(&sink, account.empty()).await;
        let mut buffer = MessageBuffer::new(encoding, 1 << 20);
        buffer.push(&sink.0.into_inner());
        let message = buffer.take().unwrap();
        assert_eq!((message.is_some(), buffer.len() == 0), (sent.is_ok(), sent.is_ok()));
        sent.map(|()| encoding.decode(message.unwrap()).unwrap())
    }
}

impl PageSource for Fixture {
    fn page<'f>(&'f self, query: &'f TreeQuery<'f>, _: u32) -> BoxFuture<'f, Result<TreePage, TreeError>> {
        assert!((1..=self.memory.capacity()).contains(&self.memory.held_bytes()), "a page is reserved");
        let mut shard = self.shard.lock();
        let mut page = shard.answer(&proto::encode(query), 600).unwrap();
        let fault = self.fault.lock().take_if(|_| query.has_values);
        let result = fault.map_or(query.kind.check(&page.state), |fault| fault(&mut shard, &mut page));
        Box::pin(ready(result.map(|()| page).map_err(TreeError::Refused)))
    }
}

impl ResponseSink for ReceivedBytes {
    fn send(&self, piece: ResponsePiece) -> BoxFuture<'_, Result<(), Status>> {
        self.0.lock().extend_from_slice(&piece.bytes);
        Box::pin(ready(Ok(())))
    }
}

fn write(shard: &mut MemoryShard, instruction: Instruction<'_>) -> u64 {
    shard
        .apply(TreeRoot::parse(ROOT).unwrap(), &TreeCommand::Transaction(vec![instruction]))
        .unwrap()
        .revision
}

fn delete_and_compact(shard: &mut MemoryShard, then_ms: u64) -> Result<(), TreeRefusal> {
    let revision = write(shard, Instruction::Delete(KeyRange::ALL));
    shard.apply(TreeRoot::parse(ROOT).unwrap(), &TreeCommand::Compact(revision))?;
    shard.advance(then_ms);
    Ok(())
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

/// With any order, filter and limit, a streamed list equals a whole one, although a sort holds only a few keys at a time.
#[tokio::test]
async fn a_streamed_list_equals_a_whole_one() {
    let tree = Fixture::new(8_000);
    for (sort_target, sort_order) in (0..5).flat_map(|target| [(target, 1), (target, 2)]) {
        for (limit, min_mod_revision, keys_only) in
            [(0, 0, false), (9, 0, false), (0, 12, true), (9, 12, false), (1, 0, true), (0, 99, false)]
        {
            let request =
                RangeRequest { sort_target, sort_order, limit, min_mod_revision, keys_only, ..all_keys() };
            let mut kvs = tree.all.clone();
            filter_and_sort(&mut kvs, &request);
            kvs.truncate(if limit > 0 { limit as usize } else { KEYS });
            let expected = RangeResponse { header: None, kvs, more: limit > 0, count: KEYS as i64 };
            for encoding in ENCODINGS {
                assert_eq!(tree.list(request.clone(), encoding).await.unwrap(), expected, "{request:?}");
            }
        }
    }
    let counted =
        tree.list(RangeRequest { count_only: true, sort_order: 2, ..all_keys() }, Encoding::Json).await;
    assert_eq!(counted, Ok(RangeResponse { count: KEYS as i64, ..Default::default() }));
}

/// Whatever happens to the tree meanwhile, a list has all keys of its revision, or its message stays incomplete.
#[tokio::test]
async fn a_list_is_right_or_fails() {
    let faults: [(Fault, Option<Status>); 6] = [
        (|shard, _| delete_and_compact(shard, 0), None),
        (|_, _| Err(TreeRefusal::NotServing), None),
        (|shard, _| delete_and_compact(shard, PURGE_DELAY_MS), Some(Status::COMPACTED)),
        (
            |_, page| {
                page.state.incarnation += 1;
                Ok(())
            },
            Some(Status::COMPACTED),
        ),
        (
            |_, page| {
                page.rows.pop();
                Ok(())
            },
            Some(LIST_CHANGED),
        ),
        (
            |_, page| {
                page.rows[0].entry.value = vec![0; 999].into();
                Ok(())
            },
            Some(LIST_CHANGED),
        ),
    ];
    for (fault, error) in faults {
        for encoding in ENCODINGS {
            let tree = Fixture::new(64 << 20);
            *tree.fault.lock() = Some(fault);
            let listed = tree.list(all_keys(), encoding).await.map(|response| response.kvs);
            assert_eq!(listed, error.clone().map_or(Ok(tree.all), Err));
        }
    }
}

/// Far more lists than have room are all served, sorted ones among them.
#[tokio::test]
async fn simultaneous_lists_take_turns() {
    let tree = Fixture::new(16 << 20);
    let lists =
        (0..60).map(|n| tree.list(RangeRequest { sort_order: n % 3, ..all_keys() }, Encoding::Protobuf));
    for listed in join_all(lists).await {
        assert_eq!(listed.unwrap().kvs.len(), KEYS);
    }
    assert_eq!((tree.memory.held_bytes(), tree.memory.usage()[0].refusals), (0, 0));
}

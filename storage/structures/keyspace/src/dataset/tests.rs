use super::RedisDatasetKind;
use super::key_copy::{KeyCopy, require_complete};
use super::key_reader::KeyReader;
use super::metadata::split_library_writes;
use crate::fake_store::FakeStore;
use crate::functions::catalog::{CATALOG_KEY, library_key};
use crate::gc_marker::decode_marker_entry;
use crate::head::KeyHeadRecord;
use crate::key_layout::{KeyLayout, encode_head_key};
use crate::placeholder::Placeholder;
use crate::read_cache::{ReadCache, ReadRequest};
use crate::receipts::record::{PopReceipt, RECEIPT_PREFIX};
use crate::reply::Reply;
use crate::view::{PendingWrite, TxnView, item_key_prefix};
use client::ClusterTime;
use dataset_testing::{MemoryView, list_sorted};
use futures_util::TryStreamExt;
use service_host::RestoreGap;
use service_host::dataset::{DatasetKind, Expiry, Item, ItemFilter, Selection, ViewTime};
use std::sync::{Arc, Mutex};

/// The time of a [`FakeStore`].
const NOW_MS: u64 = 1_000;

fn store_after(lines: &str) -> FakeStore {
    let mut store = FakeStore::default();
    for line in lines.split("; ") {
        assert!(!matches!(store.run_command_line(line), Reply::Error(_)), "{line:.60}");
    }
    store
}

fn snapshot(store: &FakeStore, time_ms: u64) -> MemoryView {
    let mut view = MemoryView::default();
    for ((_, key), value) in store.0.iter() {
        view.insert("redis", key, value);
    }
    view.time = ViewTime { unix_ms: time_ms, cluster_ms: time_ms };
    view.retain_needed(&RedisDatasetKind::new("redis"), None);
    view
}

async fn list(view: &MemoryView, dataset: &str) -> Vec<Item> {
    let selection = Selection { dataset: dataset.to_owned(), items: ItemFilter::All };
    list_sorted(&RedisDatasetKind::new("redis"), view, &selection).await
}

async fn print(view: &MemoryView, key: &str) -> String {
    let (kind, item) = (RedisDatasetKind::new("redis"), Item { name: key.into(), ..Item::default() });
    let parts: Vec<_> = kind.read_item(view, "0", &item).try_collect().await.unwrap();
    String::from_utf8(parts.concat()).unwrap()
}

fn apply(store: &mut FakeStore, view: &mut TxnView<'_>) {
    let records = Arc::make_mut(&mut store.0);
    for (at, write) in view.take_changes() {
        match write.value {
            Some(value) => records.insert(at, value),
            None => records.remove(&at),
        };
    }
}

/// Restores a key at `time_ms`, and checks that nothing shows before the last step.
async fn restore(backup: &MemoryView, (from, to): (&str, &str), store: &mut FakeStore, time_ms: u64) {
    let (kind, mut heads) = (RedisDatasetKind::new("redis"), ReadCache::default());
    let database = kind.database("0").unwrap();
    let reads = database.head_keys(to.as_bytes()).into_iter().map(|place| ReadRequest::Key((0, place)));
    heads.insert_results(store.serve_reads(reads.collect(), &Mutex::default()));
    let gap = RestoreGap::new(backup.time.cluster_ms..time_ms, backup.time.unix_ms..time_ms);
    let source = KeyReader::open(backup, database).await.unwrap().require_key(from.as_bytes()).await.unwrap();
    let mut view = TxnView::new(&heads, ClusterTime::from_exact_ms(time_ms));
    let mut copy = KeyCopy::begin(&mut view, to.as_bytes(), source, &gap);
    let before = list(&snapshot(store, time_ms), "0").await;
    while copy.copy_portion(&mut view, 512 << 10).await.unwrap() {
        apply(store, &mut view);
        assert_eq!(list(&snapshot(store, time_ms), "0").await, before);
    }
    assert!(copy.source.is_complete());
    copy.finish(&mut view).unwrap();
    apply(store, &mut view);
}

/// Commands that build the key `k` in each layout.
fn layouts() -> Vec<String> {
    let (long, large) = ("n".repeat(3_000), "v".repeat(600_000));
    let many = Vec::from_iter((0..2_500).map(|number| number.to_string())).join(" ");
    vec![
        "set k v".to_owned(),
        format!("set k {}", "v".repeat((1 << 20) - 16)),
        "setrange k 2000000 end".to_owned(),
        format!("rpush k {many} {large}; lpop k 600"),
        format!("sadd k {many} {long} {large}"),
        format!("zadd k 1 a inf b 2 {long}"),
        format!("hset k z 1 a {large} {long} 3; hpexpire k 5000 fields 2 z {long}"),
        format!(
            "xadd k 1-1 f {large}; xadd k 2-1 f v; xgroup create k g 0; xreadgroup group g c count 1 streams k >"
        ),
    ]
}

/// Clients read the same under a short or a long name, and a later restore has the same digest and the remaining TTL.
#[tokio::test]
async fn every_layout_comes_back() {
    for lines in layouts() {
        let mut original = store_after(&format!("{lines}; pexpire k 9000"));
        let (backup, dump) = (snapshot(&original, NOW_MS), original.run_command_line("dump k"));
        for name in ["k".to_owned(), "k".repeat(1_500)] {
            let mut store = store_after(&format!("sadd {name} later"));
            restore(&backup, ("k", &name), &mut store, NOW_MS).await;
            assert!(store.run_command_line(&format!("dump {name}")) == dump, "{lines:.40}");
            restore(&backup, ("k", &name), &mut store, 50_000).await;
            let wanted =
                Item { name: name.into(), expiry: Expiry::At(59_000), ..list(&backup, "0").await.remove(0) };
            assert_eq!(list(&snapshot(&store, 50_000), "0").await, [wanted], "{lines:.40}");
        }
    }
}

/// A sweep that has begun to remove a deleted collection takes nothing from the restored one, and a replaced one gets a marker.
#[tokio::test]
async fn a_late_sweep_spares_restored_items() {
    for damage in ["del k", "sadd k later"] {
        let mut store = store_after("sadd k a b");
        let (backup, records) = (snapshot(&store, NOW_MS), store.0.len());
        store.run_command_line(damage);
        restore(&backup, ("k", "k"), &mut store, 2_000).await;
        let (_, place, id) =
            store.0.iter().find_map(|((_, key), value)| decode_marker_entry(key, value)).unwrap();
        Arc::make_mut(&mut store.0).retain(|(_, key), _| !key.starts_with(&item_key_prefix(&place, id)));
        assert_eq!(list(&snapshot(&store, 2_000), "0").await, list(&backup, "0").await);
        assert_eq!(store.0.len(), records + 1);
    }
}

/// What had expired, was deleted or was only watched is no part of a backup.
#[tokio::test]
async fn only_live_data_is_listed() {
    let store = store_after(
        "set old v px 5; sadd gone a; del gone; hset all f v; hpexpire all 5 fields 1 f; hset k a 1 b 2; hpexpire k 5 fields 1 a",
    );
    let mut backup = snapshot(&store, 2_000);
    backup.insert("redis", encode_head_key(b"watched"), Placeholder { id: 1, renewed_ms: 0 }.encode());
    assert_eq!(list(&backup, "0").await, list(&snapshot(&store_after("hset k b 2"), 2_000), "0").await);
    assert_eq!(print(&backup, "k").await, "{\"field\":\"b\",\"value\":\"2\"}\n");
}

/// Jobs whose pops were not yet delivered return to their queue in order, also if that was empty.
#[tokio::test]
async fn undelivered_elements_return() {
    for (lines, wanted) in [("rpush k c", "rpush k a b c d e"), ("del k", "rpush k a b d e")] {
        let (mut backup, mut store) = (snapshot(&store_after(lines), NOW_MS), FakeStore::default());
        for (id, element) in ["a", "e", "b", "d"].into_iter().enumerate() {
            let receipt =
                PopReceipt { is_left: element < "c", list: "k".into(), items: vec![element.into()] };
            let key = [RECEIPT_PREFIX, format!("{id:032x}/").as_bytes(), &encode_head_key(b"k")].concat();
            backup.insert("redis", key, receipt.encode());
        }
        restore(&backup, ("k", "k"), &mut store, NOW_MS).await;
        assert_eq!(
            store.run_command_line("lrange k 0 -1"),
            store_after(wanted).run_command_line("lrange k 0 -1")
        );
        assert_eq!(list(&snapshot(&store, NOW_MS), "0").await, list(&backup, "0").await);
    }
}

/// A long key of level 2 is found, and has one head afterwards.
#[tokio::test]
async fn a_legacy_head_is_replaced() {
    let name = "k".repeat(1_500);
    let mut store =
        FakeStore(Arc::new([((0, KeyLayout::Verbatim.head_key(name.as_bytes())), "sold".into())].into()));
    restore(&snapshot(&store, NOW_MS), (&name, &name), &mut store, NOW_MS).await;
    assert_eq!(store.0.values().filter_map(KeyHeadRecord::decode).count(), 1);
    assert_eq!(print(&snapshot(&store, NOW_MS), &name).await, "old");
}

/// A collection that lacks items says so, and is refused.
#[tokio::test]
async fn an_incomplete_key_is_marked() {
    let mut store = store_after("sadd k a b");
    require_complete(&list(&snapshot(&store, NOW_MS), "0").await[0]).unwrap();
    Arc::make_mut(&mut store.0).pop_last();
    let key = list(&snapshot(&store, NOW_MS), "0").await.remove(0);
    assert_eq!(key.summary, "set of 1 member, incomplete");
    assert!(require_complete(&key).unwrap_err().message.contains("only a part of the Redis key k"));
}

/// What all databases share belongs to none of them.
#[tokio::test]
async fn shared_metadata_is_a_dataset_of_its_own() {
    let mut view = MemoryView::default();
    view.insert("redis.settings", "settings", r#"{"events":"xE","policies":{"3":"allkeys-lru"}}"#);
    view.insert("redis", "library/{functions}", r#"{"libraries":{"cart":[]}}"#);
    view.insert("redis", "library/{functions}/cart", "source");
    assert_eq!(RedisDatasetKind::new("redis").list_datasets(&view).await.unwrap(), ["shared", "0", "3"]);
    for (dataset, names) in [("shared", "functions/cart settings"), ("0", ""), ("3", "settings")] {
        let listed = Vec::from_iter(list(&view, dataset).await.into_iter().map(|item| item.name));
        assert_eq!(listed.join(&b' '), names.as_bytes());
    }
}

/// Deletions of many libraries stay within a transaction's limits. The catalog goes last, and until then they are listed.
#[tokio::test]
async fn many_libraries_are_deleted_in_steps() {
    for (bytes_max, longest) in [(1 << 20, 1_000), (3_000, 100)] {
        let sources = (1_000..3_500_u32).map(|number| library_key(number.to_string().as_bytes()));
        let keys = sources.chain([CATALOG_KEY.to_vec()]);
        let writes = keys.map(|key| ((0, key), PendingWrite { value: None, expires_at_ms: 0 }));
        let batches = split_library_writes(writes.collect(), bytes_max);
        assert_eq!(batches.iter().map(Vec::len).max(), Some(longest));
        assert_eq!(
            batches.iter().flatten().position(|((_, key), _)| key.as_slice() == CATALOG_KEY),
            Some(2_500)
        );
    }
    let mut view = MemoryView::default();
    view.insert("redis", CATALOG_KEY, r#"{"libraries":{"cart":[]}}"#);
    assert_eq!(list(&view, "shared").await[0].name, b"functions/cart");
}

//! Staged values against an in-memory store, whose time is 1,000 ms.

use crate::events::EventFlags;
use crate::fake_store::{FakeStore, new_unit, split_command};
use crate::gc_marker::decode_marker_entry;
use crate::key_layout::{encode_head_key, split_item_key};
use crate::rdb::dump_to_commands;
use crate::read_cache::ReadCache;
use crate::reply::Reply;
use crate::view::TxnView;
use bytes::Bytes;
use client::{ClusterTime, Revision, Value, Version};
use std::collections::BTreeSet;

/// A store in which `k` is a set, and the id of a stage for that key.
fn store_with_stage() -> (FakeStore, u64) {
    let mut store = FakeStore::default();
    store.run_command_line("sadd k old");
    let Reply::Bulk(id) = store.run_command_line("stagekey k begin") else { panic!("it begins") };
    (store, super::parse_id(&id).unwrap())
}

/// When each marker is due, and for which id.
fn markers(store: &FakeStore) -> Vec<(u64, u64)> {
    let markers = store.0.iter().filter_map(|((_, key), value)| decode_marker_entry(key, value));
    markers.map(|(due_ms, _, id)| (due_ms, id)).collect()
}

/// After each step the key has its old value, no event is published, and the sweep would find all that was written. The commit
/// replaces the value whole, even if steps have rewritten the collection.
#[test]
fn a_key_keeps_its_value_until_the_commit() {
    let values = [
        "rpush k a b",
        "sadd k a b",
        "zadd k 1 a 2 b",
        "hset k b 1 a 2;hpexpire k 9000 fields 1 a",
        "xadd k 1 a b;xadd k 2 c d;xgroup create k g 0;xreadgroup group g c streams k >;xdel k 2",
    ];
    for (lines, rewrites) in values.into_iter().flat_map(|lines| [(lines, false), (lines, true)]) {
        let (mut plain, (mut store, id)) = (FakeStore::default(), store_with_stage());
        for line in lines.split(';') {
            plain.run_command_line(line);
        }
        let Reply::Bulk(payload) = plain.run_command_line("dump k") else { panic!("the key exists") };
        plain.run_command_line("del k");
        let before = store.clone();
        for command in dump_to_commands(&Bytes::from("k"), &payload).unwrap() {
            let unit =
                new_unit(&[[split_command(&format!("stagekey k apply {id}")), command.clone()].concat()]);
            let step = store.execute_prepared(&unit, |view| {
                view.settings.events = EventFlags::parse(b"KA").unwrap();
                view.rewrites.extend(rewrites.then(|| (0, encode_head_key(b"k"))));
            });
            assert!(step.viewed.events.is_empty());
            let expected = plain.execute_without_commit(&[command], &BTreeSet::new());
            assert_eq!(store.commit_execution(step), plain.commit_execution(expected), "{lines}");
            assert_eq!(store.dry_run("dump k").replies, before.dry_run("dump k").replies, "{lines}");
            for (_, key) in store.0.keys().filter(|at| !before.0.contains_key(*at)) {
                let (_, owner, _) = split_item_key(key).expect("a step adds no head");
                assert!(markers(&store).iter().any(|(_, marked)| *marked == owner), "{lines}");
            }
        }
        assert_eq!(store.run_command_line(&format!("stagekey k commit {id} 5000")), Reply::OK);
        plain.run_command_line("pexpire k 5000");
        assert!(matches!(store.run_command_line(&format!("stagekey k abort {id}")), Reply::Error(_)));
        for read in ["dump k", "pttl k"] {
            assert_eq!(store.run_command_line(read), plain.run_command_line(read), "{lines}");
        }
    }
}

/// A step keeps what the same commit has written to the key. A refused one changes nothing, and an abort frees the items at once.
#[test]
fn steps_spare_the_current_value() {
    let (mut store, id) = store_with_stage();
    let step = |command: &str| format!("stagekey k apply {id} {command}");
    let commands =
        ["sadd k new".to_owned(), step("rpush k a"), step("sadd k b")].map(|line| split_command(&line));
    let execution = store.execute_without_commit(&commands, &BTreeSet::new());
    store.commit_execution(execution);
    for command in ["sadd k b", "rpush k", "rpush other a", "set k a"] {
        let refused = store.dry_run(&step(command));
        assert!(
            matches!(refused.replies[0], Reply::Error(_)) && refused.viewed.changes.is_empty(),
            "{command}"
        );
    }
    let (_, list) = markers(&store)[1];
    assert_eq!(markers(&store), [(3_301_000, id), (3_301_001, list)]);
    assert_eq!(store.run_command_line(&format!("stagekey k abort {id}")), Reply::OK);
    assert_eq!(markers(&store), [(1_000, list)]);
    assert!(matches!(store.run_command_line(&format!("stagekey k commit {id} 0")), Reply::Error(_)));
    assert_eq!(store.run_command_line("scard k"), Reply::Integer(2));
}

/// A stage ends when the sweep claims its marker or `FLUSHDB` removes that, also between a step's reads and its commit.
#[test]
fn a_stage_depends_on_its_marker() {
    let (store, id) = store_with_stage();
    let (marker, _) = store.0.last_key_value().unwrap();
    for (marker_version, is_open) in [(Some(1), true), (Some(2), false), (None, false)] {
        let mut cache = ReadCache::default();
        for (at, bytes) in store.0.iter() {
            let version = if at == marker { marker_version } else { Some(1) };
            let value =
                version.map(|it| Value { bytes: bytes.clone(), version: Version(it), revision: Revision(1) });
            cache.insert_key(at.clone(), value);
        }
        let mut view = TxnView::new(&cache, ClusterTime::from_exact_ms(1_000));
        assert_eq!(view.open_stage(b"k", id).is_ok(), is_open);
        assert!(view.heads.contains(marker));
    }
}

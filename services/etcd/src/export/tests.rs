//! The snapshot's bytes, and exports of a changing tree. `tests/clients/etcd/migration.py` restores exports into a real etcd.

use super::snapshot::{EtcdSnapshotWriter, ExportedUsers};
use super::{hash_password_file, write_snapshot};
use crate::messages::KeyValue;
use access::etcd::{KeyRangeAccess, KeyRangePermission, ROOT};
use client::tree::{KeyRange, TreeCommand};
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;

fn snapshot_bytes(keys: &[KeyValue], lease: i64, revision: u64, users: &ExportedUsers) -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("snapshot.db");
    let mut snapshot = EtcdSnapshotWriter::create(&file).unwrap();
    for kv in keys {
        snapshot.add_key(kv).unwrap();
    }
    snapshot.add_lease(lease, 600).unwrap();
    snapshot.finish(revision, users).unwrap().0.append_and_commit("").unwrap();
    fs::read(file).unwrap()
}

/// The bytes are those of a snapshot that etcd restores: three levels of pages, values above a page, an ended lease, and users.
#[test]
fn the_snapshot_format_is_fixed() {
    let keys = Vec::from_iter((0..1_000_usize).map(|n| KeyValue {
        key: format!("{n:04}").into(),
        create_revision: 2,
        mod_revision: 2 + n as i64 * 7 % 100,
        version: 3,
        value: vec![b'x'; n * 37 % 5_000].into(),
        lease: [0, 7, -8][n % 3],
    }));
    let hash = "$2b$04$....................../dCAsp4PpJoDgv6BeaLP6BKrXlBV1oi";
    let mut users = ExportedUsers { root_password_hash: Some(hash.into()), ..Default::default() };
    users.directory.is_enabled = true;
    for name in ["app", ROOT] {
        users.directory.users.entry(name.into()).or_default().roles.insert(name.into());
    }
    let permission =
        KeyRangePermission { access: KeyRangeAccess::ReadWrite, key: "a".into(), range_end: "c".into() };
    users.directory.roles.insert("app".into(), vec![permission]);
    assert_eq!(users.names_without_password(), ["app"]);
    let bytes = snapshot_bytes(&keys, 7, 1 << 45, &users);
    assert_eq!(bytes.len(), 3_608_576 + 32);
    assert_eq!(
        common::hex::encode(&bytes[3_608_576..]),
        "c1ccf87ffc9039334074d253cc18e82f0857a8e6ed774997bce6b546875dd60f"
    );
}

/// An export has one revision and counts the later ones. If the tree is replaced, it fails and keeps the previous file.
#[tokio::test(flavor = "multi_thread")]
async fn an_export_has_one_revision() {
    let node = EmbeddedNode::start(Box::new(crate::service()), EmbeddedNodeOptions::default()).await;
    let (gateway, tree, users) = (node.gateway(), node.tree(), ExportedUsers::default());
    gateway.read_all().await;
    let (value, mut keys) = ("x".repeat(200_000), Vec::new());
    for (key, lease, revision) in [("b", -1_i64, 2), ("a", 5, 3)] {
        tree.execute(&TreeCommand::GrantLease { lease, ttl_ms: 600_000 }).await.unwrap();
        gateway.call("kv/put", json!({"key": key, "value": value, "lease": lease})).await;
        let (key, value) = (key.into(), value.clone().into());
        keys.insert(
            0,
            KeyValue { key, create_revision: revision, mod_revision: revision, version: 1, value, lease },
        );
    }
    let state = tree.state().await.unwrap();
    tree.execute(&TreeCommand::RevokeLease(5)).await.unwrap();
    tree.delete(KeyRange::ALL).await.unwrap();

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("snapshot.db");
    let summary = write_snapshot(&tree, &state, &users, &file).await.unwrap();
    assert_eq!((summary.revision, summary.leases, summary.missed_revisions), (4, 2, 2));

    let state = tree.state().await.unwrap();
    let loader = tree.begin_load(1, true).await.unwrap();
    assert!(write_snapshot(&tree, &tree.state().await.unwrap(), &users, &file).await.is_err());
    loader.finish(state.revision, None).await.unwrap();
    assert!(write_snapshot(&tree, &state, &users, &file).await.is_err());

    assert!(fs::read(&file).unwrap() == snapshot_bytes(&keys, -1, 4, &users), "the snapshots differ");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
}

/// A byte order mark, a line end or UTF-16 does not become part of root's password.
#[tokio::test]
async fn a_password_file_from_windows_is_read() {
    let (file, text) = (tempfile::NamedTempFile::new().unwrap(), "\u{feff}pä ss\r\n");
    for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        fs::write(file.path(), bytes).unwrap();
        assert!(bcrypt::verify("pä ss", &hash_password_file(file.path()).await.unwrap()).unwrap());
    }
}

/// Any tree but ZooKeeper's can be exported.
#[test]
fn znodes_are_not_exported() {
    for (tree, is_accepted) in [("etcd-events", true), ("zookeeper", false)] {
        let command = <super::EtcdExportArgs as clap::Args>::augment_args(clap::Command::new("export"));
        assert_eq!(command.try_get_matches_from(["export", "file", "--tree", tree]).is_ok(), is_accepted);
    }
}

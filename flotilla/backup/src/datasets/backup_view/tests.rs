//! Views of backups that the tests write file by file.

use super::*;
use crate::datasets::selector::Selector;
use crate::format::draft::PartialBackupGuard;
use crate::format::manifest::{BackupFileContents, BaseBackupRef, FORMAT_WITH_FILES};
use crate::format::packs::PackWriter;
use crate::format::parts::{BackupPartWriter, FileChecksum};
use crate::observer::Silent;
use crate::store::stream::write_file;
use key_files::backup_entry::EntrySortKey;
use kvserver::service::SpaceJson;
use service_host::dataset::{Expiry, ItemFilter, Selection};

/// A shard, a key of the space `billing`, and its value unless it is deleted.
type TestEntry<'a> = (u32, &'a str, Option<&'a str>);

/// It spans several segments of an encrypted file.
fn blob(number: u8) -> Blob {
    Blob { id: format!("{number:032x}").parse().unwrap(), length: 100_000 }
}

fn write_pack(folder: &BackupPath, index: usize, blobs: &[u8]) -> FileChecksum {
    let scratch = tempfile::tempdir().unwrap();
    let mut pack = PackWriter::new(&BackupPath::from(scratch.path()));
    for &number in blobs {
        pack.append_chunk(blob(number).id, 0, &vec![number; 100_000]).unwrap();
    }
    let bytes = std::fs::read(scratch.path().join(&pack.finish_files().unwrap()[0].name)).unwrap();
    let name = format!("chunks-{index}");
    FileChecksum { sha256: write_file(&folder.join(&name), &bytes).unwrap(), name }
}

fn write_backup(path: &BackupPath, base: Option<&str>, entries: &[TestEntry<'_>], packs: &[&[u8]]) {
    let draft = PartialBackupGuard::new(path).unwrap();
    let mut parts = BackupPartWriter::new(draft.folder());
    for &(shard, key, value) in entries {
        let place = EntrySortKey { shard, space: 1, key: key.into(), ..EntrySortKey::default() };
        let held = value.map(|it| KeyOrSequenceValue::Key {
            value: it.into(),
            version: 2,
            stay: BackupKeyExpiry::Until(9),
        });
        parts.append_entry(&BackupEntryOrTombstone { place, held }).unwrap();
    }
    let parts = parts.finish_files().unwrap();
    let packs = Vec::from_iter(
        packs.iter().enumerate().map(|(index, blobs)| write_pack(draft.folder(), index, blobs)),
    );
    let names = |files: &[FileChecksum]| Vec::from_iter(files.iter().map(|file| file.name.clone()));
    let manifest = BackupManifest {
        format: FORMAT_WITH_FILES,
        id: path.file_name(),
        since: base.map(|name| BaseBackupRef { id: name.into(), folder: name.into() }),
        spaces: vec![SpaceJson { id: 1, name: "billing".into(), ..SpaceJson::default() }],
        parts: names(&parts),
        files: Some(BackupFileContents { bytes: 0, packs: names(&packs) }),
        ..BackupManifest::default()
    };
    draft.commit_backup(&manifest, [parts, packs].concat()).unwrap();
}

async fn open_whole(path: &BackupPath) -> Result<BackupView, Error> {
    BackupView::open(path, &SelectorSet::default(), &Silent).await
}

/// A view has the latest state of the selected keys, in order across shards.
#[tokio::test]
async fn a_view_merges_its_chain() {
    let folder = tempfile::tempdir().unwrap();
    let root = BackupPath::from(folder.path());
    let entries =
        [(0, "a/3", Some("old")), (0, "b", Some("other")), (1, "a/1", Some("")), (1, "a/2", Some("gone"))];
    write_backup(&root.join("full"), None, &entries, &[]);
    write_backup(&root.join("next"), Some("full"), &[(0, "a/3", Some("new")), (1, "a/2", None)], &[]);
    let selection = Selection { dataset: "billing".into(), items: ItemFilter::Prefix("a/".into()) };
    let selectors =
        SelectorSet { selectors: vec![Selector::Dataset { kind: "space", selection }], new_name: None };
    let view = BackupView::open(&root.join("next"), &selectors, &Silent).await.unwrap();
    let record = |key: &str, value: &'static str| ViewRecord {
        key: key.into(),
        value: value.into(),
        version: 2,
        expiry: Expiry::At(9),
    };
    let all: Vec<_> = view.scan("billing", b"").try_collect().await.unwrap();
    assert_eq!(all, [record("a/1", ""), record("a/3", "new")]);
    assert_eq!(view.get("billing", b"a/3").await.unwrap(), Some(record("a/3", "new")));
    for (space, key) in [("billing", "a/"), ("billing", "a/2"), ("missing", "a/3")] {
        assert_eq!(view.get(space, key.as_bytes()).await.unwrap(), None);
    }
}

/// A wrong passphrase, a damaged part and a broken chain are refused by name.
#[tokio::test]
async fn unreadable_chains_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str, passphrase: &str| {
        BackupPath::from(folder.path()).join(name).with_passphrase(Some(passphrase.into()))
    };
    write_backup(&path("full", "right"), None, &[(0, "a", Some("1"))], &[]);
    write_backup(&path("next", "right"), Some("full"), &[], &[]);
    let refusal =
        async |passphrase: &str| open_whole(&path("next", passphrase)).await.err().unwrap().to_string();
    assert!(refusal("wrong").await.contains("another passphrase"));
    std::fs::write(folder.path().join("full/part-00001.gz"), "damage").unwrap();
    assert!(refusal("right").await.contains("part-00001.gz is damaged"));
    std::fs::remove_dir_all(folder.path().join("full")).unwrap();
    assert!(refusal("right").await.contains("builds on"));
}

/// Each chunk is found in any pack of the chain, also out of order, and a lost pack costs only its own chunks.
#[tokio::test]
async fn chunks_are_read_one_by_one() {
    for passphrase in [None, Some("secret".to_owned())] {
        let folder = tempfile::tempdir().unwrap();
        let root = BackupPath::from(folder.path()).with_passphrase(passphrase);
        write_backup(&root.join("full"), None, &[], &[&[2, 3], &[4], &[6, 7], &[8, 1]]);
        write_backup(&root.join("next"), Some("full"), &[], &[&[5, 9]]);
        std::fs::remove_file(folder.path().join("full/chunks-1")).unwrap();
        let view = open_whole(&root.join("next")).await.unwrap();
        view.verify_blobs(&[blob(7)]).await.unwrap();
        assert_eq!(view.chunks.searched_packs(), 2, "one pack of each backup");
        for number in [9, 1, 7, 3, 2, 5, 6, 8] {
            assert!(view.read_chunk(blob(number), 0).await.unwrap() == vec![number; 100_000]);
        }
        assert!(view.verify_blobs(&[blob(4)]).await.unwrap_err().to_string().contains("chunks-1"));
        let pack = folder.path().join("full/chunks-0");
        let mut bytes = std::fs::read(&pack).unwrap();
        bytes[190_000] ^= 1;
        std::fs::write(pack, bytes).unwrap();
        view.verify_blobs(&[blob(2)]).await.unwrap();
        assert!(view.verify_blobs(&[blob(3)]).await.unwrap_err().to_string().contains("is damaged"));
    }
}

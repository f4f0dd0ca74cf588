//! A recorder without a cluster, which remembers what each of its points must hold.

use crate::check::check_backup;
use crate::format::inventory::for_each_key;
use crate::format::manifest::{BackupFileContents, BackupManifest, StoredBackup, merge_chain};
use crate::format::packs::PackWriter;
use crate::format::parts::{BackupPartWriter, FileChecksum};
use crate::observer::Silent;
use crate::points::folder::{NewPoint, PointFolder};
use crate::points::lookup::{ListedPoint, list_points};
use crate::store::path::BackupPath;
use key_files::backup_entry::{BackupEntryOrTombstone, BackupKeyExpiry, EntrySortKey, KeyOrSequenceValue};
use kvserver::service::SpaceJson;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use service_host::chunks::{self, Blob};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A midnight in 2020.
pub(super) const START_MS: u64 = 1_599_955_200_000;
const INTERVAL_MS: u64 = 200;

const CHUNK_SPACE: u32 = 1;
const FILE_SPACE: u32 = 2;

/// Values by space and key.
type ModelKeys = BTreeMap<(u32, Vec<u8>), Vec<u8>>;

pub(super) struct ModelRecorder {
    pub(super) path: BackupPath,
    pub(super) folder: PointFolder,
    pub(super) random: StdRng,
    pub(super) now_ms: u64,
    /// The fields that each new manifest starts from.
    pub(super) template: BackupManifest,
    pub(super) keys: ModelKeys,
    /// A space that is dropped now and then, without tombstones.
    last_space: u32,
    base_id: Option<String>,
    /// By the points' ids.
    history: BTreeMap<String, ModelKeys>,
}

impl ModelRecorder {
    pub(super) fn new(path: &BackupPath, rule: &str, seed: u64) -> Self {
        let interval = Duration::from_millis(INTERVAL_MS);
        Self {
            path: path.clone(),
            folder: PointFolder::open(
                path,
                Some("a"),
                Some(rule.parse().unwrap()),
                interval,
                Arc::new(Silent),
            )
            .unwrap(),
            random: StdRng::seed_from_u64(seed),
            now_ms: START_MS,
            template: BackupManifest { cluster_id: Some("a".into()), ..BackupManifest::default() },
            // With an unreadable owner, a point must have each blob that has a record.
            keys: [((FILE_SPACE, b"o/unreadable".to_vec()), Vec::new())].into(),
            last_space: 3,
            base_id: None,
            history: BTreeMap::new(),
        }
    }

    pub(super) fn list(&self) -> Vec<ListedPoint> {
        list_points(&self.path, &Silent).unwrap()
    }

    pub(super) async fn compact(&self, may_prune: bool) {
        self.folder.new_compaction().run_pass(&|| may_prune).await.unwrap();
    }

    /// Records `count` points with random changes.
    pub(super) async fn record(&mut self, count: usize) {
        for _ in 0..count {
            self.change_keys();
            let point = match self.folder.begin_point(self.now_ms, self.base_id.as_deref()).await.unwrap() {
                Some(point) => point,
                None => self.folder.begin_point(self.now_ms, None).await.unwrap().unwrap(),
            };
            let id = format!("{:x}", self.random.random::<u64>());
            self.write_point(point, &id);
            self.history.insert(id.clone(), self.keys.clone());
            (self.base_id, self.now_ms) = (Some(id), self.now_ms + INTERVAL_MS);
        }
    }

    /// Each of its points that remains passes `backup check`, and has the keys that it had.
    pub(super) async fn assert_points_unchanged(&self) {
        for point in self.list().iter().filter(|point| self.history.contains_key(&point.id)) {
            let path = self.path.with_address(&point.folder);
            assert_eq!(check_backup(&path, &Silent).await.unwrap().manifest.damage, None);
            let chain = StoredBackup::open_backup(path).unwrap().lock_with_ancestors().unwrap();
            let mut keys = ModelKeys::new();
            let visit = |space: &SpaceJson, key: &[u8], value: &[u8]| {
                keys.insert((space.id, key.to_vec()), value.to_vec());
            };
            for_each_key(&chain[0].manifest.spaces, merge_chain(&chain).unwrap(), visit).await.unwrap();
            assert_eq!(keys, self.history[&point.id], "{point:?}");
        }
    }

    pub(super) fn blob_count(&self) -> usize {
        self.keys.keys().filter(|(space, _)| *space == CHUNK_SPACE).count()
    }

    fn change_keys(&mut self) {
        self.last_space += u32::from(self.random.random_bool(0.1));
        self.keys.retain(|(space, _), _| match *space {
            FILE_SPACE => true,
            space => (space < FILE_SPACE || space == self.last_space) && self.random.random_bool(0.95),
        });
        for space in [0, 0, self.last_space] {
            self.keys
                .insert((space, vec![self.random.random_range(0..30)]), vec![self.random.random_range(0..3)]);
        }
        let id = format!("{:032x}", self.random.random::<u128>()).parse().unwrap();
        let (key, value) = chunks::encode_blob_record(Blob { id, length: 32 });
        self.keys.insert((CHUNK_SPACE, key.into_bytes()), value);
    }

    fn write_point(&self, point: NewPoint, id: &str) {
        let NewPoint { draft, position, since, base_lock: _base_lock } = point;
        let spaces = [
            (0, "default"),
            (CHUNK_SPACE, chunks::SPACE),
            (FILE_SPACE, "flotilla-files"),
            (self.last_space, "last"),
        ];
        let mut before = since.as_ref().map(|base| self.history[&base.id].clone()).unwrap_or_default();
        before.retain(|(space, _), _| spaces.iter().any(|(id, _)| id == space));
        let (mut parts, mut packs) = (BackupPartWriter::new(draft.folder()), PackWriter::new(draft.folder()));
        let changed =
            before.keys().chain(self.keys.keys()).filter(|it| before.get(*it) != self.keys.get(*it));
        for place in BTreeSet::from_iter(changed) {
            let value = self.keys.get(place).cloned();
            if let Some(blob) = value.as_ref().and_then(|value| chunks::parse_blob_record(&place.1, value)) {
                packs.append_chunk(blob.id, 0, blob.id.to_string().as_bytes()).unwrap();
            }
            let held = value.map(|value| KeyOrSequenceValue::Key {
                value,
                version: 1,
                stay: BackupKeyExpiry::Forever,
            });
            let place = EntrySortKey { space: place.0, key: place.1.clone(), ..EntrySortKey::default() };
            parts.append_entry(&BackupEntryOrTombstone { place, held }).unwrap();
        }
        let (parts, packs) = (parts.finish_files().unwrap(), packs.finish_files().unwrap());
        let names = |files: &[FileChecksum]| Vec::from_iter(files.iter().map(|file| file.name.clone()));
        let manifest = BackupManifest {
            id: id.to_owned(),
            taken_ms: self.now_ms,
            point: Some(position),
            since,
            keys: self.keys.len() as u64,
            spaces: spaces
                .map(|(id, name)| SpaceJson { id, name: name.into(), ..SpaceJson::default() })
                .into(),
            parts: names(&parts),
            files: Some(BackupFileContents { bytes: 32 * self.blob_count() as u64, packs: names(&packs) }),
            ..self.template.clone()
        };
        draft.commit_backup(&manifest, [parts, packs].concat()).unwrap();
    }
}

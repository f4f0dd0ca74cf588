//! Versions and delete markers: against a model, in races, and under faults.

use super::crashes::{for_each_step, interrupt};
use super::damage::owners;
use super::protection::{appender, is_forbidden};
use super::{
    BLOB_BYTES, any_node, check_nothing_remains, for_seeds, put, put_in_parts, read_after_collection, start,
    within,
};
use crate::faults::{FAULT_KINDS, inject_fault};
use crate::model::{path, read};
use crate::{SimulatedCluster, run, seeds, wait};
use bytes::Bytes;
use futures_util::future::join_all;
use service_objects::Versioning::{Enabled, Suspended};
use service_objects::{
    Attributes, Condition, DeletionOutcome, Error, INLINE_BYTES_MAX, ListRequest, ListedVersion, VersionId,
};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::join;
use tokio::time::timeout;

/// Newest first; a delete marker has no bytes.
type History = Vec<(VersionId, Option<Bytes>)>;

const ALWAYS: &Condition = &Condition::NONE;

async fn enable(cluster: &SimulatedCluster) {
    cluster.objects(1).set_versioning("bucket", Enabled).await.unwrap();
}

async fn put_blob(cluster: &SimulatedCluster, name: &str) -> (VersionId, Option<Bytes>) {
    let bytes = cluster.random_bytes(BLOB_BYTES);
    let info = put(&any_node(cluster), name, &bytes, ALWAYS).await.unwrap().info;
    (info.version_id().unwrap_or(VersionId::NULL), Some(bytes))
}

/// All versions and common prefixes, from pages of random sizes.
async fn list(cluster: &SimulatedCluster, delimiter: &str) -> (Vec<ListedVersion>, Vec<String>) {
    let (mut versions, mut prefixes, mut next, mut id) = (Vec::new(), Vec::new(), Some(String::new()), None);
    while let Some(after) = &next {
        let request = ListRequest { prefix: "", delimiter, after, limit: 1 + cluster.below(4) };
        let page = any_node(cluster).list_versions("bucket", &request, id).await.unwrap();
        assert!(page.entries.len() + page.prefixes.len() <= request.limit);
        (id, next) = (page.next_id(), page.next);
        versions.extend(page.entries);
        prefixes.extend(page.prefixes);
    }
    (versions, prefixes)
}

/// Reads every version after collection. Each file must be its latest version, and each blob must have one owner.
async fn read_histories(cluster: &SimulatedCluster) -> BTreeMap<String, History> {
    let (blobs, objects) = (cluster.settle().await, any_node(cluster));
    let mut histories = BTreeMap::<_, History>::new();
    for version in list(cluster, "").await.0 {
        let bytes = match objects.get_version(&path(&version.key), Some(version.id)).await {
            Err(Error::DeleteMarker { .. }) => None,
            found => Some(objects.read_all(&found.unwrap(), 1 << 20).await.unwrap()),
        };
        let history = histories.entry(version.key.clone()).or_default();
        assert_eq!(version.is_latest, history.is_empty());
        assert!(!version.is_latest || read(cluster, 1, &version.key).await.unwrap() == bytes);
        history.push((version.id, bytes));
    }
    let large = histories
        .values()
        .flatten()
        .flat_map(|(_, bytes)| bytes)
        .filter(|bytes| bytes.len() > INLINE_BYTES_MAX);
    assert_eq!((large.count(), owners(cluster).await.len()), (blobs, blobs));
    histories
}

/// Random writes, deletions and removals leave the histories that S3's rules predict, in each state of the bucket.
#[test]
fn histories_match_a_model() {
    for_seeds(seeds(4, 4), async |cluster| {
        let (objects, mut model) = (cluster.objects(1), BTreeMap::<String, History>::new());
        for versioning in [None, Some(Enabled), Some(Suspended), Some(Enabled), Some(Suspended)] {
            if let Some(versioning) = versioning {
                objects.set_versioning("bucket", versioning).await.unwrap();
            }
            for _ in 0..16 {
                let name = ["a", "a\u{1}", "a/b", "a/c", "b", "{c}"][cluster.below(6)];
                let history = model.entry(name.to_owned()).or_default();
                let added = match cluster.below(4) {
                    0 if !history.is_empty() => {
                        let (id, _) = history.remove(cluster.below(history.len()));
                        objects.delete_version(&path(name), Some(id), ALWAYS).await.unwrap();
                        continue;
                    }
                    1 => match objects.delete_version(&path(name), None, ALWAYS).await.unwrap() {
                        DeletionOutcome::Marker(id) => Some((id, None)),
                        _ => None,
                    },
                    _ => Some(put_blob(cluster, name).await),
                };
                assert_eq!(
                    added.as_ref().is_some_and(|(id, _)| *id != VersionId::NULL),
                    versioning == Some(Enabled)
                );
                history.retain(|(id, _)| versioning == Some(Enabled) || *id != VersionId::NULL);
                history.splice(..0, added);
            }
            model.retain(|_, history| !history.is_empty());
            assert!(read_histories(cluster).await == model);
            let (inside, outside): (Vec<_>, _) =
                list(cluster, "").await.0.into_iter().partition(|it| it.key.contains('/'));
            assert_eq!(
                list(cluster, "/").await,
                (outside, Vec::from_iter(inside.first().map(|_| "a/".to_owned())))
            );
        }
    });
}

/// Concurrent writers and removers of one key keep exactly the other versions, and a listing meanwhile shows the null one once.
#[test]
fn races_lose_no_version() {
    for_seeds(seeds(8, 8), async |cluster| {
        let null = put_blob(cluster, "a").await;
        enable(cluster).await;
        let write = async |number: usize| {
            let (id, bytes) = within(cluster, 30, put_blob(cluster, "a")).await;
            if number < 3 {
                return Some((id, bytes));
            }
            any_node(cluster).delete_version(&path("a"), Some(id), ALWAYS).await.unwrap();
            None
        };
        let (kept, (listed, _)) = join!(join_all((0..9).map(write)), within(cluster, 40, list(cluster, "")));
        assert_eq!(listed.iter().filter(|version| version.id == VersionId::NULL).count(), 1);
        let history = &read_histories(cluster).await["a"];
        assert!(history[3..] == [null] && kept.iter().flatten().all(|version| history.contains(version)));
    });
}

/// A marker that races with the deletion of its bucket either keeps the bucket or is undone.
#[test]
fn markers_keep_their_bucket() {
    for seed in 0..12 {
        run(async {
            let (cluster, path) = (&start(seed).await, path("a"));
            enable(cluster).await;
            let (one, other) = (cluster.objects(1), cluster.objects(2));
            let (marked, deleted) = join!(
                within(cluster, 40, one.delete_version(&path, None, ALWAYS)),
                other.delete_bucket("bucket")
            );
            assert_ne!(marked.is_ok(), deleted.is_ok());
            check_nothing_remains(cluster).await;
        });
    }
}

/// Wherever a replacement, a deletion and its undoing are interrupted, the first version stays.
#[test]
fn versions_survive_a_kill_at_each_step() {
    for_each_step(async |cluster, step| {
        let (objects, first) = (cluster.objects(1), put_blob(cluster, "a").await);
        enable(cluster).await;
        let work = async {
            let second = put(&objects, "a", b"second", ALWAYS).await?;
            objects.delete(&second.path, ALWAYS).await?;
            assert_eq!(objects.undelete(&second.path).await?.info, second.info);
            objects.delete_version(&second.path, second.info.version_id(), ALWAYS).await
        };
        let has_ended = interrupt(cluster, step, Box::pin(work)).await;
        assert!(read_histories(cluster).await["a"].last() == Some(&first));
        has_ended
    });
}

/// Objects whose extents are only in their version are adopted, read, tagged and made current again.
#[test]
fn objects_of_many_parts_have_versions() {
    for_seeds(0..1, async |cluster| {
        let (objects, path) = (cluster.objects(1), path("a"));
        let [old, new] = [(); 2].map(|()| [(); 17].map(|()| cluster.random_bytes(9)));
        put_in_parts(&objects, "a", &old).await;
        enable(cluster).await;
        put_in_parts(&objects, "a", &new).await;
        for id in [None, Some(VersionId::NULL)] {
            let tags = BTreeMap::from([("old".to_owned(), id.is_some().to_string())]);
            objects
                .set_version_attributes(&path, id, |attributes| attributes.tags.clone_from(&tags))
                .await
                .unwrap();
        }
        for (parts, tag) in [(new, "false"), (old, "true")] {
            assert_eq!(read_after_collection(cluster, "a").await.unwrap(), parts.concat());
            let object = objects.get(&path).await.unwrap();
            assert_eq!(object.attributes.tags["old"], tag);
            objects.delete_version(&path, object.info.version_id(), ALWAYS).await.unwrap();
        }
    });
}

/// Reverting to a public version leaves the file private, and a retry adds no version.
#[test]
fn a_reverted_file_inherits_no_acl() {
    for_seeds(0..1, async |cluster| {
        let (objects, path) = (cluster.objects(1), path("a"));
        enable(cluster).await;
        let private = Attributes::with_content_type("text/plain");
        let mut public = private.clone();
        public.headers.insert(Attributes::ACL_HEADER.to_owned(), "public-read".to_owned());
        let id = objects.put_bytes(&path, "old".into(), public).await.unwrap().info.version_id().unwrap();
        put_blob(cluster, "a").await;
        let reverted = objects.revert(&path, id).await.unwrap();
        assert_eq!(reverted.attributes, private);
        assert_eq!(objects.revert(&path, id).await.unwrap().info, reverted.info);
    });
}

/// A history stays as it is until the restore has written its current object. Other files do not wait.
#[tokio::test(start_paused = true)]
async fn a_half_restored_file_refuses_changes() {
    let cluster = &start(1).await;
    let (objects, client) = (cluster.objects(1), cluster.client(1).space(service_objects::SPACE));
    enable(cluster).await;
    let (id, _) = put_blob(cluster, "a").await;
    let copy = client.get("o/bucket/a").await.unwrap().unwrap().bytes;
    client.delete("o/bucket/a").await.unwrap();
    cluster.track_spaces(&[service_objects::SPACE, chunks::SPACE, chunks::RESTORE_SPACE]);
    for error in [
        objects.delete_version(&path("a"), None, ALWAYS).await.err(),
        objects.delete_version(&path("a"), Some(id), ALWAYS).await.err(),
        put(&objects, "a", b"new", ALWAYS).await.err(),
    ] {
        assert!(error.unwrap().to_string().contains("being restored"));
    }
    put(&objects, "b", b"new", ALWAYS).await.unwrap();
    client.put("o/bucket/a", copy).await.unwrap();
    assert_eq!(objects.delete(&path("a"), ALWAYS).await, Ok(true));
    put(&objects, "a", b"new", ALWAYS).await.unwrap();
}

/// A caller that only adds destroys no version, not even the null version below a marker.
#[test]
fn appenders_destroy_no_version() {
    for_seeds(0..1, async |cluster| {
        let (objects, appender) = (cluster.objects(1), cluster.objects(2).with_caller(&appender()));
        put_blob(cluster, "a").await;
        enable(cluster).await;
        assert!(is_forbidden(put(&appender, "a", b"new", ALWAYS).await.err().as_ref()));
        objects.delete(&path("a"), ALWAYS).await.unwrap();
        objects.set_versioning("bucket", Suspended).await.unwrap();
        let errors = [
            put(&appender, "a", b"new", ALWAYS).await.err(),
            appender.delete_version(&path("a"), Some(VersionId::NULL), ALWAYS).await.err(),
            appender.delete_version(&path("a"), None, ALWAYS).await.err(),
            appender.undelete(&path("a")).await.err(),
        ];
        assert!(errors.iter().all(|error| is_forbidden(error.as_ref())), "{errors:?}");
        enable(cluster).await;
        let first = put(&appender, "a", b"new", ALWAYS).await.unwrap();
        assert_eq!(put(&appender, "a", b"new", ALWAYS).await.unwrap().info, first.info);
    });
}

/// Giving up the current version leaves a marker, so that no older one passes for the file.
#[test]
fn damaged_versions_are_given_up_singly() {
    for_seeds(0..1, async |cluster| {
        enable(cluster).await;
        let (intact, _, (id, _)) =
            (put_blob(cluster, "a").await, put_blob(cluster, "a").await, put_blob(cluster, "a").await);
        let owners = owners(cluster).await;
        assert_eq!(owners[0].0, format!("bucket/a, version {id}"));
        for index in [0, 1, 0, 1] {
            cluster.objects(1).give_up(&owners[index].1).await.unwrap();
        }
        assert!(read_histories(cluster).await["a"] == [(id, None), intact]);
    });
}

/// Under every kind of fault, acknowledged versions stay in their order, removed ones stay away, and no blob leaks.
#[test]
fn random_faults_lose_no_version() {
    for seed in seeds(2, 1) {
        run(async {
            let config = chunks::Config {
                grace_ms: 30_000,
                scrub_interval_ms: 120_000,
                sweep_interval_ms: 120_000,
                ..Default::default()
            };
            let (cluster, is_over) = (&SimulatedCluster::with_config(seed, 5, config), Cell::new(false));
            cluster.objects(1).create_bucket("bucket").await.unwrap();
            enable(cluster).await;
            let nemesis = async {
                for kind in (0..6).map(|_| cluster.below(FAULT_KINDS)).chain(0..FAULT_KINDS) {
                    inject_fault(cluster, kind).await;
                }
                is_over.set(true);
            };
            let ((), clients) = join!(nemesis, join_all((0..4).map(|_| change_until(cluster, &is_over))));
            // Outlasts every pause.
            wait(50).await;
            let history = &read_histories(cluster).await["a"];
            for (kept, removed) in clients {
                assert!(history.iter().rev().filter(|version| kept.contains(version)).eq(&kept));
                assert!(history.iter().all(|(id, _)| !removed.contains(id)));
            }
        });
    }
}

/// Returns the acknowledged versions that must remain, oldest first, and those that must not.
async fn change_until(cluster: &SimulatedCluster, is_over: &Cell<bool>) -> (History, Vec<VersionId>) {
    let (mut kept, mut removed) = (History::new(), Vec::new());
    while !is_over.get() {
        let (objects, bytes) = (any_node(cluster), cluster.random_bytes(BLOB_BYTES));
        let change = async {
            match cluster.below(4) {
                0 if !kept.is_empty() => {
                    let (id, _) = kept.remove(cluster.below(kept.len()));
                    objects.delete_version(&path("a"), Some(id), ALWAYS).await?;
                    removed.push(id);
                }
                1 => match objects.delete_version(&path("a"), None, ALWAYS).await? {
                    DeletionOutcome::Marker(id) => kept.push((id, None)),
                    other => panic!("a deletion added no marker: {other:?}"),
                },
                _ => kept.push((
                    put(&objects, "a", &bytes, ALWAYS).await?.info.version_id().unwrap(),
                    Some(bytes),
                )),
            }
            Ok::<_, Error>(())
        };
        let is_acknowledged = timeout(Duration::from_secs(10), change).await == Ok(Ok(()));
        wait(if is_acknowledged { 2 } else { 1 }).await;
    }
    (kept, removed)
}

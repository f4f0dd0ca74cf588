//! The file namespace under races, crashes and lost replies. Every scenario ends by deleting all that is visible, after which
//! no key, blob record or chunk may remain.

mod crashes;
mod damage;
mod expiry;
mod listings;
mod memory;
mod protection;
mod quotas;
mod races;
mod restores;
mod uploads;
mod versions;

use crate::model::{path, read};
use crate::{SimulatedCluster, run};
use bytes::Bytes;
use service_objects::{
    Attributes, COMPLETED_UPLOAD_TTL, Condition, Error, Hashes, ListRequest, NewUpload, Object, ObjectPath,
    Objects, Part, Staged, Upload, UploadKind,
};
use std::time::Duration;
use tokio::time::{advance, sleep};

/// Larger than an inline object.
const BLOB_BYTES: usize = 5_000;

/// Runs `scenario` for each seed on three nodes that have the bucket `bucket`.
fn for_seeds(seeds: impl Iterator<Item = u64>, scenario: impl AsyncFn(&SimulatedCluster)) {
    for seed in seeds {
        run(async {
            let cluster = start(seed).await;
            scenario(&cluster).await;
            assert_eq!(cluster.cross_shard_transactions(), 0);
            check_nothing_remains(&cluster).await;
        });
    }
}

async fn start(seed: u64) -> SimulatedCluster {
    let cluster = SimulatedCluster::new(seed, 3);
    cluster.delay_reads();
    cluster.objects(1).create_bucket("bucket").await.unwrap();
    cluster
}

/// The namespace of a random node.
fn any_node(cluster: &SimulatedCluster) -> Objects {
    cluster.objects(1 + cluster.below(3) as u64)
}

/// Starts `work` after a random delay of less than `ms`.
async fn within<T>(cluster: &SimulatedCluster, ms: usize, work: impl Future<Output = T>) -> T {
    sleep(Duration::from_millis(cluster.below(ms) as u64)).await;
    work.await
}

async fn stage(objects: &Objects, path: &ObjectPath, bytes: &[u8]) -> Result<Staged, Error> {
    let mut writer = objects.stage(path, None, Hashes::Md5AndSha256).await?;
    writer.write(Bytes::copy_from_slice(bytes)).await?;
    writer.finish().await
}

/// Stores an object of several blobs.
pub(crate) async fn put_in_parts(objects: &Objects, name: &str, parts: &[Bytes]) {
    let (upload, mut listed) = (create(objects, name, UploadKind::Numbered).await, Vec::new());
    for (number, bytes) in (1..).zip(parts) {
        listed.push((number, put_part(objects, &upload, number, bytes).await.unwrap().md5));
    }
    objects.complete_parts(&upload, &service_objects::CompleteUploadRequest::new(listed)).await.unwrap();
}

async fn put(objects: &Objects, name: &str, bytes: &[u8], condition: &Condition) -> Result<Object, Error> {
    objects
        .put(&path(name), stage(objects, &path(name), bytes).await?, Attributes::default(), condition)
        .await
}

async fn create(objects: &Objects, name: &str, kind: UploadKind) -> Upload {
    objects.create_upload(NewUpload::new(path(name), kind)).await.unwrap()
}

async fn put_part(objects: &Objects, upload: &Upload, number: u32, bytes: &[u8]) -> Result<Part, Error> {
    objects.put_part(upload, number, stage(objects, &upload.path, bytes).await?).await
}

async fn put_at(objects: &Objects, upload: &Upload, offset: usize, bytes: &[u8]) -> Result<Upload, Error> {
    objects.put_part_at(upload, offset as u64, stage(objects, &upload.path, bytes).await?).await
}

/// Reads a file after two concurrent sweeps and the collection of all released blobs, so a wrong release shows.
async fn read_after_collection(cluster: &SimulatedCluster, name: &str) -> Option<Bytes> {
    let sweepers = [cluster.objects(2), cluster.objects(3)];
    tokio::try_join!(sweepers[0].sweep(), sweepers[1].sweep()).unwrap();
    cluster.settle().await;
    read(cluster, 2, name).await.unwrap()
}

/// Deletes all files and buckets, lets the uploads expire, and checks that the keys and the disks are empty. A blob must have
/// been released only once, too.
async fn check_nothing_remains(cluster: &SimulatedCluster) {
    let objects = cluster.objects(2);
    for bucket in objects.list_buckets("", 10).await.unwrap() {
        let all = ListRequest { limit: 10_000, ..ListRequest::default() };
        for entry in objects.list(&bucket.name, &all).await.unwrap().entries {
            let path = ObjectPath::new(&bucket.name, &entry.key).unwrap();
            assert_eq!(objects.delete(&path, &Condition::NONE).await, Ok(true));
        }
        for version in objects.list_versions(&bucket.name, &all, None).await.unwrap().entries {
            let path = ObjectPath::new(&bucket.name, &version.key).unwrap();
            objects.delete_version(&path, Some(version.id), &Condition::NONE).await.unwrap();
        }
        objects.delete_bucket(&bucket.name).await.unwrap();
    }
    objects.sweep().await.unwrap();
    cluster.check_no_blob_remains().await;
    // Idle nodes would take long to simulate a day.
    (1..=3).for_each(|node| cluster.kill(node));
    advance(COMPLETED_UPLOAD_TTL).await;
    cluster.restart_killed();
    cluster.objects(1).sweep().await.unwrap();
    assert_eq!(cluster.keys(service_objects::SPACE), []);
}

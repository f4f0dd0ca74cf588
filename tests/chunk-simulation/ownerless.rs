//! The release of blobs that have lost their owner, and the orders of events in which a blob only seems to have.

use crate::model::Model;
use crate::objects::put_in_parts;
use crate::{SimulatedCluster, wait};
use chunks::{Blob, RESTORE_SPACE};
use std::time::Duration;

/// Commits a blob that no file owns. If there is a `mention`, that space and key name it.
async fn commit_blob(cluster: &SimulatedCluster, mention: Option<(&str, &str)>) -> Blob {
    let mut writer = cluster.chunks(2).create(b"key", None).await.unwrap();
    writer.write(cluster.random_bytes(9)).await.unwrap();
    let (staged, transaction) = (writer.finish().await.unwrap(), cluster.client(2).transaction());
    let blob = staged.blob();
    let transaction = mention
        .into_iter()
        .fold(transaction, |it, (space, key)| it.space(space).put(key, proto::encode(&blob)));
    assert!(staged.commit_in(transaction).commit().await.unwrap().held);
    staged.committed();
    blob
}

/// The removal of the files' space frees their chunks, but not those of a service that has declared nothing.
#[tokio::test(start_paused = true)]
async fn a_removed_space_releases_its_blobs() {
    let cluster = SimulatedCluster::new(1, 3);
    cluster.track_spaces(&[chunks::SPACE, service_objects::SPACE, "other"]);
    let model = Model::new(&cluster).await;
    model.write_all(&cluster, 0..600, 5_000).await;
    let kept = commit_blob(&cluster, Some(("other", "owner"))).await;
    cluster.remove_space(service_objects::SPACE);
    cluster.wait_until("one chunk is left", async || cluster.files().len() == 1).await;
    assert!(cluster.files().keys().all(|file| file.contains(&kept.id.to_string())));
    assert_eq!(cluster.settle().await, 1);
}

/// A restore's blobs stay while it is unfinished, also if the searching node's map does not show it yet. They go when it is
/// abandoned. The files stay, and so does a blob that an unknown key among them names.
#[tokio::test(start_paused = true)]
async fn an_abandoned_restore_releases_its_blobs() {
    let cluster = SimulatedCluster::new(1, 3);
    cluster.track_spaces(&[chunks::SPACE, service_objects::SPACE, "other"]);
    let model = Model::new(&cluster).await;
    assert!(model.write(&cluster, 1, "a", Some(5_000)).await);
    wait(10).await;
    cluster.set_space_exists_unannounced(RESTORE_SPACE);
    commit_blob(&cluster, None).await;
    cluster.remove_space("other");
    wait(60).await;
    assert_eq!(cluster.settle().await, 2);
    let kept = commit_blob(&cluster, Some((service_objects::SPACE, "of-a-later-release"))).await;
    cluster.remove_space(RESTORE_SPACE);
    cluster.wait_until("two chunks are left", async || cluster.files().len() == 2).await;
    assert!(cluster.files().keys().any(|file| file.contains(&kept.id.to_string())));
    assert_eq!((cluster.settle().await, model.check_objects(&cluster).await), (2, 1));
}

/// A file that is written after the search has passed its name is not taken for ownerless, nor is an upload that completes then.
#[tokio::test(start_paused = true)]
async fn a_blob_that_gets_its_owner_during_the_search_stays() {
    let cluster = SimulatedCluster::new(1, 3);
    cluster.track_spaces(&[chunks::SPACE, service_objects::SPACE, "other"]);
    let (model, objects) = (Model::new(&cluster).await, cluster.objects(2));
    assert!(model.write(&cluster, 1, "first", Some(5_000)).await);
    wait(30).await;
    cluster.stall_next_read("blob/", Duration::from_secs(5));
    cluster.remove_space("other");
    wait(2).await;
    assert!(model.write(&cluster, 2, "late", Some(5_000)).await);
    put_in_parts(&objects, "parts", &[cluster.random_bytes(9_000)]).await;
    wait(60).await;
    assert_eq!(cluster.settle().await, 3);
    model.check_objects(&cluster).await;
}

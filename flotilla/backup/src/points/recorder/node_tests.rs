//! The recording loop, against a node in this process.

use super::attempt::PointRecorder;
use super::options::{RecordedPoint, RecorderEvent, RecorderOptions};
use super::record_points;
use crate::backup::node_disk::NodeDisk;
use crate::cluster::connector::{AdminCall, AdminOptions, AdminReply, Connector, Context};
use crate::error::Result;
use crate::format::manifest::{StoredBackup, merge_chain};
use crate::format::merge::SortedEntrySource;
use crate::observer::Silent;
use crate::points::lookup::list_points;
use crate::store::path::BackupPath;
use crate::store::s3::memory_store::MemoryS3Store;
use client::Client;
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};
use futures_util::future::LocalBoxFuture;
use service_host::RESTORE_SPACE;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use test_support::{TEST_TIMEOUT, in_time};

/// Reaches the only node, at this address. A recorder only reads admin routes.
struct SingleNodeConnector(String);

impl Connector for SingleNodeConnector {
    fn client_config(&self, _: Duration) -> Result<client::Config> {
        Ok(client::Config { seeds: vec![self.0.clone()], ..client::Config::default() })
    }

    fn connect(&self, _: Duration) -> LocalBoxFuture<'_, Result<Client>> {
        Box::pin(async move { Ok(Client::connect([self.0.as_str()]).await?.with_deadline(TEST_TIMEOUT)?) })
    }

    fn ready_node_first<'a>(
        &self,
        _: &'a reqwest::Client,
        nodes: Vec<String>,
        _: Duration,
    ) -> LocalBoxFuture<'a, Vec<String>> {
        Box::pin(std::future::ready(nodes))
    }

    fn send<'a>(
        &'a self,
        _: &'a AdminOptions,
        call: &'a AdminCall,
    ) -> LocalBoxFuture<'a, Result<AdminReply>> {
        Box::pin(async move {
            assert_eq!(call.method, reqwest::Method::GET);
            // This node has no pauses. A recorder heeds this one only while a restore is unfinished.
            if call.path == service_host::AutomationPauseList::PATH {
                let pause = serde_json::json!({"name": proto::CLIENTS_PAUSE, "reason": "restore"});
                return Ok(AdminReply::Success(
                    serde_json::json!({"is_supported": true, "pauses": [pause]}).to_string(),
                ));
            }
            let body = self.connect(TEST_TIMEOUT).await?.get_from_any_node(&call.path).await?;
            Ok(AdminReply::Success(String::from_utf8_lossy(&body).into_owned()))
        })
    }

    fn fetch_latest_epoch<'a>(&'a self, _: &'a AdminOptions) -> LocalBoxFuture<'a, Result<u64>> {
        Box::pin(std::future::ready(Ok(0)))
    }
}

async fn start_node(folder: &Path) -> (EmbeddedNode, Context, RecorderOptions) {
    let service = service_catalog::all_services().into_iter().find(|it| it.name() == "etcd").unwrap();
    let node = EmbeddedNode::start(service, EmbeddedNodeOptions::default()).await;
    node.client.space("default").put("first", "v").await.unwrap();
    let address = node.client.cluster().await.unwrap().nodes[0].http.clone();
    let options = RecorderOptions {
        folder: folder.into(),
        interval: Duration::from_millis(10),
        retention: None,
        count: Some(3),
        without_files: false,
        node_disk: NodeDisk::default(),
    };
    (node, Context::new(Arc::new(SingleNodeConnector(address)), Arc::new(Silent)), options)
}

/// Those of the default space.
fn keys_of(point: &RecordedPoint) -> Vec<String> {
    let chain =
        StoredBackup::open_backup(point.backup.folder.as_path()).unwrap().lock_with_ancestors().unwrap();
    let mut entries = merge_chain(&chain).unwrap();
    let live =
        std::iter::from_fn(|| entries.next().unwrap()).filter(|it| it.held.is_some() && it.place.space == 0);
    live.map(|entry| String::from_utf8_lossy(&entry.place.key).into_owned()).collect()
}

/// The loop reports an outage of the destination, and then goes on to its count without copying the cluster again.
#[tokio::test(flavor = "multi_thread")]
async fn the_loop_outlasts_an_outage() {
    let folder = tempfile::tempdir().unwrap();
    let [place, away] = ["points", "away"].map(|name| folder.path().join(name));
    let (_node, context, options) = start_node(&place).await;
    let (mut points, mut failures) = (Vec::new(), 0);
    let recording = record_points(&context, &options, |event| match event {
        RecorderEvent::Recorded(point) => {
            points.push(*point);
            if points.len() == 1 {
                fs::rename(&place, &away).unwrap();
                fs::write(&place, "in the way").unwrap();
            }
        }
        RecorderEvent::Failed(_) => {
            failures += 1;
            if failures == 5 {
                fs::remove_file(&place).unwrap();
                fs::rename(&away, &place).unwrap();
            }
        }
    });
    in_time(recording).await.unwrap();
    assert!(failures >= 5);
    assert_eq!(Vec::from_iter(points.iter().map(|point| point.is_resync)), [true, false, false]);
    assert_eq!(keys_of(&points[2]), ["first"]);
}

/// A run without a rule continues with the folder's, and passes it on. A given rule replaces it.
#[tokio::test(flavor = "multi_thread")]
async fn the_folder_remembers_its_rule() {
    let folder = tempfile::tempdir().unwrap();
    let (_node, context, mut options) = start_node(folder.path()).await;
    let (long, short) = (Some("all:90d"), Some("all:1ms"));
    for (given, expected, removes_points) in
        [(long, long, false), (None, long, false), (short, short, true), (None, short, true)]
    {
        let earlier = list_points(&options.folder, &Silent).unwrap();
        options.retention = given.map(|rule| rule.parse().unwrap());
        in_time(record_points(&context, &options, drop)).await.unwrap();
        let points = list_points(&options.folder, &Silent).unwrap();
        let latest = StoredBackup::open_backup(points.last().unwrap().folder.as_path()).unwrap();
        assert_eq!(latest.manifest.retention.as_deref(), expected);
        assert_eq!(earlier.first().is_some_and(|it| it.number < points[0].number), removes_points);
    }
}

/// The load of a whole cluster ends a new run, and only interrupts an older one, whose next point has the writes of that time.
#[tokio::test(flavor = "multi_thread")]
async fn no_point_is_taken_during_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let (node, context, options) = start_node(folder.path()).await;
    let mut recorder = PointRecorder::open(&context, &options).await.unwrap();
    recorder.record_point().await.unwrap();
    assert!(node.http("POST /v1/spaces", &format!(r#"{{"name":"{RESTORE_SPACE}"}}"#)).await.0 < 300);
    node.client.space("default").put("second", "v").await.unwrap();
    for refused in [recorder.record_point().await.map(drop), record_points(&context, &options, drop).await] {
        assert!(refused.unwrap_err().to_string().contains("a restore is under way"));
    }
    assert!(node.http(&format!("DELETE /v1/spaces/{RESTORE_SPACE}"), "").await.0 < 300);
    assert_eq!(keys_of(&recorder.record_point().await.unwrap()).len(), 2);
}

/// Two recorders in one folder both have each change, and one whose last point is deleted starts afresh.
#[tokio::test(flavor = "multi_thread")]
async fn recorders_build_only_on_points_that_exist() {
    let folder = tempfile::tempdir().unwrap();
    let (node, context, options) = start_node(folder.path()).await;
    let open = async || PointRecorder::open(&context, &options).await.unwrap();
    let mut recorders = [open().await, open().await];
    for round in 0..6 {
        node.client.space("default").put(round.to_string(), "v").await.unwrap();
        let point = recorders[round % 2].record_point().await.unwrap();
        assert_eq!((keys_of(&point).len(), point.is_resync), (round + 2, matches!(round, 0 | 1 | 5)));
        if round == 3 {
            fs::remove_dir_all(&point.backup.folder).unwrap();
        }
    }
}

/// A destination that lists but takes no writes does not cost the recorder its copies.
#[tokio::test(flavor = "multi_thread")]
async fn an_unwritable_destination_causes_no_new_copy() {
    let folder = tempfile::tempdir().unwrap();
    let (_node, context, options) = start_node(folder.path()).await;
    let mut recorder = PointRecorder::open(&context, &options).await.unwrap();
    recorder.record_point().await.unwrap();
    fs::set_permissions(folder.path(), Permissions::from_mode(0o500)).unwrap();
    // Permissions do not stop root.
    let is_writable = tempfile::tempdir_in(folder.path()).is_ok();
    for _ in 0..5 {
        assert_eq!(recorder.record_point().await.is_ok(), is_writable);
    }
    fs::set_permissions(folder.path(), Permissions::from_mode(0o700)).unwrap();
    assert!(!recorder.record_point().await.unwrap().is_resync);
}

/// The draft of a killed recorder goes before the next one needs its room.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_recorder_first_removes_leftovers() {
    let folder = tempfile::tempdir().unwrap();
    let (_node, context, options) = start_node(folder.path()).await;
    let draft = folder.path().join(".point-0000000001-2026-12-21T03-00-00.200Z-5f3a9c01.abcdef.partial");
    fs::create_dir(&draft).unwrap();
    fs::write(draft.join("part-00001.gz"), "").unwrap();
    PointRecorder::open(&context, &options).await.unwrap();
    assert!(!draft.exists());
}

/// During an outage, ever-new keys are remembered only until the replica's room is used up or, with ample memory, until the recorder
/// releases its copies. Writes go on, and the next point has them all.
#[tokio::test(flavor = "multi_thread")]
async fn pending_changes_are_dropped_at_their_bound() {
    for is_limited in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let [place, away] = ["points", "away"].map(|name| folder.path().join(name));
        let (node, context, options) = start_node(&place).await;
        let mut recorder = PointRecorder::open(&context, &options).await.unwrap();
        recorder.record_point().await.unwrap();
        fs::rename(&place, &away).unwrap();
        fs::write(&place, "in the way").unwrap();

        let keys = node.client.space("default");
        let names = Vec::from_iter((0..60).map(|number| format!("{{shard}}{number:01000}")));
        node.renew_copy_room(if is_limited { 16 << 10 } else { u64::MAX });
        keys.delete("first").await.unwrap();
        for name in &names[..30] {
            keys.put(name, "v").await.unwrap();
        }
        assert!(recorder.record_point().await.is_err());
        if !is_limited {
            recorder.release_copies().await;
        }
        assert_eq!(node.renew_copy_room(16 << 10), usize::from(is_limited));
        for name in &names[30..] {
            keys.put(name, "v").await.unwrap();
        }
        assert_eq!(node.renew_copy_room(u64::MAX), 0, "a copy still remembers changes");

        fs::remove_file(&place).unwrap();
        fs::rename(&away, &place).unwrap();
        let point = recorder.record_point().await.unwrap();
        assert!(point.is_resync && point.backup.manifest.since.is_some());
        assert!(keys_of(&point) == names);
    }
}

/// The loop outlasts single refusals of the store's keys, and ends when they persist, so that its supervisor can renew them.
#[tokio::test(flavor = "multi_thread")]
async fn refused_keys_end_the_loop() {
    let (store, bucket) = MemoryS3Store::start().await;
    let (_node, context, options) = start_node(Path::new("unused")).await;
    let folder = BackupPath { bucket: Some(bucket), ..BackupPath::from("s3://b/points") };
    let options = RecorderOptions { folder, count: None, ..options };
    let mut events = String::new();
    let recording = record_points(&context, &options, |event| {
        events.push(if matches!(event, RecorderEvent::Recorded(_)) { 'P' } else { 'F' });
        store.lock().unwrap().writes_left = (events != "PFF").then_some(0);
    });
    let error = in_time(recording).await.unwrap_err().to_string();
    assert!(error.contains("credentials are refused") && error.contains("403"), "{error}");
    assert_eq!(events, "PFFPFF");
}

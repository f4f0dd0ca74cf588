//! Three nodes with the real state and fake recorders, on a simulated clock. Points are due each minute.

use super::*;
use shardctrler::{BackupRecord, RestorePointSchedule};
use std::future::{pending, ready};
use std::sync::{Arc, Mutex};

#[derive(Default)]
struct FakeCluster {
    state: RestorePointState,
    cut_off: Option<u64>,
    is_controller_down: bool,
    without_destination: Vec<u64>,
    /// Whether recorders exit although probes succeed.
    crashes: bool,
    first_point_minutes: u64,
    /// The nodes on which a recorder has started.
    starts: Vec<u64>,
    attempts: [u64; 4],
}

impl FakeCluster {
    fn reaches_controller(&self, node: u64) -> bool {
        !self.is_controller_down && self.cut_off != Some(node)
    }
}

struct FakeNode(u64, Arc<Mutex<FakeCluster>>);

impl FakeNode {
    fn check_destination(&self) -> Result<(), String> {
        let cluster = self.1.lock().unwrap();
        if cluster.cut_off == Some(self.0) || cluster.without_destination.contains(&self.0) {
            Err("down".into())
        } else {
            Ok(())
        }
    }
}

impl RecorderNode for FakeNode {
    fn is_enabled(&self) -> bool {
        true
    }

    fn live_nodes(&self) -> Vec<NodeId> {
        [1, 2, 3].map(NodeId).into()
    }

    fn wait_for_news(&self, _: u64) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    fn fetch_state(&self) -> BoxFuture<'_, Option<RestorePointState>> {
        let cluster = self.1.lock().unwrap();
        Box::pin(ready(cluster.reaches_controller(self.0).then(|| cluster.state.clone())))
    }

    fn send_change(&self, change: RestorePointChange) -> BoxFuture<'_, bool> {
        let mut cluster = self.1.lock().unwrap();
        Box::pin(ready(cluster.reaches_controller(self.0) && cluster.state.apply_change(&change).is_ok()))
    }

    fn probe<'a>(&'a self, _: &'a RestorePointState) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(ready(self.check_destination()))
    }

    fn record<'a>(
        &'a self,
        _: &'a RestorePointState,
        report: &'a watch::Sender<RecorderReport>,
    ) -> BoxFuture<'a, Result<(), String>> {
        let mut cluster = self.1.lock().unwrap();
        cluster.starts.push(self.0);
        let (first_point_minutes, crashes) = (cluster.first_point_minutes, cluster.crashes);
        Box::pin(async move {
            minutes(first_point_minutes).await;
            if crashes {
                return Err("crashed".to_owned());
            }
            loop {
                self.1.lock().unwrap().attempts[self.0 as usize] += 1;
                report.send_modify(|it| {
                    it.error = self.check_destination().err();
                    (it.points, it.failures) =
                        if it.error.is_some() { (it.points, it.failures + 1) } else { (it.points + 1, 0) };
                    it.new_point = Some(BackupRecord::new(it.points, "/p"));
                });
                minutes(1).await;
            }
        })
    }
}

async fn minutes(count: u64) {
    sleep(Duration::from_secs(60 * count)).await;
}

async fn run_for(time_minutes: u64, mut cluster: FakeCluster) -> Arc<Mutex<FakeCluster>> {
    let mut schedule = RestorePointSchedule::default();
    (schedule.destination, schedule.interval_ms) = ("/p".into(), 60_000);
    cluster
        .state
        .apply_change(&RestorePointChange::Schedule { schedule: Some(schedule), now_ms: 0 })
        .unwrap();
    let cluster = Arc::new(Mutex::new(cluster));
    for id in 1..=3 {
        let node = FakeNode(id, cluster.clone());
        common::task::spawn(async move { follow_schedule(NodeId(id), &node).await });
    }
    minutes(time_minutes).await;
    cluster
}

/// A node that is cut off is replaced within two intervals, and stops its own recorder.
#[tokio::test(start_paused = true)]
async fn a_silent_node_is_replaced() {
    let cluster = run_for(5, FakeCluster::default()).await;
    cluster.lock().unwrap().cut_off = Some(1);
    minutes(2).await;
    assert!(matches!(cluster.lock().unwrap().starts[..], [1, 2 | 3]));
    minutes(1).await;
    let attempts = cluster.lock().unwrap().attempts[1];
    minutes(10).await;
    assert_eq!(cluster.lock().unwrap().attempts[1], attempts);
}

/// Points go on while the controller is down, and the same recorder continues afterwards.
#[tokio::test(start_paused = true)]
async fn points_outlast_the_controller() {
    let cluster = run_for(5, FakeCluster::default()).await;
    for is_down in [true, false] {
        cluster.lock().unwrap().is_controller_down = is_down;
        minutes(30).await;
    }
    let cluster = cluster.lock().unwrap();
    assert!(cluster.attempts[1] >= 64 && cluster.starts == [1], "{:?}", cluster.starts);
}

/// Neither a first point of five hours nor an outage for all nodes starts a second recorder. A fault of its node alone does.
#[tokio::test(start_paused = true)]
async fn a_recorder_is_displaced_only_by_a_better_one() {
    let cluster = run_for(310, FakeCluster { first_point_minutes: 300, ..FakeCluster::default() }).await;
    for (nodes, time_minutes, starts) in
        [(vec![1, 2, 3], 600, vec![1]), (vec![], 10, vec![1]), (vec![1, 2], 7, vec![1, 3])]
    {
        cluster.lock().unwrap().without_destination = nodes;
        minutes(time_minutes).await;
        assert_eq!(cluster.lock().unwrap().starts, starts);
    }
}

/// Without a destination no recorder starts, and the state says why.
#[tokio::test(start_paused = true)]
async fn a_failed_probe_is_reported() {
    let cluster =
        run_for(60, FakeCluster { without_destination: vec![1, 2, 3], ..FakeCluster::default() }).await;
    let cluster = cluster.lock().unwrap();
    assert!(cluster.starts.is_empty());
    assert_eq!(cluster.state.last_error.as_ref().unwrap().1, "down");
}

/// Recorders that keep crashing end up with one attempt an hour, each on another node.
#[tokio::test(start_paused = true)]
async fn crashes_back_off() {
    let cluster = run_for(600, FakeCluster { crashes: true, ..FakeCluster::default() }).await;
    let starts = cluster.lock().unwrap().starts.clone();
    assert!((10..20).contains(&starts.len()) && starts.windows(2).all(|it| it[0] != it[1]), "{starts:?}");
}

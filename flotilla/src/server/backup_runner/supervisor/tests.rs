//! Three nodes with the real state and fake children, on a simulated clock. Points are due each minute, and backups each day.

use super::*;
use shardctrler::{BackupRecord, BackupState, RestorePointState};
use std::future::{pending, ready};
use std::sync::{Arc, Mutex};

#[derive(Default)]
struct FakeCluster {
    state: RestorePointState,
    /// If set, the nodes follow this schedule instead.
    backups: Option<BackupState>,
    dead: Option<u64>,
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
    fn view(&self) -> BackupScheduleState {
        self.backups.as_ref().map_or_else(|| (&self.state).into(), Into::into)
    }

    fn apply(&mut self, change: ClusterChange) -> bool {
        match change {
            ClusterChange::Backup(change) => self.backups.as_mut().unwrap().apply_change(&change).is_ok(),
            ClusterChange::RestorePoints(change) => self.state.apply_change(&change).is_ok(),
            other => panic!("{other:?}"),
        }
    }

    fn reaches_controller(&self, node: u64) -> bool {
        !self.is_controller_down && self.cut_off != Some(node)
    }
}

/// The node, the cluster, and midnight.
struct FakeNode(u64, Arc<Mutex<FakeCluster>>, Instant);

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

impl ScheduleNode for FakeNode {
    fn is_enabled(&self) -> bool {
        true
    }

    fn is_cluster_whole(&self) -> bool {
        true
    }

    fn now_ms(&self) -> u64 {
        self.2.elapsed().as_millis() as u64
    }

    fn live_nodes(&self) -> Vec<NodeId> {
        let dead = self.1.lock().unwrap().dead;
        [1, 2, 3].into_iter().filter(|node| Some(*node) != dead).map(NodeId).collect()
    }

    /// Only the state of backups travels with the map.
    fn wait_for_news(&self, term: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.1.lock().unwrap().backups.is_none() {
                return pending().await;
            }
            while self.1.lock().unwrap().view().term == term {
                sleep(POLL_INTERVAL).await;
            }
        })
    }

    fn fetch_state(&self) -> BoxFuture<'_, Option<BackupScheduleState>> {
        let cluster = self.1.lock().unwrap();
        Box::pin(ready(cluster.reaches_controller(self.0).then(|| cluster.view())))
    }

    fn send_change(&self, change: ClusterChange) -> BoxFuture<'_, bool> {
        let mut cluster = self.1.lock().unwrap();
        Box::pin(ready(cluster.reaches_controller(self.0) && cluster.apply(change)))
    }

    fn probe<'a>(&'a self, _: &'a BackupScheduleState) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(ready(self.check_destination()))
    }

    fn run<'a>(
        &'a self,
        state: &'a BackupScheduleState,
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
            if state.kind == BackupScheduleKind::Backups {
                self.check_destination()?;
                report.send_modify(|it| {
                    (it.points, it.new_point) = (1, Some(BackupRecord::new(self.now_ms(), "/b")))
                });
                return Ok(());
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
    let kind = cluster.view().kind;
    assert!(cluster.apply(kind.set_schedule(Some(kind.default_schedule("/p".into())), 0)));
    let cluster = Arc::new(Mutex::new(cluster));
    for id in 1..=3 {
        let node = FakeNode(id, cluster.clone(), Instant::now());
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

/// The next node follows a failure, and the one that succeeded takes the next night's backup. Each night gets one.
#[tokio::test(start_paused = true)]
async fn nodes_take_turns_at_backups() {
    let cluster = FakeCluster {
        backups: Some(BackupState::default()),
        without_destination: vec![1],
        ..FakeCluster::default()
    };
    let cluster = run_for(170, cluster).await;
    assert_eq!(cluster.lock().unwrap().starts, [1, 2]);
    minutes(25 * 60).await;
    let cluster = cluster.lock().unwrap();
    assert_eq!((&cluster.starts[..], cluster.view().failures), (&[1, 2, 2, 2][..], 0));
    assert_eq!(cluster.view().last_good.unwrap().taken_ms / 60_000, 27 * 60);
}

/// A long backup stays with its node until the controller counts that as dead, and is recorded once the controller is back.
#[tokio::test(start_paused = true)]
async fn a_backup_passes_only_from_a_dead_node() {
    let cluster = FakeCluster {
        backups: Some(BackupState::default()),
        first_point_minutes: 60,
        ..FakeCluster::default()
    };
    let cluster = run_for(30, cluster).await;
    assert_eq!(cluster.lock().unwrap().starts, [1]);
    cluster.lock().unwrap().cut_off = Some(1);
    cluster.lock().unwrap().dead = Some(1);
    minutes(1).await;
    for (is_down, time_minutes) in [(true, 70), (false, 1)] {
        cluster.lock().unwrap().is_controller_down = is_down;
        minutes(time_minutes).await;
        assert_eq!(cluster.lock().unwrap().view().last_good.is_none(), is_down);
    }
    assert_eq!(cluster.lock().unwrap().starts, [1, 2]);
}

/// A node that finds a backup of its own after a restart passes it on.
#[tokio::test(start_paused = true)]
async fn a_restart_fails_the_backup() {
    let mut cluster = FakeCluster { backups: Some(BackupState::default()), ..FakeCluster::default() };
    let schedule = BackupScheduleKind::Backups.default_schedule("/p".into());
    assert!(cluster.apply(BackupScheduleKind::Backups.set_schedule(Some(schedule), 0)));
    assert!(cluster.apply(cluster.view().claim(NodeId(1), 0)));
    assert_eq!(run_for(5, cluster).await.lock().unwrap().starts, [2]);
}

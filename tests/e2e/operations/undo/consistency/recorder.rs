//! A process that records encrypted points, on a disk that can be unplugged.

use super::bank::now_ms;
use crate::support::{Cli, ClusterExt};
use std::path::PathBuf;
use std::time::Duration;
use tests::{Cluster, Process, Program, TEST_TIMEOUT, poll};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub struct Point {
    pub folder: String,
    pub taken_ms: u64,
}

pub struct Recorder {
    process: Process,
    cli: Cli,
    directory: PathBuf,
    /// It leads through a link, which is replaced atomically.
    pub destination: String,
    pub passphrase_file: String,
}

impl Recorder {
    pub fn start(cluster: &Cluster) -> Self {
        let [destination, passphrase_file] = ["mount/points", "passphrase"].map(|name| cluster.path(name));
        let (directory, nodes) = (cluster.directory().to_owned(), cluster.seeds().join(","));
        std::fs::write(&passphrase_file, "a passphrase for this test").expect("the test's folder");
        std::fs::write(directory.join("no-disk"), "").expect("the test's folder");
        std::fs::create_dir_all(directory.join("disk/points")).expect("the test's folder");
        let args =
            ["record", &destination, "--every=1s", "--passphrase-file", &passphrase_file, "--nodes", &nodes];
        let (args, log) = (args.map(str::to_owned).into(), directory.join("recorder.log"));
        let process = Process::new(Program::default(), "restore-point", args, log);
        let mut recorder = Self { process, cli: cluster.cli(), directory, destination, passphrase_file };
        recorder.set_reachable(true);
        recorder.start_again();
        recorder
    }

    pub fn start_again(&mut self) {
        self.process.start().expect("the binary starts");
    }

    pub async fn kill(&mut self) {
        self.process.begin_kill().expect("a child can be killed");
        self.process.wait(TEST_TIMEOUT).await.expect("a child can be waited for").expect("it ends");
    }

    pub fn set_reachable(&self, is_reachable: bool) {
        let link = self.directory.join("next-mount");
        std::os::unix::fs::symlink(if is_reachable { "disk" } else { "no-disk" }, &link)
            .expect("the test's folder");
        std::fs::rename(link, self.directory.join("mount")).expect("the test's folder");
    }

    /// The points in `folder`, oldest first. All must be complete.
    pub async fn list_points(&self, folder: &str) -> Vec<Point> {
        let listing = self.cli.json(&["restore-point", "list", folder]).await;
        let points = listing["points"].as_array().expect("a list").iter().map(|point| {
            assert!(point["is_complete"] == true && point["problem"].is_null(), "{point}");
            let folder = point["folder"].as_str().expect("a path").to_owned();
            Point { folder, taken_ms: point["taken_ms"].as_u64().expect("a time") }
        });
        points.collect()
    }

    /// Waits for a point that is dated after this call.
    pub async fn await_point(&self, event: &str) {
        let since_ms = now_ms();
        let found = poll(2 * TEST_TIMEOUT, POLL_INTERVAL, async || {
            self.list_points(&self.destination).await.pop().filter(|point| point.taken_ms > since_ms)
        });
        assert!(found.await.is_some(), "no point follows {event}:\n{}", self.process.log_end());
    }
}

//! `flotilla file` against one cluster: folders, resumption, hostile keys, transfers and a dead node.

use serde_json::Value;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use tempfile::TempDir;
use tests::{Cluster, Dice, Run, Shape, TEST_TIMEOUT, binary, eventually, http};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::watch;

const MIB: usize = 1 << 20;
/// Two parts of 8 MiB and a shorter one.
const LARGE_BYTES: usize = 18 * MIB;
/// Within the third part. A command that sends one part at a time has finished two by then.
const HOLD_AFTER_BYTES: usize = 17 * MIB;

/// Every scenario, on one cluster.
#[tokio::test(flavor = "multi_thread")]
async fn files_are_stored_fetched_and_sent() {
    let mut cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    let user = User { nodes: cluster.seeds(), home: tempfile::tempdir().expect("a directory") };
    let large = Dice::roll("file_command").bytes(LARGE_BYTES);
    user.write("large", &large);
    a_folder_makes_the_round_trip(&user).await;
    put_resumes(&user).await;
    get_resumes_and_repairs_its_partial_file(&user, &large).await;
    a_replaced_file_yields_no_mix(&user, &large).await;
    keys_stay_inside_the_target(&user).await;
    a_transfer_is_received_once_complete(&user, &large).await;

    cluster.node(1).kill().await;
    user.succeed("put tree/a.txt docs/after").await;
    assert_eq!(user.succeed("get docs/after -").await, "alpha");
}

async fn a_folder_makes_the_round_trip(user: &User) {
    let files: [(&str, &[u8]); 3] = [("a.txt", b"alpha"), ("empty", b""), ("sub/ü ?#%+.bin", &[7; 100_000])];
    files.iter().for_each(|(name, bytes)| user.write(&format!("tree/{name}"), bytes));
    fs::create_dir(user.path("tree/hollow")).expect("a new folder");
    symlink("a.txt", user.path("tree/link")).expect("a new link");
    let not_utf8 = user.path("tree").join(OsStr::from_bytes(b"\xff"));
    fs::write(&not_utf8, "x").expect("the file is writable");
    let notes = user.fail("put tree docs", 1).await;
    for note in
        ["tree/link: a symbolic link", "tree/hollow: an empty folder", r"tree/\xff: the name is not UTF-8"]
    {
        assert!(notes.contains(note), "{notes}");
    }
    fs::remove_file(not_utf8).expect("the file exists");
    assert_eq!(user.succeed("put tree docs").await.matches("unchanged ").count(), 3);
    assert_eq!(user.list("").await, ["docs/"]);
    assert_eq!(user.list("docs/tree").await, ["docs/tree/a.txt", "docs/tree/empty", "docs/tree/sub/"]);

    user.succeed("get docs/tree copy").await;
    files.iter().for_each(|(name, bytes)| assert_eq!(user.read(&format!("copy/{name}")), *bytes));
    user.write("copy/a.txt", b"local");
    assert!(user.fail("get docs/tree copy", 1).await.contains("--force"));
    assert_eq!(user.read("copy/a.txt"), b"local");
    user.succeed("get docs/tree copy --force").await;
    assert_eq!(user.read("copy/a.txt"), b"alpha");

    let stdin = fs::File::open(user.path("tree/a.txt")).expect("the file exists");
    let piped = user
        .command(&user.nodes[0], "put - docs/tree-piped")
        .stdin(stdin)
        .spawn()
        .expect("the binary starts");
    assert_eq!(finish(piped).await.code(), Some(0));
    assert!(user.fail("rm docs/tree", 1).await.contains("--recursive"));
    assert!(user.fail("rm -r docs/tree", 2).await.contains("--yes"));
    user.succeed("rm -r --yes docs/tree").await;
    user.fail("get docs/tree", 3).await;
    assert_eq!(user.succeed("get docs/tree-piped -").await, "alpha");
}

async fn put_resumes(user: &User) {
    let (mut killed, _relay) = user.start_and_hold("put large docs").await;
    killed.kill().await.expect("it is running");
    user.fail("ls docs/large", 3).await;
    assert_eq!(user.count_mib("put large docs").await, 2);
    assert_eq!(user.count_mib("put large docs").await, 0);
    // The completed upload has the same name, and must not pass for the deleted file.
    user.succeed("rm docs/large").await;
    assert_eq!(user.count_mib("put large docs").await, 18);
}

async fn get_resumes_and_repairs_its_partial_file(user: &User, large: &[u8]) {
    let (mut killed, _relay) = user.start_and_hold("get docs/large resumed/").await;
    killed.kill().await.expect("it is running");
    let [partial] = &user.names_in("resumed")[..] else { panic!("one file is expected") };
    assert!(partial.ends_with(".partial"), "{partial}");
    let partial = fs::File::options()
        .write(true)
        .open(user.path("resumed").join(partial))
        .expect("the file is writable");
    partial.write_all_at(&[!large[5]], 5).expect("the file is writable");
    assert_eq!(user.count_mib("get docs/large resumed/").await, 8 + 2);
    assert!(user.read("resumed/large") == large);
    assert_eq!(user.names_in("resumed"), ["large"]);
}

async fn a_replaced_file_yields_no_mix(user: &User, large: &[u8]) {
    let relay = Relay::start(&user.nodes[0], MIB).await;
    let get = user
        .command(&relay.address, "get docs/large mixed/ --parallel 1 --timeout 10m")
        .spawn()
        .expect("the binary starts");
    relay.wait_until_held().await;
    user.write("other", &[&large[1..], b"x"].concat());
    user.succeed("put other docs/large").await;
    relay.limit.send_replace(usize::MAX);
    let get = finish(get).await;
    assert!(get.code() == Some(1) && get.stderr.contains("was replaced"), "{}", get.stderr);
    assert!(user.names_in("mixed").is_empty());
}

async fn keys_stay_inside_the_target(user: &User) {
    for key in [
        "..%2Fescaped",
        "a%2F..%2F..%2Fescaped",
        "%2Fabsolute",
        "..%5Cescaped",
        "link/escaped",
        "red%1B%5B31m",
    ] {
        let url = format!("http://{}/v1/files/hostile/{key}", user.nodes[0]);
        let stored = http().put(url).body("x").send().await.expect("the node answers");
        assert!(stored.status().is_success(), "{key}: {}", stored.text().await.expect("a body"));
    }
    fs::create_dir_all(user.path("outer/inner")).expect("a new folder");
    symlink("..", user.path("outer/inner/link")).expect("a new link");
    let get = user.run("get hostile outer/inner").await;
    assert!(get.code() == Some(1) && get.stderr.contains("5 files failed"), "{}", get.stderr);
    assert_eq!(user.names_in("outer"), ["inner"]);
    assert_eq!(user.names_in("outer/inner"), ["link", "red\x1b[31m"]);
    assert!(!get.stdout.contains(&0x1b) && !user.succeed("ls -r hostile").await.contains('\x1b'));
    user.succeed("rm -r --yes hostile").await;
    assert_eq!(user.list("").await, ["docs/"]);
}

async fn a_transfer_is_received_once_complete(user: &User, large: &[u8]) {
    let (mut killed, _relay) = user.start_and_hold("send large copy").await;
    let code = BufReader::new(killed.stdout.take().expect("stdout is piped"))
        .lines()
        .next_line()
        .await
        .expect("stdout is readable")
        .expect("a code is printed");
    killed.kill().await.expect("it is running");
    assert!(user.fail(&format!("receive {code} inbox --wait 1ms"), 1).await.contains("has not finished"));
    assert!(!user.path("inbox").exists());

    let waiting = user
        .command(&user.nodes[1], &format!("receive {code} inbox --keep"))
        .spawn()
        .expect("the binary starts");
    assert_eq!(user.count_mib(&format!("send large copy --resume {code}")).await, 2);
    let received = finish(waiting).await;
    assert_eq!(received.code(), Some(0), "{}", received.stderr);
    assert!(user.read("inbox/large") == large && user.read("inbox/copy/a.txt") == b"alpha");

    assert_eq!(user.count_mib(&format!("receive {code} inbox")).await, 0);
    assert!(user.list("-r transfers").await.is_empty());
    user.fail(&format!("receive {code} inbox"), 3).await;
}

/// Runs `flotilla file` in a folder of its own. Arguments are separated by spaces.
struct User {
    nodes: Vec<String>,
    home: TempDir,
}

impl User {
    fn command(&self, nodes: &str, line: &str) -> Command {
        let mut command = Command::new(binary());
        command
            .args(["file", "--nodes", nodes])
            .args(line.split_whitespace())
            .current_dir(&self.home)
            .env_clear();
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    async fn run(&self, line: &str) -> Run {
        finish(self.command(&self.nodes.join(","), line).spawn().expect("the binary starts")).await
    }

    /// Returns stdout.
    async fn succeed(&self, line: &str) -> String {
        let run = self.run(line).await;
        assert_eq!(run.code(), Some(0), "{line}: {}", run.stderr);
        String::from_utf8(run.stdout).expect("UTF-8")
    }

    /// Returns stderr.
    async fn fail(&self, line: &str, code: i32) -> String {
        let run = self.run(line).await;
        assert_eq!(run.code(), Some(code), "{line}: {}", run.stderr);
        run.stderr
    }

    async fn list(&self, arguments: &str) -> Vec<String> {
        let path = |line| {
            serde_json::from_str::<Value>(line).expect("JSON")["path"].as_str().expect("a path").to_owned()
        };
        self.succeed(&format!("ls --output json {arguments}")).await.lines().map(path).collect()
    }

    /// Starts a command, and returns once it is stuck in its third part. The long timeout keeps it from trying other nodes.
    async fn start_and_hold(&self, line: &str) -> (Child, Relay) {
        let relay = Relay::start(&self.nodes[0], HOLD_AFTER_BYTES).await;
        let child = self
            .command(&relay.address, &format!("{line} --parallel 1 --timeout 10m"))
            .spawn()
            .expect("the binary starts");
        relay.wait_until_held().await;
        (child, relay)
    }

    /// Runs a command, and returns how many whole MiB crossed the network.
    async fn count_mib(&self, line: &str) -> usize {
        let relay = Relay::start(&self.nodes[0], usize::MAX).await;
        let run = finish(
            self.command(&relay.address, &format!("{line} --timeout 10m"))
                .spawn()
                .expect("the binary starts"),
        )
        .await;
        assert_eq!(run.code(), Some(0), "{line}: {}", run.stderr);
        relay.bytes.load(SeqCst) / MIB
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.home.path().join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::create_dir_all(self.path(name).parent().expect("a parent")).expect("a new folder");
        fs::write(self.path(name), bytes).expect("the file is writable");
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).expect("the file exists")
    }

    fn names_in(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(folder)).expect("a folder");
        let mut names = Vec::from_iter(
            entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("UTF-8")),
        );
        names.sort();
        names
    }
}

async fn finish(child: Child) -> Run {
    let output = tokio::time::timeout(TEST_TIMEOUT, child.wait_with_output()).await;
    let output = output.expect("the command ends in time").expect("its output is readable");
    Run {
        status: output.status,
        stdout: output.stdout,
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// A TCP proxy in front of a node. It counts the bytes of both directions, and holds back those beyond a limit.
struct Relay {
    address: String,
    bytes: Arc<AtomicUsize>,
    /// Dropping it closes the connections that are held.
    limit: watch::Sender<usize>,
}

impl Relay {
    async fn start(node: &str, limit: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let (limit, limits) = watch::channel(limit);
        let relay = Self {
            address: listener.local_addr().expect("a bound address").to_string(),
            bytes: Arc::default(),
            limit,
        };
        let (node, bytes) = (node.to_owned(), Arc::clone(&relay.bytes));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (from_client, to_client) = client.into_split();
                let (from_node, to_node) =
                    TcpStream::connect(&node).await.expect("the node listens").into_split();
                tokio::spawn(forward(from_client, to_node, Arc::clone(&bytes), limits.clone()));
                tokio::spawn(forward(from_node, to_client, Arc::clone(&bytes), limits.clone()));
            }
        });
        relay
    }

    async fn wait_until_held(&self) {
        let is_held = || self.bytes.load(SeqCst) > *self.limit.borrow();
        eventually("the command reaches the relay's limit", || async { is_held().then_some(()) }).await;
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    bytes: Arc<AtomicUsize>,
    mut limit: watch::Receiver<usize>,
) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let total = bytes.fetch_add(length, SeqCst) + length;
        let is_open = limit.wait_for(|limit| total <= *limit).await.is_ok();
        if !is_open || to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

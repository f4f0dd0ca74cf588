//! `flotilla file` against one cluster: folders, resumption, hostile keys, transfers and a dead node.

use crate::support::{Api, ChildExt, Cli, MIB, RunExt, ScratchDir, listen, output, until};
use serde_json::Value;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, symlink};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use tests::{Cluster, Dice, Shape};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Child;
use tokio::sync::watch;

/// Two parts of 8 MiB and a shorter one.
const LARGE_BYTES: usize = 18 * MIB;
/// Within the third part. A command that sends one part at a time has finished two by then.
const HOLD_AFTER_BYTES: usize = 17 * MIB;

/// Every scenario, on one cluster.
#[tokio::test(flavor = "multi_thread")]
async fn files_are_stored_fetched_and_sent() {
    let mut cluster = Cluster::start(Shape::default().with_fast_elections().with_few_shards()).await;
    let user = User { nodes: cluster.seeds(), home: ScratchDir::new() };
    let large = Dice::roll("file_command").bytes(LARGE_BYTES);
    user.home.write("large", &large);
    a_folder_makes_the_round_trip(&user).await;
    put_resumes(&user).await;
    get_resumes_and_repairs_its_partial_file(&user, &large).await;
    a_replaced_file_yields_no_mix(&user, &large).await;
    keys_stay_inside_the_target(&user).await;
    a_transfer_is_received_once_complete(&user, &large).await;

    cluster.node(1).kill().await;
    user.cli().text("put tree/a.txt docs/after").await;
    assert_eq!(user.cli().text("get docs/after -").await, "alpha");
}

async fn a_folder_makes_the_round_trip(user: &User) {
    let files: [(&str, &[u8]); 3] = [("a.txt", b"alpha"), ("empty", b""), ("sub/ü ?#%+.bin", &[7; 100_000])];
    files.iter().for_each(|(name, bytes)| user.home.write(&format!("tree/{name}"), bytes));
    fs::create_dir(user.home.join("tree/hollow")).expect("a new folder");
    symlink("a.txt", user.home.join("tree/link")).expect("a new link");
    let not_utf8 = user.home.join("tree").join(OsStr::from_bytes(b"\xff"));
    fs::write(&not_utf8, "x").expect("the file is writable");
    let notes =
        ["tree/link: a symbolic link", "tree/hollow: an empty folder", r"tree/\xff: the name is not UTF-8"];
    user.cli().run("put tree docs").await.expect(1, &notes);
    fs::remove_file(not_utf8).expect("the file exists");
    assert_eq!(user.cli().text("put tree docs").await.matches("unchanged ").count(), 3);
    assert_eq!(user.list("").await, ["docs/"]);
    assert_eq!(user.list("docs/tree").await, ["docs/tree/a.txt", "docs/tree/empty", "docs/tree/sub/"]);

    user.cli().text("get docs/tree copy").await;
    files.iter().for_each(|(name, bytes)| assert_eq!(user.read(&format!("copy/{name}")), *bytes));
    user.home.write("copy/a.txt", b"local");
    user.cli().run("get docs/tree copy").await.expect(1, &["--force"]);
    assert_eq!(user.read("copy/a.txt"), b"local");
    user.cli().text("get docs/tree copy --force").await;
    assert_eq!(user.read("copy/a.txt"), b"alpha");

    let stdin = fs::File::open(user.home.join("tree/a.txt")).expect("the file exists");
    output(user.cli_at(&user.nodes[0]).command("put - docs/tree-piped").stdin(stdin)).await.expect(0, &[]);
    user.cli().run("rm docs/tree").await.expect(1, &["--recursive"]);
    user.cli().run("rm -r docs/tree").await.expect(2, &["--yes"]);
    user.cli().text("rm -r --yes docs/tree").await;
    user.cli().expect(3, "get docs/tree").await;
    assert_eq!(user.cli().text("get docs/tree-piped -").await, "alpha");
}

async fn put_resumes(user: &User) {
    let (mut killed, _relay) = user.start_and_hold("put large docs").await;
    killed.kill().await.expect("it is running");
    user.cli().expect(3, "ls docs/large").await;
    assert_eq!(user.count_mib("put large docs").await, 2);
    assert_eq!(user.count_mib("put large docs").await, 0);
    // The completed upload has the same name, and must not pass for the deleted file.
    user.cli().text("rm docs/large").await;
    assert_eq!(user.count_mib("put large docs").await, 18);
}

async fn get_resumes_and_repairs_its_partial_file(user: &User, large: &[u8]) {
    let (mut killed, _relay) = user.start_and_hold("get docs/large resumed/").await;
    killed.kill().await.expect("it is running");
    let [partial] = &user.home.names_in("resumed")[..] else { panic!("one file is expected") };
    assert!(partial.ends_with(".partial"), "{partial}");
    let partial = fs::File::options()
        .write(true)
        .open(user.home.join("resumed").join(partial))
        .expect("the file is writable");
    partial.write_all_at(&[!large[5]], 5).expect("the file is writable");
    assert_eq!(user.count_mib("get docs/large resumed/").await, 8 + 2);
    assert!(user.read("resumed/large") == large);
    assert_eq!(user.home.names_in("resumed"), ["large"]);
}

async fn a_replaced_file_yields_no_mix(user: &User, large: &[u8]) {
    let relay = Relay::start(&user.nodes[0], MIB).await;
    let get = user.cli_at(&relay.address).spawn("get docs/large mixed/ --parallel 1 --timeout 10m");
    relay.wait_until_held().await;
    user.home.write("other", [&large[1..], b"x"].concat());
    user.cli().text("put other docs/large").await;
    relay.limit.send_replace(usize::MAX);
    get.finish().await.expect(1, &["was replaced"]);
    assert!(user.home.names_in("mixed").is_empty());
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
        Api::new(&user.nodes[0]).call(&format!("PUT /v1/files/hostile/{key}"), "x").await;
    }
    fs::create_dir_all(user.home.join("outer/inner")).expect("a new folder");
    symlink("..", user.home.join("outer/inner/link")).expect("a new link");
    let get = user.cli().run("get hostile outer/inner").await;
    assert!(get.code() == Some(1) && get.stderr.contains("5 files failed"), "{}", get.stderr);
    assert_eq!(user.home.names_in("outer"), ["inner"]);
    assert_eq!(user.home.names_in("outer/inner"), ["link", "red\x1b[31m"]);
    assert!(!get.stdout.contains(&0x1b) && !user.cli().text("ls -r hostile").await.contains('\x1b'));
    user.cli().text("rm -r --yes hostile").await;
    assert_eq!(user.list("").await, ["docs/"]);
}

async fn a_transfer_is_received_once_complete(user: &User, large: &[u8]) {
    let (mut killed, _relay) = user.start_and_hold("send large copy").await;
    let code = killed.stdout_lines().next().await.expect("a code is printed");
    killed.kill().await.expect("it is running");
    user.cli().run(&format!("receive {code} inbox --wait 1ms")).await.expect(1, &["has not finished"]);
    assert!(!user.home.join("inbox").exists());

    let waiting = user.cli_at(&user.nodes[1]).spawn(&format!("receive {code} inbox --keep"));
    assert_eq!(user.count_mib(&format!("send large copy --resume {code}")).await, 2);
    waiting.finish().await.expect(0, &[]);
    assert!(user.read("inbox/large") == large && user.read("inbox/copy/a.txt") == b"alpha");

    assert_eq!(user.count_mib(&format!("receive {code} inbox")).await, 0);
    assert!(user.list("-r transfers").await.is_empty());
    user.cli().expect(3, &format!("receive {code} inbox")).await;
}

/// Runs `flotilla file` in a folder of its own. Arguments are separated by spaces.
struct User {
    nodes: Vec<String>,
    home: ScratchDir,
}

impl User {
    fn cli_at(&self, nodes: &str) -> Cli {
        Cli::new(nodes).subcommand("file").in_folder(self.home.root())
    }

    fn cli(&self) -> Cli {
        self.cli_at(&self.nodes.join(","))
    }

    async fn list(&self, arguments: &str) -> Vec<String> {
        let path = |line| {
            serde_json::from_str::<Value>(line).expect("JSON")["path"].as_str().expect("a path").to_owned()
        };
        self.cli().text(&format!("ls --output json {arguments}")).await.lines().map(path).collect()
    }

    /// Starts a command, and returns once it is stuck in its third part. The long timeout keeps it from trying other nodes.
    async fn start_and_hold(&self, line: &str) -> (Child, Relay) {
        let relay = Relay::start(&self.nodes[0], HOLD_AFTER_BYTES).await;
        let child = self.cli_at(&relay.address).spawn(&format!("{line} --parallel 1 --timeout 10m"));
        relay.wait_until_held().await;
        (child, relay)
    }

    /// Runs a command, and returns how many whole MiB crossed the network.
    async fn count_mib(&self, line: &str) -> usize {
        let relay = Relay::start(&self.nodes[0], usize::MAX).await;
        self.cli_at(&relay.address).spawn(&format!("{line} --timeout 10m")).finish().await.expect(0, &[]);
        relay.bytes.load(SeqCst) / MIB
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.home.join(name)).expect("the file exists")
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
        let (listener, address) = listen().await;
        let (limit, limits) = watch::channel(limit);
        let relay = Self { address, bytes: Arc::default(), limit };
        let (node, bytes) = (node.to_owned(), Arc::clone(&relay.bytes));
        common::task::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (from_client, to_client) = client.into_split();
                let (from_node, to_node) =
                    TcpStream::connect(&node).await.expect("the node listens").into_split();
                common::task::spawn(forward(from_client, to_node, Arc::clone(&bytes), limits.clone()));
                common::task::spawn(forward(from_node, to_client, Arc::clone(&bytes), limits.clone()));
            }
        });
        relay
    }

    async fn wait_until_held(&self) {
        let is_held = || self.bytes.load(SeqCst) > *self.limit.borrow();
        until("the command reaches the relay's limit", async || is_held()).await;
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

//! One real node for the tests of a file, and `flotilla kv` against it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use tempfile::TempDir;

pub const BINARY: &str = env!("CARGO_BIN_EXE_flotilla");

/// How many nodes this process has started.
static NODES: AtomicU8 = AtomicU8::new(0);

/// A cluster of one; killed when dropped.
pub struct Node {
    pub address: String,
    process: Child,
    pub folder: TempDir,
}

impl Node {
    pub fn start() -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        // A loopback address of its own: a free port of a shared one may be gone before the node listens on it.
        let (process, node) = (std::process::id(), NODES.fetch_add(1, Ordering::Relaxed));
        let host = format!("127.{}.{}.{}", 1 + process % 250, 1 + process / 250 % 250, 1 + node);
        let (address, peer) = (format!("{host}:7101"), format!("{host}:7201"));
        let mut process = Command::new(BINARY)
            .args(["server", "--http-listen", &address, "--peer-listen", &peer, "--data"])
            .arg(folder.path().join("data"))
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary can be started");
        let mut log = BufReader::new(process.stderr.take().expect("stderr is piped")).lines();
        let ready = log.find(|line| line.as_ref().is_ok_and(|line| line.contains("node is ready")));
        ready.expect("the node becomes ready").expect("the log is text");
        Self { address, process, folder }
    }

    /// `flotilla kv` against this node, with a timeout that only a hang reaches.
    pub fn kv(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("timeout");
        command.args(["30", BINARY, "kv", "--nodes", &self.address]).args(arguments);
        command.current_dir(self.folder.path());
        command
    }

    /// Runs `flotilla kv` and expects it to succeed; what it said on stdout.
    pub fn said(&self, arguments: &[&str]) -> String {
        let (code, stdout, stderr) = run(&mut self.kv(arguments));
        assert_eq!((code, &*stderr), (Some(0), ""), "{arguments:?}");
        stdout
    }

    /// Ends the node as a power cut would.
    pub fn kill(&mut self) {
        self.process.kill().expect("the node can be killed");
        self.process.wait().expect("the node ends");
    }

    /// The body of `/v1/cluster`.
    pub fn cluster(&self) -> String {
        let mut stream = TcpStream::connect(&self.address).expect("the node listens");
        let request = "GET /v1/cluster HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("the node reads");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("the node answers text");
        answer.split_once("\r\n\r\n").expect("the answer has a body").1.to_owned()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.process.kill().expect("the node can be killed");
        self.process.wait().expect("the node ends");
    }
}

/// The exit code, stdout and stderr.
pub fn run(command: &mut Command) -> (Option<i32>, String, String) {
    let output = command.output().expect("the command can be started");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

//! A node with a low file descriptor limit: connections must never take the descriptors that storage needs.

use tests::{Cluster, Node, Ports, Program, Shape, TEST_TIMEOUT, eventually, http};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const FILES_MAX: u32 = 256;

/// As many as would take nearly all of them.
const IDLE: usize = 250;

/// Of 1 MiB each.
const VALUES: usize = 40;

/// The number that `/metrics` gives for `name`.
fn sample(page: &str, name: &str) -> u32 {
    let line = page.lines().find(|line| line.split(' ').next() == Some(name));
    let number = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    number.unwrap_or_else(|| panic!("{name}: {page}"))
}

/// Beside more idle connections than it may have files, a node goes on writing, reading and starting new segments.
#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_leave_the_disk_its_files() {
    let ports = Ports::take(2);
    let scratch = tempfile::tempdir().expect("a directory");
    // Small segments and snapshots, so that many are begun.
    let settings = [
        format!("data={}", scratch.path().join("data").display()),
        format!("http_listen={}", ports.address(0)),
        format!("peer_listen={}", ports.address(1)),
        "storage.segment_bytes=4194304".to_owned(),
        "raft.snapshot_log_bytes_min=8388608".to_owned(),
    ];
    let args = settings.into_iter().flat_map(|setting| ["--set".to_owned(), setting]).collect();
    let program = Program { files_max: Some(FILES_MAX), ..Program::default() };
    let mut node = Node::new(1, args, ports.address(0), scratch.path().join("log")).run_by(program);
    node.start();
    node.ready().await;
    let mut idle = Vec::new();
    for _ in 0..IDLE {
        idle.push(TcpStream::connect(node.http()).await.expect("the node listens"));
    }
    let url = |number: usize| format!("http://{}/v1/kv/{number}", node.http());
    for number in 0..VALUES {
        let written = http().put(url(number)).body(vec![number as u8; 1 << 20]).send().await;
        assert_eq!(written.expect("the node answers").status(), 201, "{}", node.log_end());
    }
    let page = http().get(format!("http://{}/metrics", node.http())).send().await.expect("the node answers");
    let page = page.text().await.expect("text");
    assert_eq!(sample(&page, "process_max_fds"), FILES_MAX);
    assert!(sample(&page, "process_open_fds") < FILES_MAX * 7 / 8, "{page}");
    let bound = sample(&page, "flotilla_http_connections_max");
    assert!(bound < FILES_MAX / 2, "{bound}");
    assert!(node.log().contains(&format!("client connections are bounded to {bound}")), "{}", node.log());
    for number in 0..VALUES {
        let read = http().get(url(number)).send().await.expect("the node answers");
        assert_eq!(read.bytes().await.expect("a body"), vec![number as u8; 1 << 20]);
    }
    assert!(node.stop().await.success(), "{}", node.log_end());
    drop(idle);
}

/// A Redis connection that the node has accepted and answered.
async fn ping(address: &str) -> Option<TcpStream> {
    let (mut stream, mut reply) = (TcpStream::connect(address).await.ok()?, [0; 7]);
    stream.write_all(b"PING\r\n").await.ok()?;
    timeout(TEST_TIMEOUT, stream.read_exact(&mut reply)).await.expect("a reply or a close in time").ok()?;
    Some(stream)
}

/// One service's clients may take all descriptors but the reserve. The HTTP API and the disk go on working then, and the service
/// accepts clients again when others have left.
#[tokio::test(flavor = "multi_thread")]
async fn a_service_takes_descriptors_by_demand() {
    const LIMIT: usize = 600;
    let ports = Ports::take(1);
    let address = ports.address(0);
    let settings = vec!["services.redis.enabled=true".to_owned(), format!("services.redis.listen={address}")];
    let mut cluster = Cluster::prepare(&Shape { nodes: 1, settings, ..Shape::default() });
    cluster.node(1).exchange(Program { files_max: Some(LIMIT as u32), ..Program::default() });
    cluster.start_all().await;
    let mut clients = vec![eventually("the Redis port is open", || ping(&address)).await];
    while let Some(client) = ping(&address).await {
        clients.push(client);
    }
    assert!((LIMIT / 3..LIMIT / 2).contains(&clients.len()), "{}", clients.len());
    let node = cluster.node(1);
    let written = http().put(format!("http://{}/v1/kv/key", node.http())).body("value").send().await;
    assert_eq!(written.expect("the node answers").status(), 201);
    eventually("the log has the cause", async || node.log().contains("refusing connections").then_some(()))
        .await;
    clients.clear();
    eventually("the Redis port accepts clients again", || ping(&address)).await;
}

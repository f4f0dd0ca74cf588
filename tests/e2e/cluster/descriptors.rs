//! A node with a low file descriptor limit: connections must never take the descriptors that storage needs.

use crate::support::{ClusterExt, NodeExt, ShapeExt, in_time, one_node, start_with_service, until};
use tests::{Cluster, Program, Shape, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const FILES_MAX: u64 = 256;

/// As many as would take nearly all of them.
const IDLE: usize = 250;

/// Of 1 MiB each.
const VALUES: usize = 40;

/// Beside more idle connections than it may have files, a node goes on writing, reading and starting new segments.
#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_leave_the_disk_its_files() {
    // Small segments and snapshots, so that many are begun.
    let settings = ["storage.segment_bytes=4194304", "raft.snapshot_log_bytes_min=8388608"];
    let program = Program { files_max: Some(FILES_MAX as u32), ..Program::default() };
    let mut cluster = Cluster::start(Shape { program, ..one_node() }.with(&settings)).await;
    let (api, node) = (cluster.api(1), cluster.node(1));
    let mut idle = Vec::new();
    for _ in 0..IDLE {
        idle.push(TcpStream::connect(node.http()).await.expect("the node listens"));
    }
    for number in 0..VALUES {
        api.send(&format!("PUT /v1/kv/{number}"), &vec![number as u8; 1 << 20]).await.expect(201);
    }
    let page = api.get("/metrics").await;
    assert_eq!(page.sample("process_max_fds"), FILES_MAX);
    assert!(page.sample("process_open_fds") < FILES_MAX * 7 / 8, "{}", page.text());
    let bound = page.sample("flotilla_http_connections_max");
    assert!(bound < FILES_MAX / 2, "{bound}");
    assert!(node.log().contains(&format!("client connections are bounded to {bound}")), "{}", node.log());
    for number in 0..VALUES {
        assert_eq!(api.get(&format!("/v1/kv/{number}")).await.body, vec![number as u8; 1 << 20]);
    }
    assert!(node.stop().await.success(), "{}", node.log_end());
    drop(idle);
}

/// A Redis connection that the node has accepted and answered.
async fn ping(address: &str) -> Option<TcpStream> {
    let (mut stream, mut reply) = (TcpStream::connect(address).await.ok()?, [0; 7]);
    stream.write_all(b"PING\r\n").await.ok()?;
    in_time(stream.read_exact(&mut reply)).await.ok()?;
    Some(stream)
}

/// One service's clients may take all descriptors but the reserve. The HTTP API and the disk go on working then, and the service
/// accepts clients again when others have left.
#[tokio::test(flavor = "multi_thread")]
async fn a_service_takes_descriptors_by_demand() {
    const LIMIT: usize = 600;
    let program = Program { files_max: Some(LIMIT as u32), ..Program::default() };
    let (mut cluster, ports) = start_with_service(Shape { program, ..one_node() }, "redis").await;
    let address = ports.address(0);
    let mut clients = vec![eventually("the Redis port is open", || ping(&address)).await];
    while let Some(client) = ping(&address).await {
        clients.push(client);
    }
    assert!((LIMIT / 3..LIMIT / 2).contains(&clients.len()), "{}", clients.len());
    let node = cluster.node(1);
    node.api().send("PUT /v1/kv/key", "value").await.expect(201);
    until("the log has the cause", async || node.log().contains("no file descriptor is left")).await;
    clients.clear();
    eventually("the Redis port accepts clients again", || ping(&address)).await;
}

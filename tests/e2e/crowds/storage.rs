//! Files, through each endpoint that serves them.

use super::driver::{CrowdCluster, TargetNode, connect_all};
use super::http_clients::get_all;
use super::payload::{PAYLOAD_BYTES, PayloadCounter, filler};
use crate::support::{Api, ClusterExt, until};
use futures_util::future::join_all;
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

const FILE_PATH: &str = "/v1/files/photos/site/big.bin";

const TFTP_BLOCK_BYTES: usize = 60_000;
const TFTP_RETRANSMIT_INTERVAL: Duration = Duration::from_secs(1);

async fn start_with_file(service: Option<&str>, path: &str) -> CrowdCluster {
    let nodes = CrowdCluster::start(TargetNode::Single, service).await;
    nodes.api.retry(&format!("PUT {path}"), filler(PAYLOAD_BYTES)).await;
    nodes
}

async fn download_all(nodes: &CrowdCluster, path: &str) {
    let (endpoint, head) = (Api::new(&nodes.address), format!("HEAD {path}"));
    until("the endpoint has the file", async || endpoint.send(&head, "").await.is_success()).await;
    get_all(nodes, path, PayloadCounter::WHOLE).await;
}

/// Every client of the HTTP API gets a whole file.
#[tokio::test(flavor = "multi_thread")]
async fn all_download_a_file() {
    download_all(&start_with_file(None, FILE_PATH).await, FILE_PATH).await;
}

/// Every S3 client gets a whole object.
#[tokio::test(flavor = "multi_thread")]
async fn all_get_an_s3_object() {
    download_all(&start_with_file(Some("s3"), FILE_PATH).await, "/photos/site/big.bin").await;
}

/// Every S3 client gets all keys of a bucket.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_an_s3_bucket() {
    // With its XML, a listing has about 600 kB.
    const OBJECTS: usize = 500;
    const KEY_BYTES: usize = 1_000;
    let nodes = start_with_file(Some("s3"), FILE_PATH).await;
    let puts =
        Vec::from_iter((0..OBJECTS).map(|id| format!("PUT /v1/files/photos/{id}{}", filler(KEY_BYTES))));
    for batch in puts.chunks(20) {
        join_all(batch.iter().map(|put| nodes.api.retry(put, "v"))).await;
    }
    get_all(&nodes, "/photos?list-type=2", PayloadCounter::expecting(OBJECTS * KEY_BYTES)).await;
}

/// Every visitor of a web site gets a whole file.
#[tokio::test(flavor = "multi_thread")]
async fn all_download_from_a_web_site() {
    let nodes = start_with_file(Some("web"), FILE_PATH).await;
    nodes.cluster.flotilla(0, "web publish files://photos/site").await;
    download_all(&nodes, "/big.bin").await;
}

/// Every client of the balancer gets a whole file, although the same node is the upstream too.
#[tokio::test(flavor = "multi_thread")]
async fn all_download_through_the_balancer() {
    let nodes = start_with_file(Some("balancer"), FILE_PATH).await;
    let upstream: SocketAddr = nodes.api_address.parse().expect("an address");
    let instance = json!({"address": upstream.ip(), "port": upstream.port(), "ttl_ms": 0});
    nodes.api.call("PUT /v1/registry/api/1", instance).await;
    let routes = json!({"routes": [{"pool": "api"}], "pools": {"api": {"service": "api"}}});
    nodes.api.call("PUT /v1/balancer", routes).await;
    download_all(&nodes, FILE_PATH).await;
}

/// Every TFTP client gets a whole file. UDP has no connections and loses packets, so clients retransmit, but no transfer may fail.
#[tokio::test(flavor = "multi_thread")]
async fn all_download_by_tftp() {
    let nodes = start_with_file(Some("tftp"), "/v1/files/tftp/kernel").await;
    let server: SocketAddr = nodes.address.parse().expect("an address");
    let sockets = connect_all(async |_| UdpSocket::bind("127.0.0.1:0").await.expect("a free port")).await;
    // All ports stay bound, so that a late packet reaches no other socket.
    nodes
        .serve("TFTP", Vec::from_iter(&sockets), async |socket| download_by_tftp(socket, server).await)
        .await;
}

async fn download_by_tftp(socket: &UdpSocket, mut peer: SocketAddr) {
    let mut output = format!("\0\x01kernel\0octet\0blksize\0{TFTP_BLOCK_BYTES}\0").into_bytes();
    let (mut input, mut counter) = (vec![0; 4 + TFTP_BLOCK_BYTES], PayloadCounter::WHOLE);
    // The acknowledgement of the options counts as block 0.
    for block in 0..=(PAYLOAD_BYTES / TFTP_BLOCK_BYTES + 1) as u8 {
        loop {
            socket.send_to(&output, peer).await.expect("an open socket");
            let Ok(received) = timeout(TFTP_RETRANSMIT_INTERVAL, socket.recv_from(&mut input)).await else {
                continue;
            };
            let (bytes, sender) = received.expect("an open socket");
            match &input[..bytes] {
                [0, 6, ..] if block == 0 => peer = sender,
                [0, 3, 0, number, data @ ..] if *number == block => counter.count(data),
                [0, 3 | 6, ..] => continue,
                error => panic!("{}", error.escape_ascii()),
            }
            break;
        }
        output = vec![0, 4, 0, block];
    }
    socket.send_to(&output, peer).await.expect("an open socket");
    counter.assert_complete(&[]);
}

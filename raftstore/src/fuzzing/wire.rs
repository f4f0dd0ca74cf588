//! The node-to-node wire as a peer uses it that sends anything at all: a node of one group listens, a
//! peer greets it, or does not, and sends frames that are well sealed and make no sense.

use super::log::Log;
use crate::{
    Host, HostConfig, Network, RaftConfig, RaftMemberAddresses, SimulatedClock, SimulatedDisk,
    SimulatedNetwork, StorageConfig, TransportConfig,
};
use common::btree::CollectBTree;
use futures_util::FutureExt;
use proto::{GroupId, NodeId};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

const CLUSTER: &str = "c";
const GROUP: GroupId = GroupId(1);

/// The node, and the peer that talks to it.
const NODE: NodeId = NodeId(2);
const PEER: NodeId = NodeId(1);
const AT: &str = "10.0.0.2:1";
const PEER_AT: &str = "10.0.0.1:1";

/// The protocol version used after the handshake, as this file implements it.
const PROTOCOL: u16 = 2;

/// Longer than anything takes that is answered at all.
const SILENCE: Duration = Duration::from_secs(2);
const ELECTION: Duration = Duration::from_secs(10);

/// The first byte of a peer's input: a lane number, or any other value for bytes without a handshake.
pub const LANES: std::ops::RangeInclusive<u8> = 1..=5;

/// Added to a lane's number: the following bytes are not frames, and are sent verbatim after the handshake.
pub const RAW: u8 = 0x80;

/// A frame: length, CRC of what follows it, version, kind, group, id, payload.
pub fn frame(kind: u8, group: u64, id: u64, payload: &[u8]) -> Vec<u8> {
    let sealed = [&[1, kind][..], &group.to_le_bytes(), &id.to_le_bytes(), payload].concat();
    let length = u32::try_from(4 + sealed.len()).unwrap_or(u32::MAX);
    [&length.to_le_bytes()[..], &crc32fast::hash(&sealed).to_le_bytes(), &sealed].concat()
}

fn hello(lane: u8) -> Vec<u8> {
    let text = |text: &str| [&(text.len() as u16).to_le_bytes()[..], text.as_bytes()].concat();
    let head = [b"flotilla", &PROTOCOL.to_le_bytes()[..], &[lane]].concat();
    let nodes = [PEER.0.to_le_bytes(), NODE.0.to_le_bytes()].concat();
    frame(1, 0, 0, &[head, nodes, text(CLUSTER), text(PEER_AT)].concat())
}

/// The destination of frames for the group's replica on a disk of this incarnation.
fn mailbox(incarnation: u128) -> u64 {
    let words = [(incarnation >> 64) as u64, incarnation as u64, GROUP.0, 0];
    words.into_iter().fold(0, |hash, word| {
        let word = (hash ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
        let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    })
}

/// The bytes that the peer sends for `input`. Its first byte is the lane, followed by frames: a kind, a byte that selects
/// recipient and stream, a two-byte payload length, and as much of the payload as is present. Other input is sent verbatim.
fn said(input: &[u8], mailbox: u64) -> Vec<u8> {
    let Some((first, mut rest)) = input.split_first() else { return Vec::new() };
    let lane = first & !RAW;
    if !LANES.contains(&lane) {
        return rest.to_vec();
    }
    let mut said = hello(lane);
    if *first != lane {
        said.extend(rest);
        return said;
    }
    while let Some(([kind, target, low, high], more)) = rest.split_first_chunk::<4>() {
        let length = usize::from(u16::from_le_bytes([*low, *high])).min(more.len());
        let (payload, more) = more.split_at(length);
        let group = [mailbox, 0, GROUP.0, u64::MAX][usize::from(target & 3)];
        said.extend(frame(*kind, group, u64::from(target >> 2), payload));
        rest = more;
    }
    said
}

/// Sends the peer's bytes for `input` and returns the node's reply. Nothing may panic, and the node must accept the next
/// connection.
pub fn talk(input: &[u8]) -> Vec<u8> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime can be had").block_on(converse(input))
}

async fn start(node: NodeId, at: &str, network: Arc<dyn Network>) -> Arc<Host> {
    let config = HostConfig {
        cluster: CLUSTER.into(),
        node,
        listen: at.into(),
        raft: RaftConfig::default(),
        storage: StorageConfig::default(),
        transport: TransportConfig::default(),
    };
    let (disk, clock) = (Arc::new(SimulatedDisk::new()), Arc::new(SimulatedClock::starting_at(1)));
    Host::start(config, disk, network, clock).await.expect("a new node starts")
}

async fn converse(input: &[u8]) -> Vec<u8> {
    crate::seed(1);
    let network = SimulatedNetwork::new();
    let host = start(NODE, AT, network.host("10.0.0.2")).await;
    let members = [(NODE, RaftMemberAddresses { peer: AT.into(), http: String::new() })].collect_map();
    host.form(&members).await.expect("it is alone");
    let group = host.open_group(GROUP, Log::default).await.expect("a group opens");
    group.bootstrap(&members).await.expect("it is alone");
    group.wait_for_leader(ELECTION).await.expect("it is alone");
    group.propose("held".into()).await.expect("it is alone");

    let peer = network.host("10.0.0.1");
    // A replica that is alone in its group listens to a node that has vouched for its disk, and to no other.
    let vouching = start(PEER, PEER_AT, peer.clone()).await;
    host.locate(PEER, PEER_AT);
    host.vouched().await;
    let received = exchange(&*peer, &said(input, mailbox(host.incarnation().0))).await;
    let failed = host.failed().now_or_never();
    assert!(failed.is_none(), "a peer's bytes end its connection, never the node: {failed:?}");
    let next = exchange(&*peer, &hello(4)).await;
    assert!(next.get(9) == Some(&2), "the next peer is welcome: {next:?}");
    host.shutdown().await.expect("nothing has failed");
    vouching.shutdown().await.expect("nothing has failed");
    received
}

/// Sends bytes on a new connection, and returns everything received until the node falls silent.
async fn exchange(peer: &dyn Network, say: &[u8]) -> Vec<u8> {
    let mut stream = peer.connect(AT).await.expect("the node listens");
    let mut received = Vec::new();
    // The node may close the connection early; a peer that is still writing sees that below.
    if let Ok(Ok(())) = timeout(SILENCE, stream.write_all(say)).await {
        drop(stream.flush().await);
    }
    while let Ok(Ok(1..)) = timeout(SILENCE, stream.read_buf(&mut received)).await {}
    received
}

/// One peer message of each kind: appends, heartbeats, votes, snapshot chunks, calls.
pub fn samples() -> Vec<Vec<u8>> {
    let number = |number: u64| number.to_le_bytes().to_vec();
    let log_id = |term: u64, index: u64| [number(term), number(index)].concat();
    let some = |bytes: Vec<u8>| [vec![1], bytes].concat();
    // A vote of the term that the node leads: it replies and remains leader.
    let vote = [number(1), number(PEER.0), vec![1]].concat();
    // Of one that it has yet to see: it follows.
    let later = [number(1_000), number(PEER.0), vec![1]].concat();
    let entry = |index: u64, kind: u8, payload: &[u8]| {
        let length = u32::try_from(payload.len()).unwrap_or(0).to_le_bytes();
        [log_id(1, index), vec![kind], length.to_vec(), payload.to_vec()].concat()
    };
    let text = |text: &str| [&(text.len() as u16).to_le_bytes()[..], text.as_bytes()].concat();
    let member = [number(NODE.0), text(AT), text(""), 7_u128.to_le_bytes().to_vec(), number(0)].concat();
    let membership = [vec![1, 0, 1, 0], number(NODE.0), vec![1, 0], member].concat();
    let entries = [entry(1, 0, b""), entry(2, 1, b"data"), entry(3, 2, &membership)].concat();
    let head = [vote.clone(), some(log_id(1, 0)), vec![0]].concat();
    let append = [number(0), head.clone(), 3_u32.to_le_bytes().to_vec(), entries].concat();
    let meta = [some(log_id(1, 3)), some(log_id(1, 3)), membership].concat();
    let call =
        |service: u8, body: &[u8]| [vec![service], 1_000_u32.to_le_bytes().to_vec(), body.to_vec()].concat();
    let part = |kind: u8, target: u8, payload: Vec<u8>| {
        let length = u16::try_from(payload.len()).unwrap_or(0).to_le_bytes();
        [vec![kind, target], length.to_vec(), payload].concat()
    };
    let vote_request = [vote.clone(), some(log_id(1, 0)), vec![0]].concat();
    let transfer = [vote.clone(), number(NODE.0), vec![0]].concat();
    vec![
        [vec![1], part(16, 4, append)].concat(),
        [vec![1], part(33, 0, vote_request.clone()), part(34, 0, vote_request), part(35, 0, transfer)]
            .concat(),
        [vec![2], part(32, 0, head), part(4, 0, vec![])].concat(),
        [
            vec![3],
            part(48, 4, [later, meta].concat()),
            part(49, 4, b"piece".to_vec()),
            part(50, 4, number(1)),
        ]
        .concat(),
        [
            vec![4],
            part(64, 1, call(1, b"")),
            part(64, 5, call(2, &number(1))),
            part(64, 9, call(3, &number(1))),
        ]
        .concat(),
        [vec![0], hello(4)].concat(),
    ]
}

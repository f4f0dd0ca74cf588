//! Snapshots: whole, cancelled, resumed, slow to install.

use super::*;
use crate::transport::config::SNAPSHOT_RESUME_TIMEOUT;
use crate::transport::frame::{FrameKind, encode_frame};
use crate::transport::handshake::{HelloMessage, PROTOCOL};
use crate::transport::lane_kind::LaneKind;
use crate::transport::message::encode_snapshot_begin;
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::network::NetSnapshot;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

type OpenraftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, FakeSnapshotChunks>;
type Sent = Result<SnapshotResponse, StreamingError<TypeConfig>>;

fn snapshot(count: usize, bytes: usize) -> OpenraftSnapshot {
    let meta = SnapshotMeta { last_log_id: Some(id(9)), ..SnapshotMeta::default() };
    OpenraftSnapshot {
        meta,
        snapshot: FakeSnapshotChunks {
            count,
            bytes,
            read: Arc::default(),
            withdrawn: watch::Sender::default(),
        },
    }
}

async fn send(pair: &TestNodePair, snapshot: OpenraftSnapshot) -> Sent {
    let never = std::future::pending::<ReplicationClosed>();
    let vote = Vote::new_committed(4, 1);
    pair.client(GROUP).full_snapshot(vote, snapshot, never, RPCOption::new(SECOND)).await
}

async fn assert_snapshot_arrives(world: TestNetworks) {
    let pair = TestNodePair::start(world, TransportConfig::default(), FakeNode::default()).await;
    assert_eq!(
        send(&pair, snapshot(20, 1_000_000)).await.unwrap(),
        SnapshotResponse::new(Vote::new_committed(4, 1))
    );
    let installed = pair.node.replica.installed.borrow();
    assert_eq!(installed.len(), 1);
    let pieces = &installed[0];
    assert_eq!(pieces.len(), 20);
    assert!(pieces.iter().enumerate().all(|(number, piece)| **piece == vec![number as u8; 1_000_000]));
}

/// Pieces arrive whole and in order, and are installed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_arrives_over_tcp() {
    assert_snapshot_arrives(TestNetworks::tcp()).await;
}

/// The same in the simulation.
#[tokio::test(start_paused = true)]
async fn a_snapshot_arrives_when_simulated() {
    assert_snapshot_arrives(TestNetworks::simulated()).await;
}

/// An empty snapshot is installed too.
#[tokio::test(start_paused = true)]
async fn an_empty_snapshot_arrives() {
    let pair = TestNodePair::simulated().await;
    send(&pair, snapshot(0, 0)).await.unwrap();
    assert_eq!(pair.node.replica.installed.borrow()[0].len(), 0);
}

/// A receiver that takes nothing stops the sender at the window; that it lives on keeps the transfer, too.
#[tokio::test(start_paused = true)]
async fn the_window_holds_the_sender() {
    let pair = TestNodePair::simulated().await;
    close_gate(&pair.node.replica.pieces);
    let slow = snapshot(100, 500_000);
    let read = slow.snapshot.read.clone();
    let sending = send(&pair, slow);
    let opening = async {
        tokio::time::sleep(60 * SECOND).await;
        let read = read.load(Ordering::SeqCst);
        assert!((8..=9).contains(&read), "4 MiB are under way and one piece is held back: {read}");
        open_gate(&pair.node.replica.pieces);
    };
    let (sent, ()) = tokio::join!(sending, opening);
    sent.unwrap();
    assert_eq!(pair.node.replica.installed.borrow()[0].len(), 100);
}

/// Installing may take far longer than the silence timeout.
#[tokio::test(start_paused = true)]
async fn installing_takes_its_time() {
    let pair = TestNodePair::simulated().await;
    *pair.node.replica.install_time.lock().unwrap() = 90 * SECOND;
    send(&pair, snapshot(3, 10)).await.unwrap();
    assert_eq!(pair.one.stats().bulk.connects, 1);
}

/// A snapshot that waits for others on their way to the same peer gives way as soon as it is withdrawn.
#[tokio::test(start_paused = true)]
async fn a_waiting_snapshot_is_withdrawn() {
    let pair = TestNodePair::simulated().await;
    close_gate(&pair.node.replica.pieces);
    let busy = async { tokio::join!(send(&pair, snapshot(10, 1_000)), send(&pair, snapshot(10, 1_000))) };
    let waiting = snapshot(1, 10);
    let (read, withdrawn) = (waiting.snapshot.read.clone(), waiting.snapshot.withdrawn.clone());
    let withdrawing = async {
        tokio::time::sleep(SECOND).await;
        withdrawn.send_replace(true);
    };
    let given_up = async { tokio::join!(send(&pair, waiting), withdrawing).0 };
    let given_up = tokio::select! {
        biased;
        sent = busy => panic!("the receiver takes nothing: {sent:?}"),
        given_up = tokio::time::timeout(2 * SECOND, given_up) => given_up.expect("it does not wait for the others"),
    };
    assert!(given_up.unwrap_err().to_string().contains("withdrawn"));
    assert_eq!(read.load(Ordering::SeqCst), 0);
}

/// A transfer that openraft cancels ends at once, and the receiver discards what it has.
#[tokio::test(start_paused = true)]
async fn a_cancelled_transfer_leaves_nothing() {
    let pair = TestNodePair::simulated().await;
    close_gate(&pair.node.replica.pieces);
    let (cancel, cancelled) = tokio::sync::oneshot::channel::<()>();
    let cancelled = async move {
        cancelled.await.unwrap();
        ReplicationClosed::new("cancelled")
    };
    let mut client = pair.client(GROUP);
    let sending = client.full_snapshot(
        Vote::new_committed(4, 1),
        snapshot(10, 1_000),
        cancelled,
        RPCOption::new(SECOND),
    );
    let cancelling = async {
        until(|| pair.two.stats().bulk.frames_received >= 11).await;
        cancel.send(()).unwrap();
    };
    let (sent, ()) = tokio::join!(sending, cancelling);
    assert!(matches!(sent, Err(StreamingError::Closed(_))), "{sent:?}");
    pair.node.replica.discarded.subscribe().wait_for(|count| *count == 1).await.unwrap();
    assert!(pair.node.replica.installed.borrow().is_empty());
}

/// A sender that vanished silently does not keep the snapshot slot: the receiver discards what it has long before it would
/// drop the connection.
#[tokio::test(start_paused = true)]
async fn a_silent_sender_is_not_waited_for() {
    let pair = TestNodePair::simulated().await;
    let (began, silence) = (Instant::now(), TransportConfig::default().progress_timeout());
    let hello = {
        let (from, to) = (NodeId(1), NodeId(2));
        let (cluster, at) = ("test".into(), String::new());
        HelloMessage { protocol: PROTOCOL, lane: LaneKind::Bulk, from, to, cluster, at, claim: None }.encode()
    };
    let begins = encode_frame(FrameKind::SnapshotBegin, GROUP, 1, 128, |into| {
        encode_snapshot_begin(into, &Vote::new_committed(4, 1), &SnapshotMeta::default());
    });
    let mut stream = pair.world.networks[0].connect(&pair.address.peer).await.unwrap();
    stream.write_all(&[hello, begins].concat()).await.unwrap();
    pair.node.replica.discarded.subscribe().wait_for(|count| *count == 1).await.unwrap();
    let waited = began.elapsed();
    assert!((silence..3 * silence).contains(&waited), "{waited:?} on the simulated clock");
}

/// Below level 5, a connection that breaks ends the transfer for a retry from the start, and the receiver discards what it has.
#[tokio::test(start_paused = true)]
async fn a_break_is_tried_again() {
    let pair = TestNodePair::simulated().await;
    close_gate(&pair.node.replica.pieces);
    let sending = send(&pair, snapshot(10, 1_000));
    let breaking = async {
        until(|| pair.two.stats().bulk.frames_received >= 11).await;
        pair.world.network().reset("a", "b");
    };
    let (sent, ()) = tokio::join!(sending, breaking);
    assert!(matches!(sent, Err(StreamingError::Network(_))), "{sent:?}");
    pair.node.replica.discarded.subscribe().wait_for(|count| *count == 1).await.unwrap();
    open_gate(&pair.node.replica.pieces);
    send(&pair, snapshot(10, 1_000)).await.unwrap();
    assert_eq!(pair.node.replica.installed.borrow().len(), 1);
}

/// Nodes of level 5, with a window of four pieces of 1,000 bytes.
async fn resuming_pair() -> TestNodePair {
    let config = TransportConfig { snapshot_window_bytes: 4_000, ..TransportConfig::default() };
    let pair = TestNodePair::start(TestNetworks::simulated(), config, FakeNode::default()).await;
    pair.one.enable_snapshot_resumption();
    pair
}

/// Lets the receiver take `count` more pieces. It is then in the middle of the next one.
async fn take_pieces(pair: &TestNodePair, count: usize) {
    let gate = &pair.node.replica.pieces;
    gate.add_permits(count);
    tokio::time::sleep(10 * SECOND).await;
    assert_eq!(gate.available_permits(), 0);
}

/// Resets and lost acknowledgements each cost at most a window, and the sink gets every piece once.
#[tokio::test(start_paused = true)]
async fn an_interrupted_transfer_resumes() {
    let pair = resuming_pair().await;
    let (network, replica) = (pair.world.network(), &pair.node.replica);
    close_gate(&replica.pieces);
    let interrupting = async {
        for _ in 0..3 {
            take_pieces(&pair, 10).await;
            network.reset("a", "b");
            take_pieces(&pair, 10).await;
            network.cut("b", "a");
            take_pieces(&pair, 2).await;
            network.heal();
        }
        open_gate(&replica.pieces);
    };
    tokio::join!(send(&pair, snapshot(100, 1_000)), interrupting).0.unwrap();
    let whole: Vec<Bytes> = (0..100_u8).map(|number| Bytes::from(vec![number; 1_000])).collect();
    assert!(*replica.installed.borrow() == [whole]);
    assert!(pair.one.stats().sent.snapshot_pieces <= 100 + 6 * 4);
}

/// The sender gets the reply whether the connection returns during the installation or after it.
#[tokio::test(start_paused = true)]
async fn a_lost_reply_is_repeated() {
    for install_time in [5 * SECOND, 200 * SECOND] {
        let pair = resuming_pair().await;
        *pair.node.replica.install_time.lock().unwrap() = install_time;
        let interrupting = async {
            tokio::time::sleep(SECOND).await;
            pair.world.network().cut("b", "a");
            tokio::time::sleep(20 * SECOND).await;
            pair.world.network().heal();
        };
        tokio::join!(send(&pair, snapshot(10, 1_000)), interrupting).0.unwrap();
        assert_eq!(pair.node.replica.installed.borrow().len(), 1);
        assert_eq!(pair.one.stats().sent.snapshot_pieces, 10);
    }
}

/// Both sides release a transfer if the link stays down or the receiver has forgotten it, and the next one starts from the beginning.
#[tokio::test(start_paused = true)]
async fn a_transfer_that_cannot_resume_leaves_nothing() {
    for is_forgotten in [false, true] {
        let pair = resuming_pair().await;
        let (network, replica) = (pair.world.network(), &pair.node.replica);
        close_gate(&replica.pieces);
        let interrupting = async {
            take_pieces(&pair, 10).await;
            if is_forgotten {
                pair.two.local.incoming_snapshots.end_all();
            } else {
                network.partition(&["a"], &["b"]);
            }
            open_gate(&replica.pieces);
            tokio::time::sleep(2 * SNAPSHOT_RESUME_TIMEOUT).await;
        };
        let error = tokio::join!(send(&pair, snapshot(100, 1_000)), interrupting).0.unwrap_err();
        assert_eq!(error.to_string().contains("has discarded"), is_forgotten, "{error}");
        assert_eq!(*replica.discarded.borrow(), 1);
        network.heal();
        send(&pair, snapshot(7, 1_000)).await.unwrap();
        assert_eq!(replica.installed.borrow()[0].len(), 7);
    }
}

//! Append streams: order, windows, ends.

use super::*;
use crate::transport::batch::FrameBatch;
use crate::transport::frame::{FrameKind, ReceivedFrame};
use crate::transport::lane_kind::LaneKind;
use crate::transport::queue::LaneCallQueue;

const OPTION_TTL: Duration = Duration::from_millis(100);

async fn ordered_and_pipelined(world: TestNetworks) {
    let pair = TestNodePair::start(world, TransportConfig::default(), FakeNode::default()).await;
    close_gate(&pair.node.replica.gate);
    let mut client = pair.client(GROUP);
    let (feed, input) = feed();
    let mut answers = client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
    (1..=200).for_each(|index| feed.send(append(index, 100)));
    drop(feed);
    let replica = pair.node.replica.clone();
    let opened = async {
        // None has been answered when all have arrived.
        assert_eq!(replica.wait_appended(200).await, (1..=200).collect::<Vec<_>>());
        open_gate(&replica.gate);
    };
    let answered = async {
        for index in 1..=200 {
            assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(index))));
        }
        assert!(answers.next().await.is_none(), "the stream ends with its input");
    };
    tokio::join!(opened, answered);
}

/// Requests leave before earlier ones are answered, arrive in order, and are answered in order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_are_ordered_and_pipelined_over_tcp() {
    ordered_and_pipelined(TestNetworks::tcp()).await;
}

/// The same in the simulation.
#[tokio::test(start_paused = true)]
async fn appends_are_ordered_and_pipelined_when_simulated() {
    ordered_and_pipelined(TestNetworks::simulated()).await;
}

/// A stalled receiver stops the sender at the stream's window; what does not fit is not even read.
#[tokio::test(start_paused = true)]
async fn a_stalled_receiver_stops_the_sender() {
    let config = TransportConfig {
        window_bytes: 1_000_000,
        stream_window_bytes: 600_000,
        progress_timeout_ms: 60_000,
        ..TransportConfig::default()
    };
    let node = FakeNode { many: true, ..FakeNode::default() };
    let pair = TestNodePair::start(TestNetworks::simulated(), config, node).await;
    let replica = &pair.node.replica;
    close_gate(&replica.gate);
    let mut clients: Vec<_> = (1..=4).map(|group| pair.client(GroupId(group))).collect();
    let mut streams = Vec::new();
    let mut given = Vec::new();
    for client in &mut clients {
        let count = Arc::new(AtomicUsize::new(0));
        given.push(count.clone());
        let input = futures_util::stream::iter(1..=100_u64).map(move |index| {
            count.fetch_add(1, Ordering::SeqCst);
            append(index, 100_000)
        });
        streams.push(client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap());
    }
    let mut all = futures_util::stream::select_all(streams);
    assert!(tokio::time::timeout(10 * SECOND, all.next()).await.is_err(), "nothing is answered");
    let arrived = replica.bytes.load(Ordering::SeqCst);
    assert!((800_000..=1_000_000).contains(&arrived), "the shared window is used and kept: {arrived}");
    let read: usize = given.iter().map(|count| count.load(Ordering::SeqCst)).sum();
    assert!(read <= 10 + 4, "at most one request a stream is held back beside the window: {read}");
    assert!(
        given.iter().all(|count| count.load(Ordering::SeqCst) <= 7),
        "no stream takes more than its share"
    );
    open_gate(&replica.gate);
    for _ in 0..400 {
        assert!(all.next().await.unwrap().unwrap().is_ok());
    }
    assert_eq!(replica.bytes.load(Ordering::SeqCst), 40_000_000);
}

/// Groups with stalled replicas do not block another that writes little to the same peer.
#[tokio::test(start_paused = true)]
async fn stalled_groups_leave_room_for_others() {
    let config = TransportConfig {
        window_bytes: 1_000_000,
        stream_window_bytes: 600_000,
        progress_timeout_ms: 60_000,
        ..TransportConfig::default()
    };
    let apart = Some((GROUP, Arc::default()));
    let node = FakeNode { many: true, apart, ..FakeNode::default() };
    let pair = TestNodePair::start(TestNetworks::simulated(), config, node).await;
    close_gate(&pair.node.replica.gate);
    let mut clients: Vec<_> = (1..=4).map(|group| pair.client(GroupId(group))).collect();
    let mut streams = Vec::new();
    for client in &mut clients {
        let input = futures_util::stream::iter((1..=100).map(|index| append(index, 50_000)));
        streams.push(client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap());
    }
    let mut stalled = futures_util::stream::select_all(streams);
    assert!(tokio::time::timeout(10 * SECOND, stalled.next()).await.is_err(), "nothing is answered");

    let mut other = pair.client(GROUP);
    let input = futures_util::stream::iter((1..=100).map(|index| append(index, 1_000)));
    let answers = other.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
    let answered = tokio::select! {
        biased;
        answer = stalled.next() => panic!("nothing is answered: {answer:?}"),
        answered = tokio::time::timeout(SECOND, answers.count()) => answered,
    };
    assert_eq!(answered, Ok(100));
}

/// An append larger than a frame should be travels in parts, each answered; openraft sees the matching index grow.
#[tokio::test(start_paused = true)]
async fn large_appends_are_cut() {
    let pair = TestNodePair::simulated().await;
    let mut client = pair.client(GROUP);
    let entries = (1..=40).flat_map(|index| append(index, 100_000).entries).collect();
    let request = AppendEntriesRequest { entries, ..append(1, 0) };
    let input = futures_util::stream::iter([request]);
    let answers = client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
    let matched: Vec<_> = answers.map(|answer| answer.unwrap().unwrap().unwrap().index()).collect().await;
    assert_eq!(matched, [10, 20, 30, 40]);
    assert_eq!(*pair.node.replica.appended.borrow(), matched);
}

/// A request without entries that follows `index` and carries the commit index.
fn notice(index: u64, committed: u64) -> AppendEntriesRequest {
    let (prev_log_id, leader_commit) = (Some(id(index)), Some(id(committed)));
    AppendEntriesRequest { prev_log_id, leader_commit, entries: Vec::new(), ..append(index, 0) }
}

/// The commit index travels with the next entries if they come soon, alone if none do, and at once when the stream ends.
#[tokio::test(start_paused = true)]
async fn notices_travel_with_entries() {
    let pair = TestNodePair::simulated().await;
    let replica = &pair.node.replica;
    let mut client = pair.client(GROUP);
    let (feed, input) = feed();
    let mut answers = client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
    feed.send(append(1, 10));
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(1))));
    feed.send(notice(1, 1));
    assert!(tokio::time::timeout(MS, answers.next()).await.is_err(), "it waits");
    feed.send(append(2, 10));
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(2))));
    assert_eq!(*replica.appended.borrow(), [1, 2]);
    feed.send(notice(2, 2));
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(2))));
    assert_eq!(*replica.appended.borrow(), [1, 2, 2]);
    feed.send(notice(2, 2));
    drop(feed);
    let began = tokio::time::Instant::now();
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(2))));
    assert_eq!((answers.next().await.is_none(), began.elapsed()), (true, Duration::ZERO));
    assert_eq!(*replica.appended.borrow(), [1, 2, 2, 2]);
}

/// While groups take turns, a notice waits for its group's next turn, and is still sent if there is none.
#[tokio::test(start_paused = true)]
async fn notices_of_busy_groups_wait_for_their_turn() {
    let node = FakeNode { many: true, ..FakeNode::default() };
    let pair = TestNodePair::start(TestNetworks::simulated(), TransportConfig::default(), node).await;
    let replica = &pair.node.replica;
    let (mut client, mut other_client) = (pair.client(GROUP), pair.client(GroupId(8)));
    let ((own, input), (other, other_input)) = (feed(), feed());
    let mut answers = client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
    let mut others = other_client.stream_append(other_input, RPCOption::new(OPTION_TTL)).await.unwrap();
    for turn in 1..=3 {
        for index in 0..4 {
            other.send(append(100 + 4 * turn + index, 10));
            others.next().await.unwrap().unwrap().unwrap();
        }
        close_gate(&replica.gate);
        own.send(append(turn, 10));
        assert!(tokio::time::timeout(3 * MS, answers.next()).await.is_err(), "the follower is busy");
        open_gate(&replica.gate);
        assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(turn))));
        own.send(notice(turn, turn));
        let is_sent = tokio::time::timeout(10 * MS, answers.next()).await.is_ok();
        assert_eq!(is_sent, turn == 1, "only the first turn's notice is sent soon");
    }
    assert_eq!(
        tokio::time::timeout(40 * MS, answers.next()).await.unwrap().unwrap().unwrap(),
        Ok(Some(id(3)))
    );
    let appended = replica.appended.borrow();
    assert_eq!(appended.iter().filter(|index| **index < 100).collect::<Vec<_>>(), [&1, &1, &2, &3, &3]);
}

/// After a conflict the stream is over on both sides: what was sent behind it is dropped, and a new stream on the
/// same connection starts afresh.
#[tokio::test(start_paused = true)]
async fn a_conflict_ends_the_stream() {
    let pair = TestNodePair::simulated().await;
    let replica = &pair.node.replica;
    *replica.conflict_at.lock().unwrap() = Some(2);
    let mut client = pair.client(GROUP);
    let input = futures_util::stream::iter((1..=3).map(|index| append(index, 10)));
    let answers = client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
    let answers: Vec<_> = answers.map(Result::unwrap).collect().await;
    assert_eq!(answers, [Ok(Some(id(1))), Err(AppendError::Conflict { log_id: id(2), hint: None })]);

    *replica.conflict_at.lock().unwrap() = None;
    let input = futures_util::stream::iter((2..=4).map(|index| append(index, 10)));
    let answers = client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
    let answers: Vec<_> = answers.map(Result::unwrap).collect().await;
    assert_eq!(answers, [Ok(Some(id(2))), Ok(Some(id(3))), Ok(Some(id(4)))]);
    assert_eq!(pair.one.stats().entries.connects, 1);
    assert_eq!(pair.one.stats().entries.in_flight, 0);
}

/// Replies to an abandoned stream do not reach its replacement.
#[tokio::test(start_paused = true)]
async fn stale_replies_are_dropped() {
    let pair = TestNodePair::simulated().await;
    let replica = &pair.node.replica;
    close_gate(&replica.gate);
    let mut client = pair.client(GROUP);
    let (old, input) = feed();
    let mut answers = client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
    (1..=5).for_each(|index| old.send(append(index, 10)));
    tokio::select! {
        answer = answers.next() => panic!("nothing may be answered: {answer:?}"),
        _ = replica.wait_appended(5) => {}
    }
    drop(answers);
    let (new, input) = feed();
    let mut answers = client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
    new.send(append(9, 10));
    tokio::select! {
        answer = answers.next() => panic!("nothing may be answered: {answer:?}"),
        _ = replica.wait_appended(6) => {}
    }
    open_gate(&replica.gate);
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(id(9))));
}

/// A group that the peer does not have is `Unreachable`, with the reason, and so is one whose replica stopped.
#[tokio::test(start_paused = true)]
async fn unknown_groups_and_stopped_replicas_back_off() {
    let pair = TestNodePair::simulated().await;
    for (group, why) in [(GroupId(8), "n2 has no replica of g8"), (GROUP, "replica stopped: told so")] {
        *pair.node.replica.stopped.lock().unwrap() = true;
        let mut client = pair.client(group);
        let input = futures_util::stream::iter((1..=3).map(|index| append(index, 10)));
        let mut answers = client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
        let error = answers.next().await.unwrap().unwrap_err();
        assert!(matches!(error, RPCError::Unreachable(_)), "{error:?}");
        assert!(error.to_string().contains(why), "{error}");
        assert!(answers.next().await.is_none());
    }
    let mut stranger = pair.heartbeat_client(GroupId(8)).await;
    assert!(matches!(send_heartbeat(&mut stranger).await, Err(RPCError::Unreachable(_))));
}

/// When the receiver ends a stream, its unsent frames are discarded and not mistaken for anything else: the lane still pings
/// its peer and ends its streams.
#[tokio::test(start_paused = true)]
async fn a_stream_that_was_ended_leaves_nothing_in_its_lane() {
    let (config, kind) = (TransportConfig::default(), LaneKind::Entries);
    let queue = LaneCallQueue::new(kind, "n2 entries".into(), &config, Arc::default(), Arc::default());
    let queue = Arc::new(queue);
    let stream = queue.open_stream(GROUP).unwrap();
    for _ in 0..3 {
        stream.send_frame(FrameKind::Append, Bytes::from_static(b"waits"), None).unwrap();
    }
    let end = ReceivedFrame { kind: FrameKind::End, group: GROUP, id: stream.id(), payload: Bytes::new() };
    queue.deliver_reply(end).unwrap();
    queue.fill_batch(&mut FrameBatch::new(1_000));
    for _ in 0..2 {
        queue.send_control_frame(FrameKind::Ping, GroupId(0), 0);
        assert!(queue.has_frames(), "a ping still goes out");
        queue.fill_batch(&mut FrameBatch::new(1_000));
    }
}

/// A stalled replica on a live node ends the stream after the progress timeout and not before; the connection stays.
#[tokio::test(start_paused = true)]
async fn no_progress_ends_the_stream() {
    let pair = TestNodePair::simulated().await;
    close_gate(&pair.node.replica.gate);
    let mut client = pair.client(GROUP);
    let start = tokio::time::Instant::now();
    let (feed, input) = feed();
    let mut answers = client.stream_append(input, RPCOption::new(OPTION_TTL)).await.unwrap();
    feed.send(append(1, 10));
    let error = answers.next().await.unwrap().unwrap_err();
    assert_eq!(start.elapsed(), 5 * SECOND);
    assert!(matches!(error, RPCError::Network(_)), "{error:?}");
    assert!(answers.next().await.is_none());
    let stats = pair.one.stats().entries;
    assert_eq!((stats.connects, stats.connections_lost, stats.timeouts), (1, 0, 1));
}

/// Votes, pre-votes and transfers are asked and answered as they are; a pre-vote is never granted by default.
#[tokio::test(start_paused = true)]
async fn votes_cross() {
    use openraft::network::{NetTransferLeader, NetVote};
    let pair = TestNodePair::simulated().await;
    let mut client = pair.client(GROUP);
    let request = VoteRequest::new(Vote::new(5, 1), Some(id(3)));
    let option = RPCOption::new(SECOND);
    let vote = client.vote(request.clone(), option.clone()).await.unwrap();
    assert_eq!((vote.vote_granted, vote.vote, vote.last_log_id), (true, Vote::new(5, 1), Some(id(3))));
    let pre_vote = client.pre_vote(request.clone(), option.clone()).await.unwrap();
    assert!(!pre_vote.vote_granted);
    let transfer = TransferLeaderRequest::new(Vote::new_committed(5, 1), 2, None);
    assert_eq!(client.transfer_leader(transfer, option.clone()).await.unwrap(), Ok(()));
    pair.server.shutdown().await;
    let error = client.pre_vote(request, option).await.unwrap_err();
    assert!(matches!(error, RPCError::Unreachable(_)), "{error:?}");
}

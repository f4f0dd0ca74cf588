//! These tests run on tokio's paused clock.

use super::*;
use crate::recordings::{OMRELP, OPENED, RECORDINGS};
use crate::test_sink::TestSink;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use service_host::{BudgetHolder, MemoryClass, RequestMemory};
use service_lines::LINE_BYTES_MAX;
use std::future::pending;
use tokio::io::{DuplexStream, duplex};

const SECOND: Duration = Duration::from_secs(1);

fn share_of(memory: &RequestMemory) -> SessionMemory {
    SessionMemory::new(memory, &BudgetHolder::default())
}

/// Runs a session that is told to stop after `lifetime`, beside its `client`.
async fn run<T>(sink: &TestSink, lifetime: Duration, client: impl AsyncFnOnce(DuplexStream) -> T) -> T {
    let (near, far) = duplex(BUSY_READ_BYTES);
    tokio::join!(
        TcpSession::new(
            far,
            sink,
            "peer",
            LINE_BYTES_MAX,
            SessionMetrics::default(),
            share_of(&RequestMemory::default())
        )
        .serve(sleep(lifetime), pending()),
        client(near)
    )
    .1
}

/// Sends `bytes` and closes; returns the responses.
async fn exchange(sink: &TestSink, bytes: &[u8]) -> String {
    run(sink, 3_600 * SECOND, async |mut stream| {
        stream.write_all(bytes).await.unwrap();
        stream.shutdown().await.unwrap();
        read_rest(stream).await
    })
    .await
}

async fn read_rest(mut stream: DuplexStream) -> String {
    let mut responses = String::new();
    stream.read_to_string(&mut responses).await.unwrap();
    responses
}

fn stored(sink: &TestSink) -> usize {
    sink.batch_lengths().iter().sum()
}

/// RELP's responses follow the append that succeeds.
#[tokio::test(start_paused = true)]
async fn relp_acknowledges_only_durable_lines() {
    let sink = TestSink::default();
    sink.script(|script| (script.failures, script.append_time) = (2, SECOND));
    let responses = run(&sink, 60 * SECOND, async |mut stream| {
        stream.write_all(OMRELP).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), b'1');
        assert_eq!(sink.batch_lengths(), [2]);
        format!("1{}", read_rest(stream).await)
    });
    assert_eq!(
        responses.await,
        format!("{OPENED}2 rsp 6 200 OK\n3 rsp 6 200 OK\n4 rsp 6 200 OK\n0 serverclose 0\n")
    );
}

/// If the store stays unavailable, a RELP client gets no response, so it keeps its lines.
#[tokio::test(start_paused = true)]
async fn relp_closes_when_the_store_fails() {
    let sink = TestSink::default();
    sink.script(|script| script.failures = usize::MAX);
    assert_eq!(exchange(&sink, OMRELP).await, "0 serverclose 0\n");
    assert_eq!(sink.drops(), []);
}

/// A rate limit and a long outage stop the reading, and cost no line.
#[tokio::test(start_paused = true)]
async fn plain_senders_wait() {
    let sink = TestSink::default();
    sink.script(|script| (script.rate_refusals, script.failures) = (3, 1_000));
    run(&sink, 3_600 * SECOND, async |mut stream| {
        stream.write_all(&b"a line of twenty b.\n".repeat(100_000)).await.unwrap();
        assert!(stored(&sink) > 50_000, "the session buffered too much");
    })
    .await;
    assert_eq!((stored(&sink), sink.drops()), (100_000, Vec::new()));
}

/// A line of 10 MiB is counted under its sender's name, and its neighbours are stored.
#[tokio::test(start_paused = true)]
async fn a_long_line_costs_only_itself() {
    let sink = TestSink::default();
    exchange(&sink, format!("a\n{}\nb", "x".repeat(10 << 20)).as_bytes()).await;
    assert_eq!((stored(&sink), sink.drops()), (2, vec![("peer too_long".to_owned(), 1)]));
}

/// An unterminated line is stored when the sender falls silent, and the connection stays open.
#[tokio::test(start_paused = true)]
async fn silence_ends_a_line() {
    let sink = TestSink::default();
    run(&sink, 3_600 * SECOND, async |mut stream| {
        for lines in 1..=2 {
            stream.write_all(b"unterminated").await.unwrap();
            sleep(60 * SECOND).await;
            assert_eq!(stored(&sink), lines);
        }
    })
    .await;
}

/// At shutdown a plain sender sees the end of the stream, and what it had on the way is stored.
#[tokio::test(start_paused = true)]
async fn shutdown_stores_what_was_sent() {
    let sink = TestSink::default();
    run(&sink, SECOND, async |mut stream| {
        stream.write_all(b"a\nb").await.unwrap();
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
        stream.write_all(b"b\nc").await.unwrap();
        sleep(SECOND).await;
        assert_eq!(stored(&sink), 3);
    })
    .await;
}

/// Lines that an aborted session could not store are counted.
#[tokio::test(start_paused = true)]
async fn an_abort_is_counted() {
    let (sink, (mut near, far)) = (TestSink::default(), duplex(100));
    sink.script(|script| script.failures = usize::MAX);
    near.write_all(b"a\nb\n").await.unwrap();
    timeout(
        SECOND,
        TcpSession::new(
            far,
            &sink,
            "peer",
            100,
            SessionMetrics::default(),
            share_of(&RequestMemory::default()),
        )
        .serve(pending(), pending()),
    )
    .await
    .unwrap_err();
    assert_eq!(sink.drops(), [("peer shutdown".to_owned(), 2)]);
}

/// Damaged streams, in any pieces and with any pauses, cause no panic and need a bounded buffer.
#[test]
fn damaged_streams_are_safe() {
    let (mut random, damage) = (StdRng::seed_from_u64(1), b"<>[]\"\\{ :-019\n\r\0\xff");
    let samples = Vec::from_iter(RECORDINGS.iter().map(|(_, bytes, _)| *bytes).chain([OMRELP; 5]));
    for round in 0..30_000 {
        let mut bytes = samples[round % samples.len()].repeat(2);
        for _ in 0..random.random_range(1..6) {
            let at = random.random_range(0..bytes.len());
            let end = (at + random.random_range(0..4)).min(bytes.len());
            bytes.splice(at..end, [damage[random.random_range(0..damage.len())]]);
        }
        let (mut decoder, mut lines) =
            (StreamDecoder::new("peer", random.random_range(1..150)), DecodedLines::default());
        let mut input = Vec::new();
        for piece in bytes.chunks(random.random_range(1..100)) {
            input.extend_from_slice(piece);
            let state = if random.random_ratio(1, 10) { InputState::Paused } else { InputState::Open };
            decoder.decode(&mut input, state, &mut lines, |_| {});
            assert!(decoder.is_relp() || decoder.is_finished() || input.len() <= 200, "round {round}");
        }
        decoder.decode(&mut input, InputState::Closed, &mut lines, |_| {});
        assert!(decoder.is_relp() || decoder.is_finished() || input.is_empty(), "round {round}");
    }
}

/// Without free memory, short lines flow and a long one waits. Nothing is lost, and an idle connection holds nothing.
#[tokio::test(start_paused = true)]
async fn long_lines_wait_for_memory() {
    let (sink, memory) = (TestSink::default(), RequestMemory::with_capacity(4 << 20));
    let others = memory.account("others", MemoryClass::Write).try_reserve(3 << 20).unwrap();
    let (mut near, far) = duplex(1 << 20);
    let session =
        TcpSession::new(far, &sink, "peer", LINE_BYTES_MAX, SessionMetrics::default(), share_of(&memory));
    let client = async {
        let text = format!("{}{}\n", "a short line\n".repeat(5_000), "x".repeat(100_000));
        near.write_all(text.as_bytes()).await.unwrap();
        sleep(60 * SECOND).await;
        assert_eq!(stored(&sink), 5_000);
        drop(others);
        sleep(SECOND).await;
        assert_eq!((stored(&sink), memory.held_bytes()), (5_001, 0));
        near.shutdown().await.unwrap();
    };
    tokio::join!(session.serve(pending(), pending()), client).0.unwrap();
}

/// UTF-16 and gzip are counted as drops, not stored as garbage.
#[tokio::test(start_paused = true)]
async fn encoded_files_are_refused() {
    let sink = TestSink::default();
    for bytes in [&b"\xff\xfea\0\n\0"[..], b"a\0b\0\r\0\n\0", b"\x1f\x8b\x08\0"] {
        exchange(&sink, bytes).await;
    }
    assert_eq!((stored(&sink), sink.drops()), (0, vec![("peer wrong_protocol".to_owned(), 3)]));
}

/// The beginning of a message that is shorter than its count is stored, and the loss of its end is counted.
#[tokio::test(start_paused = true)]
async fn cut_messages_are_counted() {
    let sink = TestSink::default();
    exchange(&sink, b"5 <13>a9 <13>b").await;
    assert_eq!((stored(&sink), sink.drops()), (2, vec![("peer incomplete".to_owned(), 1)]));
}

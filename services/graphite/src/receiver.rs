//! Turns the lines of connections and datagrams into batches for the store.

use crate::collected_batch::{BatchByteBudget, CollectedBatch};
use crate::line::parse_line;
use service_host::{BatchCounts, Connection, Failure, Host};
use service_segments::SenderCounters;
use service_series::SampleBatch;
use service_series::intake::{DatagramInbox, LineBlock, LineReader, QueuedBatch, SampleQueue};
use tokio::time::Instant;

/// Reads a connection to its end. Lines are collected while the previous batch is being stored, so a slow sender's sample is
/// visible at once and a fast sender's batches are large. Full batches do not wait for each other, only for room in the queue.
pub(crate) async fn serve_connection(
    host: Host,
    queue: SampleQueue,
    room: BatchByteBudget,
    connection: Connection,
) -> Result<(), Failure> {
    let is_add_only = connection.caller().only_adds_through("graphite");
    let (mut reader, metrics) = (LineReader::new(connection), host.operation_metrics("line"));
    let mut collected = CollectedBatch::default();
    let mut in_flight: Option<QueuedBatch> = None;
    let ended = loop {
        let mut received = None;
        tokio::select! {
            biased;
            Some(_) = async { Some(in_flight.as_mut()?.await) } => in_flight = None,
            block = reader.next_block(queue.senders()) => match block {
                Ok(Some(block)) => {
                    let began = Instant::now();
                    let more = match room.try_take(block) {
                        Some(more) => more,
                        None => {
                            in_flight = collected.flush(&queue, block.sender).await.or(in_flight);
                            room.take(block).await
                        }
                    };
                    collected.now_ms = queue.wait_for_time().await;
                    let counts = add_lines(&mut collected.batch, block, collected.now_ms, queue.senders());
                    collected.batch.set_add_only(is_add_only);
                    collected.settle_room(more);
                    received = Some((counts, began));
                    // Reads of a busy connection never wait, and Raft runs on the same threads.
                    tokio::task::yield_now().await;
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(error.into()),
            },
        }
        if collected.batch.is_full() || in_flight.is_none() {
            in_flight = collected.flush(&queue, reader.sender()).await;
        }
        // After the push, so that the latency includes the wait for room in the queue.
        if let Some((counts, began)) = received {
            metrics.record_batch(counts, Some(began.elapsed()));
        }
    };
    // At shutdown, the node waits a moment for its connections.
    if let Some(last) = collected.flush(&queue, reader.sender()).await.or(in_flight) {
        last.await?;
    }
    ended
}

/// Stores the lines of datagrams until shutdown.
pub(crate) async fn store_datagrams(queue: SampleQueue, inbox: DatagramInbox) -> Result<(), Failure> {
    while let Some(blocks) = inbox.next_blocks().await {
        let now_ms = queue.wait_for_time().await;
        for (sender, bytes) in &blocks {
            let mut batch = SampleBatch::new();
            add_lines(&mut batch, LineBlock { sender, bytes }, now_ms, queue.senders());
            if !batch.is_empty() {
                queue.push(sender, now_ms, batch).await;
            }
        }
    }
    queue.wait_until_empty().await;
    Ok(())
}

fn add_lines(
    batch: &mut SampleBatch,
    block: LineBlock<'_>,
    now_ms: u64,
    senders: &SenderCounters,
) -> BatchCounts {
    let (mut labels, mut counts) = (Vec::new(), BatchCounts::default());
    block.parse_lines(senders, |line| {
        let sample = parse_line(line, now_ms as i64, &mut labels);
        counts.count(&sample);
        batch.push_pairs(&mut labels, sample?);
        Ok(())
    });
    counts
}

//! Drives the aggregator: feeds it the lines of connections and datagrams, and stores its flushes.

use crate::aggregator::{Aggregator, FlushInterval};
use crate::line::StatsdLine;
use service_host::{BatchCounts, Connection, Failure, Host};
use service_segments::run_blocking;
use service_series::SampleBatch;
use service_series::intake::{DatagramInbox, LineBlock, LineReader, SampleQueue};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// The state that the listeners and the task share.
#[derive(Clone)]
pub(crate) struct StatsdReceiver {
    /// A flush of many names takes long, so those who wait for it must not block their thread.
    aggregator: Arc<Mutex<Aggregator>>,
    queue: SampleQueue,
    inbox: DatagramInbox,
    flush_interval: Duration,
}

impl StatsdReceiver {
    pub(crate) fn new(
        host: &Host,
        aggregator: Aggregator,
        inbox: DatagramInbox,
        flush_interval: Duration,
    ) -> Self {
        Self {
            aggregator: Arc::new(Mutex::new(aggregator)),
            queue: SampleQueue::new(host),
            inbox,
            flush_interval,
        }
    }

    pub(crate) async fn serve_connection(self, host: Host, connection: Connection) -> Result<(), Failure> {
        let (mut reader, metrics) = (LineReader::new(connection), host.operation_metrics("line"));
        while let Some(block) = reader.next_block(self.queue.senders()).await? {
            let began = Instant::now();
            let counts = self.add_lines(block).await;
            metrics.record_batch(counts, Some(began.elapsed()));
        }
        Ok(())
    }

    /// Aggregates datagrams and flushes periodically, and once more at shutdown.
    pub(crate) async fn run(self, host: Host) -> Result<(), Failure> {
        let mut began = Instant::now();
        let ((), flushed) = tokio::join!(self.add_datagrams(), self.flush_until_stopping(&host, &mut began));
        flushed?;
        self.flush(&mut began).await?;
        self.queue.wait_until_empty().await;
        Ok(())
    }

    async fn add_datagrams(&self) {
        while let Some(blocks) = self.inbox.next_blocks().await {
            for (sender, bytes) in &blocks {
                self.add_lines(LineBlock { sender, bytes }).await;
            }
        }
    }

    async fn add_lines(&self, block: LineBlock<'_>) -> BatchCounts {
        let mut counts = BatchCounts::default();
        {
            let (mut aggregator, mut line) = (self.aggregator.lock().await, StatsdLine::default());
            block.parse_lines(self.queue.senders(), |text| {
                let added = line.parse(text).and_then(|()| aggregator.add_line(block.sender, &line));
                counts.count(&added);
                added
            });
        }
        // Reads of a busy connection never wait, and Raft runs on the same threads.
        tokio::task::yield_now().await;
        counts
    }

    async fn flush_until_stopping(&self, host: &Host, began: &mut Instant) -> Result<(), Failure> {
        loop {
            tokio::select! {
                biased;
                () = host.stopping() => return Ok(()),
                () = sleep_until(*began + self.flush_interval) => self.flush(began).await?,
            }
        }
    }

    /// Ends the interval that started at `began`. The queue retries the samples with their times. While it is full this
    /// waits, and the next interval grows, so an outage costs resolution but no counts.
    async fn flush(&self, began: &mut Instant) -> Result<(), Failure> {
        if self.aggregator.lock().await.is_empty() {
            *began = Instant::now();
            return Ok(());
        }
        let now_ms = self.queue.wait_for_time().await;
        let mut aggregator = self.aggregator.clone().lock_owned().await;
        let length = std::mem::replace(began, Instant::now()).elapsed();
        let interval = FlushInterval { end_ms: now_ms as i64, length_ms: length.as_millis() as u64 };
        for (sender, mut batch) in run_blocking(move || flush_to_batches(&mut aggregator, interval)).await? {
            // Senders of any role share an aggregate, and no flush is meant to replace a sample.
            batch.set_add_only(true);
            self.queue.push(&sender, now_ms, batch).await;
        }
        Ok(())
    }
}

fn flush_to_batches(aggregator: &mut Aggregator, interval: FlushInterval) -> Vec<(Arc<str>, SampleBatch)> {
    let (mut full, mut open) = (Vec::new(), BTreeMap::new());
    aggregator.flush(interval, |sender, labels, sample| {
        let batch = open.entry(sender.clone()).or_insert_with(SampleBatch::new);
        batch.push_pairs(labels, sample);
        if batch.is_full() {
            full.extend(open.remove_entry(sender));
        }
    });
    full.into_iter().chain(open).collect()
}

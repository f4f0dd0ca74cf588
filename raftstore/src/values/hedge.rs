//! Hedged reads: a read that this node's disk has not answered in time also goes to the group's other voters, and the first result wins.
//!
//! Their copy counts once a majority of the voters has sent the same bytes, so one diverged replica cannot answer for this one. It goes
//! only to the caller: nothing is known to be wrong with this replica's own.

use super::read::{PinnedValue, ValueReadError, read_pinned};
use super::repair::{FETCHES_MAX, REPLY_TIMEOUT, ValueReader};
use crate::locks::lock_mutex;
use crate::services;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use proto::NodeId;
use raftstore_machine::ColdValue;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// How long the disk has before the voters are asked, and the pause before one is asked again.
const HEDGE_DELAY: Duration = Duration::from_millis(300);

/// As [`ValueReader::read_boxed`], for a caller that wants the bytes from wherever they come first.
pub(crate) fn read_hedged<'a>(
    reader: &'a ValueReader,
    values: &'a [PinnedValue],
) -> BoxFuture<'a, Vec<Result<Bytes, ValueReadError>>> {
    Box::pin(async move {
        let results = tokio::select! {
            biased;
            results = read_pinned(values) => results,
            copies = fetch_after_delay(reader, values) => return copies.into_iter().map(Ok).collect(),
        };
        reader.complete_read(values, results).await
    })
}

async fn fetch_after_delay(reader: &ValueReader, values: &[PinnedValue]) -> Vec<Bytes> {
    sleep(HEDGE_DELAY).await;
    let mut copies = Vec::new();
    for batch in values.chunks(FETCHES_MAX) {
        let fetches = Vec::from_iter(batch.iter().map(|pinned| fetch_agreed_copy(reader, &pinned.value)));
        copies.extend(common::task::join_all(fetches).await);
    }
    copies
}

/// Never returns if no majority has that revision of the key. Of two voters, the other one suffices.
async fn fetch_agreed_copy(reader: &ValueReader, value: &ColdValue) -> Bytes {
    let mut voters = Vec::from_iter(
        reader.metrics.borrow_watched().membership_config.membership().voter_ids().map(NodeId),
    );
    let majority = voters.len() / 2 + 1;
    voters.retain(|node| *node != reader.node);
    let mut replies = FuturesUnordered::from_iter(voters.iter().map(|node| fetch_copy(reader, *node, value)));
    let mut copies = Vec::<Bytes>::new();
    while let Some(copy) = replies.next().await {
        copies.push(copy.clone());
        if copies.iter().filter(|other| **other == copy).count() >= majority.min(voters.len()) {
            return copy;
        }
    }
    std::future::pending().await
}

/// Asks `node` until it sends the value: it may not have applied the write yet.
async fn fetch_copy(reader: &ValueReader, node: NodeId, value: &ColdValue) -> Bytes {
    let permits = lock_mutex(&reader.shared.values.store.hedged_reads)
        .entry(node)
        .or_insert_with(|| Arc::new(Semaphore::new(FETCHES_MAX)))
        .clone();
    loop {
        let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        let (transport, question) = (reader.transport.clone(), reader.encode_question(value));
        // The peer reads on after this disk has won. Freeing the permit then would pass every read on to equally slow disks.
        let call = common::task::spawn(async move {
            let _permit = permit;
            transport.call_peer_service(node, "", services::VALUE, question, REPLY_TIMEOUT).await
        });
        if let Ok(Ok(whole)) = call.await
            && whole.len() >= value.range().end
        {
            return whole.slice(value.range());
        }
        sleep(HEDGE_DELAY).await;
    }
}

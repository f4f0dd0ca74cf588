//! Removes receipts: each node deletes those that it has delivered, and one node decides about those that stay.

use super::ledger::{DeliveryState, ReceiptId};
use super::record::{RECEIPT_PREFIX, RETURN_ITEMS, is_paged_receipt, split_key};
use crate::available_scan::scan_available;
use crate::engine::CommandEngine;
use crate::footprint::group_of_key;
use crate::key_layout::split_item_key;
use crate::peers::post_to_peers;
use crate::reply::Reply;
use crate::store::within;
use crate::sweep::{delete_keys, remove_range, unchanged_precondition};
use crate::unit::ValidatedCommand;
use crate::watch_condition::WatchCondition;
use bytes::Bytes;
use client::{Client, Code, Error, Range, WritePrecondition};
use futures_util::future::join_all;
use service_host::Host;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// Recovery leaves a receipt alone for at least this long after its last write.
const ORPHAN_AGE_MIN: Duration = Duration::from_secs(4);

/// Deliveries within this time share a deletion. If all nodes crash together, they are repeated.
const SETTLE_DELAY: Duration = Duration::from_millis(20);

/// How long one group may delay the deletions in the others, and the pause after a failure.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The most receipts in one deletion or one query.
const BATCH_RECEIPTS_MAX: usize = 500;

/// One pass examines about this many receipts of a database.
const SCANNED_RECEIPTS_MAX: usize = 50_000;

const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// A receipt as a pass has found it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ListedReceipt {
    id: ReceiptId,
    key: Bytes,
    /// The head of its list.
    list: Bytes,
    unchanged: WritePrecondition,
}

type ReceiptListing = BTreeMap<ReceiptId, ListedReceipt>;

/// Deletes the receipts that this node has delivered. It goes on during the grace period of a shutdown.
pub(crate) async fn settle_delivered(engine: &CommandEngine, host: &Host) -> Infallible {
    let databases = engine.maintenance_clients(host);
    loop {
        engine.receipts.wait_for_delivered().await;
        sleep(SETTLE_DELAY).await;
        let (cluster, mut by_group) = (engine.store.cluster(), BTreeMap::<_, Vec<_>>::new());
        for (id, (db, key)) in engine.receipts.delivered() {
            by_group.entry((db, group_of_key(&cluster, &key))).or_default().push((id, Bytes::from(key)));
        }
        let mut deletions = Vec::new();
        for ((db, _), receipts) in &by_group {
            for batch in receipts.chunks(BATCH_RECEIPTS_MAX) {
                deletions.push(delete_delivered(engine, &databases[usize::from(*db)], batch));
            }
        }
        if let Some(error) = join_all(deletions).await.into_iter().find_map(Result::err) {
            tracing::debug!(%error, "cannot delete the receipts of delivered items yet");
            sleep(SETTLE_TIMEOUT).await;
        }
    }
}

async fn delete_delivered(
    engine: &CommandEngine,
    keys: &Client,
    receipts: &[(ReceiptId, Bytes)],
) -> Result<(), Error> {
    let (ids, names): (Vec<_>, Vec<_>) = receipts.iter().cloned().unzip();
    match within(SETTLE_TIMEOUT, delete_keys(keys, &names)).await {
        Ok(()) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => engine.receipts.forget_deleted(ids),
        Err(error) => return Err(error),
    }
    if let Err(error) = within(SETTLE_TIMEOUT, remove_pages(keys, &names)).await {
        tracing::debug!(%error, "the pages of delivered items stay until the sweep finds them");
    }
    Ok(())
}

/// Removes the pages of deleted receipts. The sweep would take half a minute, in which a busy queue leaves many.
async fn remove_pages(keys: &Client, receipts: &[Bytes]) -> Result<(), Error> {
    for receipt in receipts {
        if is_paged_receipt(receipt) {
            remove_range(keys, Range::prefix([&receipt[..], &[0]].concat())).await?;
        }
    }
    Ok(())
}

/// Resolves the receipts that two consecutive passes find unchanged. One node at a time runs it; a second would do no harm.
pub(crate) async fn run_recovery(engine: &CommandEngine, host: &Host) -> Infallible {
    let databases = engine.maintenance_clients(host);
    let mut earlier = vec![ReceiptListing::new(); databases.len()];
    loop {
        for ((db, keys), earlier) in (0..).zip(&databases).zip(&mut earlier) {
            if keys.is_space_unknown_locally() {
                continue;
            }
            match recover_database(engine, host, (db, keys), earlier).await {
                Ok(()) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => {}
                Err(error) => tracing::debug!(%error, db, "cannot look for undelivered items"),
            }
        }
        sleep(ORPHAN_AGE_MIN).await;
    }
}

async fn recover_database(
    engine: &CommandEngine,
    host: &Host,
    (db, keys): (u16, &Client),
    earlier: &mut ReceiptListing,
) -> Result<(), Error> {
    let previous = std::mem::replace(earlier, list_receipts(keys).await?);
    // The last pop is undone first, which restores the list's order.
    let orphans = Vec::from_iter(previous.values().rev().filter(|old| earlier.get(&old.id) == Some(old)));
    for batch in orphans.chunks(BATCH_RECEIPTS_MAX) {
        let states =
            query_states(engine, host, &Vec::from_iter(batch.iter().map(|receipt| receipt.id))).await;
        let (mut delivered, mut undelivered) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (receipt, state) in batch.iter().zip(states) {
            match state {
                DeliveryState::Delivered => delivered.push(receipt.key.clone()),
                DeliveryState::Unknown => undelivered.entry(&receipt.list).or_default().push(*receipt),
                DeliveryState::Pending => {}
            }
        }
        join_all(undelivered.into_values().map(|receipts| return_items(engine, db, receipts))).await;
        if !delivered.is_empty() {
            delete_keys(keys, &delivered).await?;
        }
    }
    Ok(())
}

/// Leaves out the groups that do not answer.
async fn list_receipts(keys: &Client) -> Result<ReceiptListing, Error> {
    let (mut range, mut found) = (Range::prefix(RECEIPT_PREFIX), ReceiptListing::new());
    while let (Some(page), _) = scan_available(keys, range.clone()).await? {
        for record in &page.records {
            // Copied, so that the page's values are freed.
            let key = Bytes::copy_from_slice(&record.key);
            let Some((id, list)) = split_key(&key) else { continue };
            let (list, unchanged) = (key.slice_ref(list), unchanged_precondition(record));
            found.insert(id, ListedReceipt { id, key, list, unchanged });
        }
        // Skips the remaining pages of a paged receipt.
        range.after = page.cursor.map(|last| match split_item_key(&last) {
            Some((receipt, ..)) => Bytes::from([receipt, &[1]].concat()),
            None => last,
        });
        if range.after.is_none() || found.len() >= SCANNED_RECEIPTS_MAX {
            break;
        }
    }
    Ok(found)
}

/// What this node and those that answer know together.
async fn query_states(engine: &CommandEngine, host: &Host, ids: &[ReceiptId]) -> Vec<DeliveryState> {
    let query = serde_json::json!({ "receipts": Vec::from_iter(ids.iter().map(ToString::to_string)) });
    let responses = post_to_peers(host, "deliveries", query.to_string().into(), PEER_TIMEOUT).await;
    let mut states = engine.receipts.states(ids);
    for reported in responses.iter().filter_map(|body| serde_json::from_slice::<Vec<_>>(body).ok()) {
        states.iter_mut().zip(reported).for_each(|(state, reported)| *state = (*state).max(reported));
    }
    states
}

/// Returns the items of one list's receipts, in their order, unless their node has claimed them meanwhile.
async fn return_items(engine: &CommandEngine, db: u16, receipts: Vec<&ListedReceipt>) {
    let mut returned = 0;
    for ListedReceipt { key, unchanged, .. } in receipts {
        let command = ValidatedCommand::internal(&RETURN_ITEMS, db, key.clone());
        let watched = vec![((db, key.to_vec()), WatchCondition::Stored(*unchanged))];
        match engine.execute_atomically(vec![command], watched).await.and_then(|mut replies| replies.pop()) {
            None => {}
            Some(Reply::Integer(count)) => returned += count,
            Some(Reply::Error(error)) => {
                tracing::warn!(%error, db, "popped Redis items reached no client, and cannot return to their list yet");
                break;
            }
            Some(_) => tracing::info!(
                db,
                "a popped Redis item reached no client, and its list was overwritten since"
            ),
        }
    }
    if returned > 0 {
        tracing::info!(
            db,
            items = returned,
            "popped Redis items reached no client, and are back in their list"
        );
    }
}

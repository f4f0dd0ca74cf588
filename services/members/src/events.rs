//! Member up and down events, from one watch that all subscribers on a node share.

use crate::record::MEMBERS_PREFIX;
use axum::response::sse::Event;
use client::{Change, ChangeKind, Client, Error, Version, Watch, WatchTarget};
use serde_json::json;
use tokio::sync::{Mutex, broadcast};

/// A subscriber that lags by more events than this loses its stream.
const EVENTS_UNREAD_MAX: usize = 4_096;

/// Sends member events to a node's subscribers from one shared watch, which runs while it has subscribers.
#[derive(Debug, Default)]
pub(crate) struct MemberEventBroadcaster(Mutex<Option<broadcast::WeakSender<Event>>>);

impl MemberEventBroadcaster {
    /// Receives the events from now on. The channel closes if the watch fails.
    pub(crate) async fn subscribe(&self, client: &Client) -> Result<broadcast::Receiver<Event>, Error> {
        let mut running = self.0.lock().await;
        // A watch that has lost its last subscriber is about to end.
        let sender = running.as_ref().and_then(broadcast::WeakSender::upgrade);
        if let Some(sender) = sender {
            let receiver = sender.subscribe();
            if sender.receiver_count() > 1 {
                return Ok(receiver);
            }
        }
        let watch = client.watch(WatchTarget::prefix(MEMBERS_PREFIX)).await?;
        let (sender, receiver) = broadcast::channel(EVENTS_UNREAD_MAX);
        *running = Some(sender.downgrade());
        common::task::spawn(forward_member_events(watch, sender));
        Ok(receiver)
    }
}

async fn forward_member_events(mut watch: Watch, sender: broadcast::Sender<Event>) {
    loop {
        let batch = tokio::select! {
            batch = watch.next() => batch,
            () = sender.closed() => return,
        };
        let changes = match batch {
            Ok(batch) => batch.changes,
            Err(error) => return tracing::debug!(%error, "cannot watch members; their event streams end"),
        };
        if changes.iter().filter_map(member_event).any(|event| sender.send(event).is_err()) {
            return;
        }
    }
}

/// Converts a key's creation or deletion to an event; renewals produce none.
fn member_event(change: &Change) -> Option<Event> {
    let id = String::from_utf8_lossy(change.key.strip_prefix(MEMBERS_PREFIX.as_bytes())?);
    let what = match (change.kind, change.version) {
        (ChangeKind::Put, Some(Version(1))) => "up",
        (ChangeKind::Delete, _) => "down",
        _ => return None,
    };
    Some(Event::default().event(what).data(json!({ "id": id }).to_string()))
}

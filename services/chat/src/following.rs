//! Watches a room for new events while it has members at this node.

use crate::feed::Feed;
use crate::rooms::Rooms;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::sleep;

/// The retry delay after the cluster did not answer.
const PAUSE: Duration = Duration::from_millis(300);

impl Rooms {
    /// Returns the feed that a room's local members share, starting it if necessary.
    pub(crate) fn feed(self: &Arc<Self>, room: &str) -> Arc<Feed> {
        let mut feeds = self.feeds.lock();
        if let Some(feed) = feeds.get(room).and_then(Weak::upgrade) {
            return feed;
        }
        feeds.retain(|_, feed| feed.strong_count() > 0);
        let feed = Arc::new(Feed::new(room));
        feeds.insert(room.to_owned(), Arc::downgrade(&feed));
        tokio::spawn(follow(Arc::downgrade(self), Arc::downgrade(&feed)));
        feed
    }
}

/// Fills a room's feed until the last local member drops it.
async fn follow(rooms: Weak<Rooms>, feed: Weak<Feed>) {
    let Some(mut changes) =
        rooms.upgrade().zip(feed.upgrade()).map(|(rooms, feed)| rooms.changes(&feed.room))
    else {
        return;
    };
    loop {
        let Some((rooms, feed)) = rooms.upgrade().zip(feed.upgrade()) else { return };
        let mut feed_last = feed.last();
        let known = *feed_last.borrow();
        let new = match known {
            Some(last) => rooms.events_after(&feed.room, last).await,
            // Clients read older events on demand.
            None => rooms.last_events(&feed.room, None, 50).await,
        };
        match new {
            Ok(new) if new.is_empty() && known.is_some() => {
                drop((rooms, feed));
                tokio::select! {
                    () = changes.next() => {}
                    // Only this task sends there: the feed was dropped.
                    Err(_) = feed_last.changed() => return,
                }
            }
            Ok(new) => {
                let last = new.last().map_or(known.unwrap_or_default(), |event| event.number);
                feed.add(new, last);
            }
            Err(problem) => {
                tracing::debug!(room = feed.room, %problem, "cannot read a room's new events; retrying");
                sleep(PAUSE).await;
            }
        }
    }
}

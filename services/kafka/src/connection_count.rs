//! Counts a broker's client connections, so that it can probe the other brokers less often while it has none.

use tokio::sync::watch;

/// The number of open connections, on all listeners.
#[derive(Default)]
pub(crate) struct ConnectionCount(watch::Sender<usize>);

/// Counts as one connection until it is dropped.
pub(crate) struct ConnectionGuard<'a>(&'a ConnectionCount);

impl ConnectionCount {
    pub(crate) fn register(&self) -> ConnectionGuard<'_> {
        self.0.send_modify(|count| *count += 1);
        ConnectionGuard(self)
    }

    pub(crate) fn is_zero(&self) -> bool {
        *self.0.borrow() == 0
    }

    /// Returns at once if a connection is open.
    pub(crate) async fn wait_for_connection(&self) {
        self.0.subscribe().wait_for(|count| *count > 0).await.expect("`self` holds the sender");
    }
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

//! Watchers that follow the keys of a scaling point while it is measured.

use crate::keys::shared_key;
use crate::watch_latency::{build_watch_client, open_watches};
use anyhow::{Result, anyhow};
use common::task::SpawnBoxed;
use tokio::task::JoinSet;

/// Streams of events that are read and discarded until this is dropped.
pub(super) struct KeyWatchers(JoinSet<anyhow::Error>);

impl KeyWatchers {
    /// Starts `count` watchers, each at the next of `nodes` and on the next of `keys` keys.
    ///
    /// # Errors
    /// A watch cannot start.
    pub(super) async fn start(nodes: &[String], count: u64, keys: u64) -> Result<Self> {
        let url = |(number, node)| format!("http://{node}/v1/watch?key={}", shared_key(number % keys));
        let urls: Vec<String> = (0..count).zip(nodes.iter().cycle()).map(url).collect();
        let mut readers = JoinSet::new();
        for mut stream in open_watches(&build_watch_client()?, urls).await? {
            readers.spawn_boxed(async move {
                loop {
                    match stream.chunk().await {
                        Ok(Some(_)) => {}
                        Ok(None) => return anyhow!("the node ended the stream"),
                        Err(error) => return error.into(),
                    }
                }
            });
        }
        Ok(Self(readers))
    }

    /// Ends the watches.
    ///
    /// # Errors
    /// One had ended already, so fewer were measured.
    pub(super) fn stop(mut self) -> Result<()> {
        match self.0.try_join_next() {
            Some(ended) => Err(ended?.context("a watch ended early")),
            None => Ok(()),
        }
    }
}

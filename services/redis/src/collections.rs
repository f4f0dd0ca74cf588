//! Redis' data types (strings, lists, streams and the rest) for other services, each with its own keys in its own space.

use crate::engine::Engine;
use crate::place::place;
use crate::reply::Reply;
use crate::store::Store;
use crate::sweep;
use crate::table::{find, takes};
use crate::unit::Asked;
use crate::waiting::{Key, Waiting};
use bytes::Bytes;
use client::WritePrecondition;
use service_host::{Host, Problem, Task};
use std::sync::Arc;
use tokio::sync::watch;

/// Executes Redis commands in a service's space. Clones are cheap and share their state.
#[derive(Clone, Debug)]
pub struct Collections {
    engine: Arc<Engine>,
    waiting: Arc<Waiting>,
}

/// Signals when a key may have changed.
#[derive(Debug)]
pub struct Changes {
    _key: Arc<Key>,
    changes: watch::Receiver<()>,
}

/// Builds a command from its words.
pub fn words(words: &[&[u8]]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word)).collect()
}

/// Converts an error or unexpected reply into a problem for the service's callers.
pub fn refusal(reply: &Reply) -> Problem {
    match reply {
        Reply::Error(why) => client::Error::Unavailable { attempts: 1, last: why.to_string() }.into(),
        other => Problem::bad_request(format!("unexpected reply: {other:?}")),
    }
}

impl Changes {
    /// Waits for a change since the last call, or since creation.
    pub async fn next(&mut self) {
        // Cannot fail: this holds the key, which owns the sender.
        drop(self.changes.changed().await);
    }
}

impl Collections {
    /// Opens the collections of the host's service.
    pub fn new(host: &Host) -> Self {
        let store = Store::new(host, 1);
        Self { waiting: Arc::new(Waiting::new(host, &store)), engine: Arc::new(Engine::new(store)) }
    }

    /// The tasks that the service must run: the first on every node, the second on one.
    pub fn tasks(&self) -> [Task; 2] {
        [self.engine.task(), sweep::task(1)]
    }

    fn asked(words: Vec<Bytes>) -> Asked {
        let entry = words.first().and_then(|name| find(name)).filter(|entry| takes(entry.arity, words.len()));
        Asked { db: 0, entry: entry.expect("services send only valid commands"), words }
    }

    /// Executes a Redis command, given as its name and arguments.
    ///
    /// # Panics
    /// If the command is unknown or has the wrong number of arguments.
    pub async fn call<const N: usize>(&self, words: [&[u8]; N]) -> Reply {
        self.ask(words.map(Bytes::copy_from_slice).to_vec()).await
    }

    /// Executes a command of any number of words.
    ///
    /// # Panics
    /// As [`call`](Self::call).
    pub async fn ask(&self, words: Vec<Bytes>) -> Reply {
        let asked = Self::asked(words);
        if asked.reads() {
            return self.engine.read(&asked).await;
        }
        let told = self.engine.write(vec![asked], Vec::new()).await;
        told.and_then(|mut told| told.pop()).unwrap_or(Reply::Nothing)
    }

    /// Executes commands atomically; does nothing and returns `None` if the key `unless` exists.
    ///
    /// # Panics
    /// As [`call`](Self::call).
    pub async fn together(&self, commands: Vec<Vec<Bytes>>, unless: Option<&[u8]>) -> Option<Vec<Reply>> {
        let watched = unless.map(|key| ((0, place(key)), WritePrecondition::Absent));
        self.engine
            .write(commands.into_iter().map(Self::asked).collect(), watched.into_iter().collect())
            .await
    }

    /// Like [`together`](Self::together), and `None` unless the plain key `fence` of the service's space is still `unchanged`, a
    /// condition from [`client::Value::unchanged`].
    ///
    /// # Panics
    /// As [`call`](Self::call).
    pub async fn together_fenced(
        &self,
        commands: Vec<Vec<Bytes>>,
        unless: Option<&[u8]>,
        (fence, unchanged): (&[u8], WritePrecondition),
    ) -> Option<Vec<Reply>> {
        let mut watched = vec![((0, fence.to_vec()), unchanged)];
        watched.extend(unless.map(|key| ((0, place(key)), WritePrecondition::Absent)));
        self.engine.write(commands.into_iter().map(Self::asked).collect(), watched).await
    }

    /// Lists the keys that match a pattern, in no order.
    ///
    /// # Errors
    /// Those of the client.
    pub async fn keys(&self, pattern: &[u8]) -> Result<Vec<Bytes>, client::Error> {
        let found = crate::walk::keys(self.engine.store.database(0), pattern).await?;
        Ok(found.into_iter().map(Bytes::from).collect())
    }

    /// Watches a key for changes by any node. To miss none, call this first, then read the key, then wait. All keys share
    /// one watch.
    pub fn changes(&self, key: &[u8]) -> Changes {
        let key = self.waiting.key((0, place(key)));
        let changes = key.changes();
        Changes { _key: key, changes }
    }
}

//! Strings, lists, streams and all else that this door offers, for other services: each has keys of its own, in its own space.

use crate::engine::Engine;
use crate::place::place;
use crate::reply::Reply;
use crate::store::Store;
use crate::sweep;
use crate::table::{find, takes};
use crate::unit::Asked;
use crate::waiting::{Key, Waiting};
use bytes::Bytes;
use client::Expect;
use service_host::{Host, Problem, Task};
use std::sync::Arc;
use tokio::sync::watch;

/// See the module. Clones are cheap and the same.
#[derive(Clone, Debug)]
pub struct Collections {
    engine: Arc<Engine>,
    waiting: Arc<Waiting>,
}

/// Tells when a key may have changed.
#[derive(Debug)]
pub struct Changes {
    _key: Arc<Key>,
    changes: watch::Receiver<()>,
}

/// A command, word by word.
pub fn words(words: &[&[u8]]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word)).collect()
}

/// What a command was refused with, for callers of the service.
pub fn refusal(reply: &Reply) -> Problem {
    match reply {
        Reply::Error(why) => client::Error::Unavailable { attempts: 1, last: why.to_string() }.into(),
        other => Problem::bad_request(format!("the answer makes no sense: {other:?}")),
    }
}

impl Changes {
    /// Waits for the next change since this was called last, or since the beginning.
    pub async fn next(&mut self) {
        // The key is held here: its sender lives as long.
        drop(self.changes.changed().await);
    }
}

impl Collections {
    /// Those of the host's service.
    pub fn new(host: &Host) -> Self {
        let store = Store::new(host, 1);
        Self { waiting: Arc::new(Waiting::new(host, &store)), engine: Arc::new(Engine::new(store)) }
    }

    /// What the service has to run for them on every node, and on one.
    pub fn tasks(&self) -> [Task; 2] {
        [self.engine.task(), sweep::task(1)]
    }

    fn asked(words: Vec<Bytes>) -> Asked {
        let entry = words.first().and_then(|name| find(name)).filter(|entry| takes(entry.arity, words.len()));
        Asked { db: 0, entry: entry.expect("services ask for commands that there are"), words }
    }

    /// Carries a command of Redis' out: its name, then its arguments.
    ///
    /// # Panics
    /// Where there is no such command, or it takes another number of arguments.
    pub async fn call<const N: usize>(&self, words: [&[u8]; N]) -> Reply {
        self.ask(words.map(Bytes::copy_from_slice).to_vec()).await
    }

    /// The same with any number of words.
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

    /// Carries commands out at one moment; `None`, and nothing is done, where the key `unless` exists.
    ///
    /// # Panics
    /// As [`call`](Self::call).
    pub async fn together(&self, commands: Vec<Vec<Bytes>>, unless: Option<&[u8]>) -> Option<Vec<Reply>> {
        let watched = unless.map(|key| ((0, place(key)), Expect::Absent));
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
        (fence, unchanged): (&[u8], Expect),
    ) -> Option<Vec<Reply>> {
        let mut watched = vec![((0, fence.to_vec()), unchanged)];
        watched.extend(unless.map(|key| ((0, place(key)), Expect::Absent)));
        self.engine.write(commands.into_iter().map(Self::asked).collect(), watched).await
    }

    /// The keys that a pattern means, in no order.
    ///
    /// # Errors
    /// Those of the client.
    pub async fn keys(&self, pattern: &[u8]) -> Result<Vec<Bytes>, client::Error> {
        let found = crate::walk::keys(self.engine.store.database(0), pattern).await?;
        Ok(found.into_iter().map(Bytes::from).collect())
    }

    /// Hears when a key may have changed, also by other nodes. Call this first, then read the key, then wait: no change
    /// is missed that way. All keys share one watch.
    pub fn changes(&self, key: &[u8]) -> Changes {
        let key = self.waiting.key((0, place(key)));
        let changes = key.changes();
        Changes { _key: key, changes }
    }
}

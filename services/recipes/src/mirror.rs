//! Keys in memory, as they are in the cluster: for what is read far more often than it changes.
//!
//! A mirror follows its keys by a watch, and is behind the cluster by as long as news takes. While the cluster cannot be
//! reached it says what it knew last. A write that follows from a mirror must therefore be conditional on the revision that the
//! mirror showed.

use crate::journal::{Journal, MirrorCursor};
use client::{Change, ChangeKind, Changes, Client, Code, Error, Range, Record, Revision, Watched};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::ops::Bound;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The pause after a failure, and between looks for a space that is not there yet.
const PAUSE: Duration = Duration::from_millis(500);

/// See the module. It holds what `read` makes of each record; what that makes nothing of is left out.
pub struct Mirror<T> {
    read: fn(&Record) -> Option<T>,
    items: RwLock<BTreeMap<Vec<u8>, Mirrored<T>>>,
    /// Written while `items` is locked or later: a reader of the journal finds the change in `items`.
    journal: Mutex<Journal>,
    /// How often something has changed; 0 until the keys are known.
    changes: watch::Sender<u64>,
}

/// What a key says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirrored<T> {
    /// What was made of its value.
    pub value: T,
    /// The shard's revision at its last change.
    pub revision: Revision,
}

impl<T> Mirror<T> {
    /// Nothing is known until somebody [follows](Self::follow).
    pub fn new(read: fn(&Record) -> Option<T>) -> Self {
        Self { read, items: RwLock::default(), journal: Mutex::default(), changes: watch::Sender::new(0) }
    }

    /// Keeps the mirror up to date with all keys that start with `prefix`, until something is wrong with that.
    pub async fn follow(&self, client: &Client, prefix: &str) -> Error {
        loop {
            let Err(error) = self.follow_once(client, prefix).await;
            match error {
                // Nobody has written there yet.
                Error::Rejected { code: Code::UnknownSpace, .. } => self.replace(Vec::new()),
                error if error.retryable() => {
                    tracing::debug!(prefix, %error, "cannot list keys, what is known of them may be old");
                }
                error => return error,
            }
            sleep(PAUSE).await;
        }
    }

    async fn follow_once(&self, client: &Client, prefix: &str) -> Result<Infallible, Error> {
        let mut watch = client.watch(Watched::prefix(prefix).with_values()).await?;
        let mut is_listed = false;
        loop {
            if !is_listed {
                // What changes from the watch's beginning on is told by it.
                self.replace(client.scan(Range::prefix(prefix)).collect(usize::MAX).await?);
            }
            match watch.next().await {
                Ok(told) => {
                    is_listed = !told.compacted;
                    self.apply(told);
                }
                Err(error) if error.retryable() => {
                    tracing::debug!(prefix, %error, "cannot hear of changes, what is known may be old");
                    sleep(PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn replace(&self, records: Vec<Record>) {
        let items = records.into_iter().filter_map(|record| {
            let value = (self.read)(&record)?;
            Some((record.key.to_vec(), Mirrored { value, revision: record.revision }))
        });
        *self.items.write() = items.collect();
        self.journal.lock().reset();
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Applies the changes of a watch with values. [`follow`](Self::follow) does this by itself.
    pub fn apply(&self, told: Changes) {
        if told.changes.is_empty() {
            return;
        }
        let mut items = self.items.write();
        for Change { kind, key, revision, version, value, .. } in told.changes {
            // A list may have been ahead of what is told after it.
            if items.get(&*key).is_some_and(|known| known.revision >= revision) {
                continue;
            }
            self.journal.lock().record(&key);
            match (kind, version, value) {
                (ChangeKind::Put, Some(version), Some(value)) => {
                    let record = Record { key, value, version, revision };
                    match (self.read)(&record) {
                        Some(value) => items.insert(record.key.to_vec(), Mirrored { value, revision }),
                        None => items.remove(&*record.key),
                    };
                }
                // Replaced since, which is told as well.
                (ChangeKind::Put, ..) => {}
                (ChangeKind::Delete, ..) => {
                    items.remove(&*key);
                }
            }
        }
        drop(items);
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Whether the keys are known: before that there seem to be none.
    pub fn is_known(&self) -> bool {
        *self.changes.borrow() > 0
    }

    /// Tells of every change: the number that it holds rises.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// The keys that changed after `cursor`, which moves past them; a key may repeat. `None` means that any key may have
    /// changed: the mirror listed its keys again, or the cursor was more than 4,096 changes behind.
    pub fn changed_keys(&self, cursor: &mut MirrorCursor) -> Option<Vec<Vec<u8>>> {
        self.journal.lock().read(cursor)
    }

    /// Has `look` see all keys that start with `prefix`, in their order, as they are at one moment.
    pub fn each(&self, prefix: &str, mut look: impl FnMut(&[u8], &Mirrored<T>)) {
        let items = self.items.read();
        let prefix = prefix.as_bytes();
        let from = items.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(|(key, _)| key.starts_with(prefix)).for_each(|(key, item)| look(key, item));
    }

    /// What a key says.
    pub fn get(&self, key: &str) -> Option<T>
    where
        T: Clone,
    {
        self.get_with_revision(key).map(|item| item.value)
    }

    /// The value of a key and the revision of its last change.
    pub fn get_with_revision(&self, key: &str) -> Option<Mirrored<T>>
    where
        T: Clone,
    {
        self.items.read().get(key.as_bytes()).cloned()
    }
}

impl<T> fmt::Debug for Mirror<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items = self.items.read();
        write!(f, "mirror of {} keys", items.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::{ShardId, Version};

    fn put(key: &'static str, revision: u64, value: Option<&'static str>) -> Change {
        Change {
            kind: ChangeKind::Put,
            key: key.into(),
            shard: ShardId(1),
            revision: Revision(revision),
            version: value.map(|_| Version(1)),
            value: value.map(Into::into),
        }
    }

    /// Changes that a list was ahead of are no news; the newest value holds, and what makes no sense is not there.
    #[test]
    fn the_newest_holds() {
        let mirror = Mirror::new(|record| std::str::from_utf8(&record.value).ok()?.parse::<u32>().ok());
        assert!(!mirror.is_known());
        let record = |key: &'static str, revision| Record {
            key: key.into(),
            value: "7".into(),
            version: Version(1),
            revision: Revision(revision),
        };
        mirror.replace(vec![record("a/1", 5), record("a/2", 6), record("b", 7)]);
        let changes = vec![
            put("a/1", 4, Some("4")),
            put("a/2", 8, Some("8")),
            put("a/3", 9, None),
            put("a/4", 10, Some("x")),
            Change { kind: ChangeKind::Delete, ..put("b", 6, None) },
            Change { kind: ChangeKind::Delete, ..put("a/1", 11, None) },
        ];
        mirror.apply(Changes { changes, compacted: false });
        let mut seen = Vec::new();
        mirror.each("a/", |key, item| seen.push((key.to_vec(), item.value)));
        assert_eq!((seen, mirror.get("b")), (vec![(b"a/2".to_vec(), 8)], Some(7)));
        assert!(mirror.is_known());
    }
}

//! The stored form of a Consul key: a line of JSON metadata, followed by the value.

use crate::answer::Refusal;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::{Client, Error, Range, Record, Revision, Transacted, Transaction, Version, WritePrecondition};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The prefix of all Consul keys, which puts them into one shard.
const KEYS: &str = "{consul}/kv/";

/// Every delete writes this key, so its revision is that of the last delete.
pub(crate) const REMOVALS: &str = "{consul}/removals";

/// A key's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct About {
    pub(crate) flags: u64,
    /// The revision that created the key; 0 in the change that did.
    pub(crate) created: u64,
    /// How often it was locked.
    pub(crate) locks: u64,
    /// The session that holds it.
    pub(crate) session: Option<String>,
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) about: About,
    pub(crate) value: Bytes,
    pub(crate) version: Version,
    pub(crate) revision: Revision,
}

impl Entry {
    pub(crate) fn read(bytes: &Bytes, version: Version, revision: Revision) -> Result<Self, Refusal> {
        let end = bytes.iter().position(|byte| *byte == b'\n');
        let about = end.and_then(|end| Some((end, serde_json::from_slice(&bytes[..end]).ok()?)));
        match about {
            Some((end, about)) => Ok(Self { about, value: bytes.slice(end + 1..), version, revision }),
            None => Err(Refusal::failed("this key was not written by way of Consul's paths")),
        }
    }

    /// An entry that a transaction is about to store. It has no revision yet.
    pub(crate) fn unstored(about: About, value: Bytes) -> Self {
        Self { about, value, version: Version(0), revision: Revision(0) }
    }

    pub(crate) fn is_unstored(&self) -> bool {
        self.revision == Revision(0)
    }

    /// The revision that created it.
    pub(crate) fn created(&self) -> u64 {
        if self.about.created == 0 { self.revision.0 } else { self.about.created }
    }

    /// The condition that the key has not been written since it was read.
    pub(crate) fn unchanged(found: Option<&Self>) -> WritePrecondition {
        found.map_or(WritePrecondition::Absent, |entry| WritePrecondition::Exactly {
            version: entry.version,
            revision: entry.revision,
        })
    }

    pub(crate) fn row(&self, key: &str) -> Value {
        let About { flags, locks, session, .. } = &self.about;
        let value = (!self.value.is_empty()).then(|| STANDARD.encode(&self.value));
        let mut row = json!({
            "LockIndex": locks, "Key": key, "Flags": flags, "Value": value,
            "CreateIndex": self.created(), "ModifyIndex": self.revision.0,
        });
        if let Some(session) = session {
            row["Session"] = json!(session);
        }
        row
    }
}

impl About {
    /// Encodes the metadata and `value` for storage.
    pub(crate) fn with(&self, value: &[u8]) -> Vec<u8> {
        let mut bytes = serde_json::to_vec(self).expect("numbers and strings are always JSON");
        bytes.push(b'\n');
        bytes.extend_from_slice(value);
        bytes
    }
}

/// The storage key of a Consul key.
pub(crate) fn key_of(key: &str) -> String {
    format!("{KEYS}{key}")
}

/// Reads a key.
pub(crate) async fn entry(keys: &Client, key: &str) -> Result<Option<Entry>, Refusal> {
    let found = keys.get(key_of(key)).await?;
    found.map(|found| Entry::read(&found.bytes, found.version, found.revision)).transpose()
}

/// The first `limit` keys that start with `prefix`.
pub(crate) async fn list(keys: &Client, prefix: &str, limit: usize) -> Result<Vec<(String, Entry)>, Refusal> {
    let records = keys.scan(Range::prefix(key_of(prefix))).collect(limit).await?;
    let entry = |Record { key, value, version, revision }: Record| {
        let name = String::from_utf8_lossy(&key[KEYS.len()..]).into_owned();
        Ok((name, Entry::read(&value, version, revision)?))
    };
    records.into_iter().map(entry).collect()
}

/// Whether a transaction took effect. An unknown outcome returns false, for a retry, if `may_repeat` is set. Otherwise it is
/// an error, because a retry would mistake its own change for a conflict.
pub(crate) fn done(committed: Result<Transacted, Error>, may_repeat: bool) -> Result<bool, Refusal> {
    match committed {
        Ok(done) => Ok(done.held),
        Err(Error::Indeterminate { .. }) if may_repeat => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Adds the deletion of a key to a transaction.
pub(crate) fn removing(transaction: Transaction, key: &str) -> Transaction {
    transaction.delete(key_of(key)).put(REMOVALS, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Any value round-trips, and the stored layout is stable.
    #[test]
    fn values_are_kept() {
        let about = About { flags: 7, session: Some("s".into()), ..About::default() };
        let bytes = Bytes::from(about.with(b"a\nb"));
        assert_eq!(&bytes[..], b"{\"flags\":7,\"created\":0,\"locks\":0,\"session\":\"s\"}\na\nb");
        let entry = Entry::read(&bytes, Version(1), Revision(9)).unwrap();
        assert_eq!((&entry.about, &entry.value[..], entry.created()), (&about, &b"a\nb"[..], 9));
        assert_eq!(entry.row("k")["Value"], "YQpi");
        assert!(Entry::read(&Bytes::from_static(b"plain"), Version(1), Revision(9)).is_err());
    }

    /// A write with an unknown outcome is retried only if it is idempotent.
    #[test]
    fn unknown_writes_are_told() {
        let unknown = || Err(Error::Indeterminate { attempts: 1, last: "no answer".into() });
        assert_eq!(done(unknown(), true), Ok(false));
        assert!(done(unknown(), false).is_err());
    }
}

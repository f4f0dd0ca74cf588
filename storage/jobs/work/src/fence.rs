//! Fences: a condition that every write of an operation carries, so that a process that was paused after a read changes nothing once
//! the key that it read has changed.

use client::{Client, Error, Transaction, Value, Version, WritePrecondition};

/// A condition that a key is unchanged since it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteFence {
    space: String,
    key: String,
    expect: WritePrecondition,
}

impl WriteFence {
    /// Holds while `key` in `space` is still the `value` that was read.
    pub fn new(space: &str, key: String, value: &Value) -> Self {
        Self { space: space.to_owned(), key, expect: Value::unchanged(Some(value)) }
    }

    /// Begins a transaction that commits only while the fence holds. The keys that follow are in `space`.
    pub fn transaction(&self, client: &Client, space: &str) -> Transaction {
        client.transaction().space(&self.space).when(&self.key, self.expect).space(space)
    }

    /// Checks whether the fence still holds, for example after a transaction with further conditions did not commit.
    ///
    /// # Errors
    /// [`Error::VersionMismatch`] if the key has changed; otherwise as any read.
    pub async fn check(&self, client: &Client) -> Result<(), Error> {
        let found = client.space(&self.space).get(&self.key).await?;
        if Value::unchanged(found.as_ref()) == self.expect {
            return Ok(());
        }
        Err(Error::VersionMismatch { current: found.map_or(Version(0), |found| found.version) })
    }
}

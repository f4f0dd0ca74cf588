//! A distributed counter.

use crate::records::{bad_request, linearizable_client};
use client::{Client, Draft, Error};

/// A counter, stored as decimal text under a key.
#[derive(Clone, Debug)]
pub struct Counter {
    client: Client,
    key: String,
}

impl Counter {
    /// The counter under a key; one that does not exist is 0.
    pub fn new(client: &Client, key: &str) -> Self {
        Self { client: linearizable_client(client), key: key.to_owned() }
    }

    /// Adds `amount` and returns the new value.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] if it may have taken effect; [`Error::Rejected`] if the key holds no number or the sum
    /// overflows.
    pub async fn add(&self, amount: i64) -> Result<i64, Error> {
        let key = self.key.clone();
        let added = move |draft: Draft| {
            let key = key.clone();
            async move {
                let sum = parse_counter(&key, draft.get(&key).await?.as_deref())?.checked_add(amount);
                let sum = sum.ok_or_else(|| bad_request(format!("{key} would become too large")))?;
                draft.put(&key, sum.to_string());
                Ok(sum)
            }
        };
        self.client.transact(added).await
    }

    /// The current value.
    ///
    /// # Errors
    /// As [`Client::get`], and [`Error::Rejected`] if the key holds no number.
    pub async fn get(&self) -> Result<i64, Error> {
        let found = self.client.get(&self.key).await?;
        parse_counter(&self.key, found.as_ref().map(|found| &*found.bytes))
    }
}

fn parse_counter(key: &str, value: Option<&[u8]>) -> Result<i64, Error> {
    let Some(value) = value else { return Ok(0) };
    let number = std::str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| bad_request(format!("{key} holds no number")))
}

//! The items that a cluster has acknowledged, and must still have unless a command has named their loss.
//!
//! An item is a numbered text in a *place*, such as a key or a partition. Nothing overwrites an item, so a write with an unknown outcome
//! needs no entry, and a writer may be cancelled at any time.

use client::{Client, Range};
use common::btree::CollectBTree;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

const KEY_PREFIX: &str = "item/";

/// Long enough for a value to leave memory.
const ITEM_BYTES: usize = 100;

/// How long one unavailable group holds up the writes to the others.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The acknowledged items.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Each item's place, by its number.
    places: BTreeMap<u64, String>,
    attempted: u64,
}

impl Ledger {
    /// How many writes have begun, which is also the number of the next item.
    pub fn position(&self) -> u64 {
        self.attempted
    }

    /// How many items the cluster must have.
    pub fn item_count(&self) -> u64 {
        self.places.len() as u64
    }

    /// Has `send` add a new item to `place`, and records the item if `send` returns true in time.
    pub async fn write(&mut self, place: &str, send: impl AsyncFnOnce(String) -> bool) {
        let number = self.attempted;
        self.attempted += 1;
        if timeout(WRITE_TIMEOUT, send(item_text(number))).await.unwrap_or(false) {
            self.places.insert(number, place.to_owned());
        }
    }

    /// Puts an item under a new key, and appends another to an old one.
    pub async fn write_keys(&mut self, client: &Client) {
        let new = format!("{KEY_PREFIX}{}", self.attempted);
        self.write(&new, async |item| client.put(&new, item).await.is_ok()).await;
        // Only a key whose put was acknowledged: a late put would overwrite the append.
        let mut places = self.places.range(self.attempted / 2..).map(|(_, place)| place);
        let Some(old) = places.find(|place| place.starts_with(KEY_PREFIX)).cloned() else { return };
        self.write(&old, async |item| client.append(&old, item).await.is_ok()).await;
    }

    /// Accepts the loss of the items from the [position](Self::position) `since` on, in the places that a command has named.
    pub fn excuse(&mut self, since: u64, is_named: impl Fn(&str) -> bool) {
        self.places.retain(|number, place| *number < since || !is_named(place.as_str()));
    }

    /// The contents of the keys that [`write_keys`](Self::write_keys) writes.
    ///
    /// # Errors
    /// If they cannot be read, as when a value is lost.
    pub async fn read_keys(client: &Client) -> Result<BTreeMap<String, String>, String> {
        let records = client.scan(Range::prefix(KEY_PREFIX)).collect(usize::MAX).await;
        let records = records.map_err(|error| format!("the keys cannot be read: {error}"))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(records.iter().map(|record| (text(&record.key[..]), text(&record.value[..]))).collect_map())
    }

    /// Looks for every item in the `contents` of its place.
    ///
    /// # Errors
    /// How many are missing, and the first of them.
    pub fn compare(&self, contents: &BTreeMap<String, String>) -> Result<(), String> {
        let mut missing = self.places.iter().filter(|(number, place)| {
            contents.get(place.as_str()).is_none_or(|content| !content.contains(&item_text(**number)))
        });
        let Some((number, place)) = missing.next() else { return Ok(()) };
        let (count, total) = (1 + missing.count(), self.item_count());
        Err(format!("{count} of {total} acknowledged items are missing, first item {number} in {place}"))
    }
}

fn item_text(number: u64) -> String {
    format!("[{number:.<ITEM_BYTES$}]")
}

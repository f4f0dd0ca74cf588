//! One program that serves something: what it says of itself, and how that stands in a key.

use crate::keys::instance_names;
use crate::machine::without_brackets;
use client::{Error, Record};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use service_recipes::bad_request;
use std::collections::{BTreeMap, BTreeSet};

/// For how long a program that is not heard from counts as there, unless it says otherwise, in ms.
const TTL_MS_DEFAULT: u64 = 30_000;

/// What a program says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Registration {
    /// Where it is reached: an IP address or a name.
    pub address: String,
    /// The port there.
    pub port: u16,
    /// Words to choose it by, as `v2` or `primary`.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// Whatever else others may want to know.
    #[serde(default)]
    pub meta: BTreeMap<String, String>,
    /// For how long it counts as there after each time that it was heard, in ms; 0 where it stays until it is taken out.
    #[serde(default = "ttl_ms_default")]
    pub ttl_ms: u64,
}

/// A program that serves something.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Instance {
    /// What it serves.
    pub service: String,
    /// Its own name among those that serve the same.
    pub instance: String,
    /// What it says of itself.
    #[serde(flatten)]
    pub registration: Registration,
    /// The lease by which it is registered; 0 where it stays until it is taken out.
    pub lease: u64,
}

/// What a key holds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) registration: Registration,
    pub(crate) lease: u64,
    /// What a door remembers beside it, for callers who speak another protocol.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub(crate) more: Map<String, Value>,
    /// See [`Registry::with_owner`](crate::Registry::with_owner).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<String>,
}

impl Entry {
    /// `None` for a key that holds something else.
    pub(crate) fn parse(found: &client::Value) -> Option<Self> {
        serde_json::from_slice(&found.bytes).ok()
    }
}

impl Registration {
    /// Refuses what nobody could use, or what would not be one word where people or other programs read it.
    ///
    /// # Errors
    /// [`Code::BadRequest`], with the field and its value.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.port == 0 {
            return Err(bad_request("port must be 1 to 65535: 0".to_owned()));
        }
        self.check_address()?;
        match self.tags.iter().find(|tag| !is_word(tag)) {
            Some(tag) => Err(bad_request(format!("a tag must be a word: {tag:?}"))),
            None => Ok(()),
        }
    }

    pub(crate) fn check_address(&self) -> Result<(), Error> {
        match is_word(&self.address) {
            true => Ok(()),
            false => Err(bad_request(format!("address must be an IP address or a name: {:?}", self.address))),
        }
    }

    /// The same with an IPv6 address out of its brackets.
    pub(crate) fn normalized(self) -> Self {
        Self { address: without_brackets(&self.address).to_owned(), ..self }
    }

    /// Where it is reached, as `10.0.0.7:80` or `[::1]:80`.
    pub fn endpoint(&self) -> String {
        match self.address.contains(':') {
            true => format!("[{}]:{}", without_brackets(&self.address), self.port),
            false => format!("{}:{}", self.address, self.port),
        }
    }
}

fn ttl_ms_default() -> u64 {
    TTL_MS_DEFAULT
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|letter: char| letter.is_control() || letter.is_whitespace())
}

/// Refuses control characters in a name that comes by the registry's own API.
pub(crate) fn check_printable(what: &str, name: &str) -> Result<(), Error> {
    match name.contains(char::is_control) {
        true => Err(bad_request(format!("the name of the {what} must have no control characters: {name:?}"))),
        false => Ok(()),
    }
}

impl Instance {
    /// The instance that a key tells of; `None` where somebody has written something else there.
    pub(crate) fn of(record: &Record) -> Option<Self> {
        Some(Self::named(&record.key, serde_json::from_slice(&record.value).ok()?)?.0)
    }

    /// The instance whose key this is, and what doors remember beside it.
    pub(crate) fn named(key: &[u8], entry: Entry) -> Option<(Self, Map<String, Value>)> {
        let (service, instance) = instance_names(key)?;
        let Entry { registration, lease, more, .. } = entry;
        Some((Self { service, instance, registration: registration.normalized(), lease }, more))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An IPv6 address is read without brackets and has one pair in an endpoint, however it was stored.
    #[test]
    fn brackets_are_optional() {
        for address in ["::1", "[::1]"] {
            let entry = serde_json::json!({"registration": {"address": address, "port": 80}, "lease": 0});
            let entry: Entry = serde_json::from_value(entry).unwrap();
            assert_eq!(entry.registration.endpoint(), "[::1]:80");
            assert_eq!(Instance::named(b"services/{web}/1", entry).unwrap().0.registration.address, "::1");
        }
    }

    /// What is left out has its default, and what nobody knows is refused by name.
    #[test]
    fn registrations_are_read() {
        let plain: Registration = serde_json::from_str(r#"{"address":"10.0.0.7","port":80}"#).unwrap();
        assert_eq!((plain.ttl_ms, plain.tags.len(), plain.meta.len()), (30_000, 0, 0));
        let bad = serde_json::from_str::<Registration>(r#"{"address":"10.0.0.7","port":80,"tag":"v2"}"#);
        assert!(bad.unwrap_err().to_string().contains("`tag`"));
        plain.check().unwrap();
        for (field, bad) in [
            ("address", Registration { address: "a b".into(), ..plain.clone() }),
            ("port", Registration { port: 0, ..plain.clone() }),
            ("tag", Registration { tags: ["v2\n".to_owned()].into(), ..plain.clone() }),
        ] {
            assert!(bad.check().unwrap_err().to_string().contains(field), "{bad:?}");
        }
    }
}

//! The settings that `CONFIG SET` changes for the whole cluster.
//!
//! They are one JSON record in a space of their own, so that they can change while a database is at its quota. The space exists
//! from the first change on.

use crate::events::{EventClass, EventFlags};
use crate::eviction_policy::EvictionPolicy;
use crate::limits::DATABASES;
use crate::peers::post_to_peers;
use bytes::Bytes;
use client::{Client, Code, Error, Value, WatchTarget, WritePrecondition};
use proto::FormatLevel;
use serde::{Deserialize, Serialize};
use service_host::Host;
use service_recipes::bad_request;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

/// What follows the service's name in the name of the space.
pub(crate) const SETTINGS_SPACE_SUFFIX: &str = ".settings";

const KEY: &str = "settings";
const RETRY_DELAY: Duration = Duration::from_millis(250);
const UPDATE_ATTEMPTS_MAX: u32 = 32;

/// How long a change waits for the other nodes to read it. A slower node learns of it from its watch.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// While `expired` events are on, the store keeps a head this long after its deadline, in ms. It would remove it without an event.
const EXPIRY_GRACE_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyspaceSettings {
    pub(crate) events: EventFlags,
    pub(crate) policies: [EvictionPolicy; DATABASES as usize],
    /// Whether heads from before `expired` events were turned on may still lack their grace period.
    pub(crate) needs_backfill: bool,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct SettingsRecord {
    events: String,
    policies: BTreeMap<usize, String>,
    needs_backfill: bool,
}

/// A node's copy of the settings.
#[derive(Debug)]
pub(crate) struct SettingsStore {
    /// Does not create the space.
    reader: Client,
    writer: Client,
    current: watch::Sender<KeyspaceSettings>,
    /// Keeps an older read from replacing a newer one.
    reloading: Mutex<()>,
}

impl KeyspaceSettings {
    pub(crate) fn policy(&self, db: u16) -> EvictionPolicy {
        self.policies.get(usize::from(db)).copied().unwrap_or_default()
    }

    pub(crate) fn expiry_grace_ms(&self) -> u64 {
        if self.events.selects(EventClass::Expired) { EXPIRY_GRACE_MS } else { 0 }
    }

    pub(crate) fn set_events(&mut self, events: EventFlags) {
        let had_grace = self.events.selects(EventClass::Expired) && !self.needs_backfill;
        (self.events, self.needs_backfill) = (events, events.selects(EventClass::Expired) && !had_grace);
    }

    fn encode(&self) -> Vec<u8> {
        let policies = self.policies.iter().enumerate().filter(|(_, policy)| policy.evicts());
        let record = SettingsRecord {
            events: self.events.to_string(),
            policies: policies.map(|(db, policy)| (db, policy.name().to_owned())).collect(),
            needs_backfill: self.needs_backfill,
        };
        serde_json::to_vec(&record).expect("strings and numbers encode")
    }

    /// What is unreadable has its default, which evicts nothing.
    fn decode(bytes: &[u8]) -> Self {
        let record = serde_json::from_slice(bytes).unwrap_or_else(|error| {
            tracing::warn!(%error, "the stored Redis settings are unreadable; set them again with CONFIG SET");
            SettingsRecord::default()
        });
        let policy = |db: usize| EvictionPolicy::parse(record.policies.get(&db)?.as_bytes());
        Self {
            events: EventFlags::parse(record.events.as_bytes()).unwrap_or_default(),
            policies: std::array::from_fn(|db| policy(db).unwrap_or_default()),
            needs_backfill: record.needs_backfill,
        }
    }
}

impl SettingsStore {
    pub(crate) fn new(host: &Host) -> Self {
        let space = [host.name(), SETTINGS_SPACE_SUFFIX].concat();
        Self {
            reader: host.client().space(&space),
            writer: host.space().space(&space),
            current: watch::Sender::default(),
            reloading: Mutex::default(),
        }
    }

    pub(crate) fn get(&self) -> KeyspaceSettings {
        *self.current.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<KeyspaceSettings> {
        self.current.subscribe()
    }

    /// The cluster's settings, and the condition that they are unchanged.
    pub(crate) async fn read(&self) -> Result<(KeyspaceSettings, WritePrecondition), Error> {
        let found = match self.reader.get(KEY).await {
            Err(Error::Rejected { code: Code::UnknownSpace, .. }) => None,
            found => found?,
        };
        let settings = found.as_ref().map(|found| KeyspaceSettings::decode(&found.bytes));
        Ok((settings.unwrap_or_default(), Value::unchanged(found.as_ref())))
    }

    /// Updates the node's copy.
    pub(crate) async fn reload(&self) -> Result<(), Error> {
        let _turn = self.reloading.lock().await;
        let (settings, _) = self.read().await?;
        self.current.send_if_modified(|current| std::mem::replace(current, settings) != settings);
        Ok(())
    }

    /// Stores the settings; returns whether the condition held.
    pub(crate) async fn write_if(
        &self,
        settings: KeyspaceSettings,
        unchanged: WritePrecondition,
    ) -> Result<bool, Error> {
        match self.writer.put_if(KEY, settings.encode(), unchanged).await {
            Err(Error::VersionMismatch { .. } | Error::NotFound) => Ok(false),
            written => written.map(|_| true),
        }
    }

    /// Changes the settings, and has all nodes read them.
    pub(crate) async fn update(
        &self,
        host: &Host,
        change: impl Fn(&mut KeyspaceSettings),
    ) -> Result<(), Error> {
        for _ in 0..UPDATE_ATTEMPTS_MAX {
            let (before, unchanged) = self.read().await?;
            let mut settings = before;
            change(&mut settings);
            if settings != before {
                check_format_level(host)?;
                if !self.write_if(settings, unchanged).await? {
                    continue;
                }
                post_to_peers(host, "reload-settings", Bytes::new(), ANNOUNCEMENT_TIMEOUT).await;
            }
            return self.reload().await;
        }
        let message = "other clients change the settings all the time".to_owned();
        Err(Error::Rejected { code: Code::Overloaded, message })
    }

    /// Keeps the node's copy up to date. It watches one key, and so depends on one group.
    pub(crate) async fn follow(&self) -> Infallible {
        loop {
            let Err(error) = self.watch_until_failure().await;
            if matches!(error, Error::Rejected { code: Code::UnknownSpace, .. })
                && self.reload().await.is_ok()
            {
                self.reader.pause_for_missing_space(RETRY_DELAY).await;
            } else {
                tracing::debug!(%error, "cannot watch the Redis settings; retrying");
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn watch_until_failure(&self) -> Result<Infallible, Error> {
        let mut watch = self.reader.watch(WatchTarget::key(KEY)).await?;
        loop {
            self.reload().await?;
            watch.next().await?;
        }
    }
}

/// A node of an earlier release would ignore the settings.
fn check_format_level(host: &Host) -> Result<(), Error> {
    match host.chunks().and_then(|chunks| chunks.format_level()) {
        Ok(level) if level >= FormatLevel::CLUSTER_SETTINGS => Ok(()),
        Ok(_) => Err(bad_request("this setting cannot change until `flotilla upgrade finish`".to_owned())),
        Err(error) => Err(Error::Unavailable { attempts: 1, last: error.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layout is stable, and what is unreadable evicts nothing.
    #[test]
    fn settings_layout_is_stable() {
        let mut settings = KeyspaceSettings::default();
        settings.set_events(EventFlags::parse(b"Ex").unwrap());
        settings.policies[3] = EvictionPolicy::parse(b"allkeys-lru").unwrap();
        let bytes = br#"{"events":"xE","policies":{"3":"allkeys-lru"},"needs_backfill":true}"#;
        assert_eq!((settings.encode(), KeyspaceSettings::decode(bytes)), (bytes.to_vec(), settings));
        for bad in [&b"?"[..], br#"{"policies":{"0":"allkeys-new","99":"allkeys-lru"}}"#] {
            assert_eq!(KeyspaceSettings::decode(bad), KeyspaceSettings::default());
        }
    }
}

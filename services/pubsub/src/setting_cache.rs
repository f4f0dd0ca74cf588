//! The topics' settings: a cache for routing messages, and reads from the cluster for decisions that remove them.
//!
//! The cache answers only once it has been filled after the process's last pause. A node that resumes must not treat a topic as live
//! that became persistent during the pause.

use crate::setting::TopicRetentionSetting;
use bytes::Bytes;
use client::{Client, Error, Range, Record};
use service_bus::TopicFilter;
use service_host::{Host, Problem};
use service_recipes::Mirror;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The key prefix of the settings.
const SETTINGS: &str = "settings/";

/// Ends the key of a setting's acknowledgement timeout; no topic contains a slash. The timeout has a key of its own because older nodes
/// ignore a value with an unknown field, and would treat the topic as live.
const ACK_SUFFIX: &str = "/ack";

/// How long a request waits for the cache to be filled.
const FILL_TIMEOUT: Duration = Duration::from_secs(10);

/// A mirror of the topics' settings.
#[derive(Debug)]
pub(crate) struct TopicSettingCache {
    host: Host,
    client: Client,
    mirror: Mirror<TopicRetentionSetting>,
    /// The host's pause count when the mirror's current listing began; `None` before the first.
    filled_at: watch::Sender<Option<u64>>,
}

impl TopicSettingCache {
    pub(crate) fn new(host: &Host) -> Self {
        let mirror = Mirror::new(|record: &Record| serde_json::from_slice(&record.value).ok());
        Self { host: host.clone(), client: host.space(), mirror, filled_at: watch::Sender::new(None) }
    }

    /// Keeps the cache current. The host restarts this task after a pause, which lists the settings again.
    pub(crate) async fn sync_mirror(&self) -> Error {
        let (pause_count, mut changes) = (self.host.pause_count(), self.mirror.changes());
        let mark_filled = async {
            // The mirror's first change is its listing.
            if changes.changed().await.is_ok() {
                self.filled_at.send_replace(Some(pause_count));
            }
            std::future::pending().await
        };
        tokio::select! {
            error = self.mirror.follow(&self.client, SETTINGS) => error,
            never = mark_filled => never,
        }
    }

    /// Signals each change of a setting.
    pub(crate) fn watch_changes(&self) -> watch::Receiver<u64> {
        self.mirror.changes()
    }

    /// A topic's retention setting; `None` if it is live.
    pub(crate) async fn get(&self, topic: &str) -> Result<Option<TopicRetentionSetting>, Problem> {
        self.wait_until_filled().await?;
        if let Some(own) = self.mirror.get(&setting_key(topic)) {
            return Ok(Some(self.with_ack_timeout(topic, own)));
        }
        let mut best = None;
        self.mirror.each(SETTINGS, |key, setting| keep_longest_match(&mut best, topic, key, &setting.value));
        Ok(best.map(|(pattern, setting)| self.with_ack_timeout(&pattern, setting)))
    }

    fn with_ack_timeout(&self, name: &str, setting: TopicRetentionSetting) -> TopicRetentionSetting {
        TopicRetentionSetting {
            ack_timeout_ms: self.mirror.get(&ack_timeout_key(name)).and_then(|ack| ack.ack_timeout_ms),
            ..setting
        }
    }

    /// All settings, by topic or pattern.
    pub(crate) async fn all_settings(&self) -> Result<BTreeMap<String, TopicRetentionSetting>, Problem> {
        self.wait_until_filled().await?;
        let mut all = BTreeMap::new();
        self.mirror.each(SETTINGS, |key, setting| {
            all.insert(String::from_utf8_lossy(&key[SETTINGS.len()..]).into_owned(), setting.value.clone());
        });
        let all = all.into_iter().filter(|(name, _)| !name.ends_with(ACK_SUFFIX));
        Ok(all.map(|(name, setting)| (name.clone(), self.with_ack_timeout(&name, setting))).collect())
    }

    /// Reads a topic's retention limits from the cluster.
    pub(crate) async fn read_uncached(&self, topic: &str) -> Result<Option<TopicRetentionSetting>, Error> {
        let parse = |value: &[u8]| serde_json::from_slice::<TopicRetentionSetting>(value).ok();
        if let Some(own) = self.client.get(setting_key(topic)).await?.and_then(|own| parse(&own.bytes)) {
            return Ok(Some(own));
        }
        let mut best = None;
        for record in self.client.scan(Range::prefix(SETTINGS)).collect(usize::MAX).await? {
            if let Some(setting) = parse(&record.value) {
                keep_longest_match(&mut best, topic, &record.key, &setting);
            }
        }
        Ok(best.map(|(_, setting)| setting))
    }

    /// Stores the setting of a topic or pattern; `None` removes it.
    pub(crate) async fn store_setting(
        &self,
        name: &str,
        setting: Option<&TopicRetentionSetting>,
    ) -> Result<(), Error> {
        let limits = setting.map(|setting| TopicRetentionSetting { ack_timeout_ms: None, ..setting.clone() });
        let ack_timeout_ms = setting.and_then(|setting| setting.ack_timeout_ms);
        let ack = ack_timeout_ms
            .map(|_| TopicRetentionSetting { ack_timeout_ms, ..TopicRetentionSetting::default() });
        let mut transaction = self.client.transaction();
        for (key, value) in [(setting_key(name), limits), (ack_timeout_key(name), ack)] {
            transaction = match value {
                Some(value) => {
                    transaction.put(key, serde_json::to_vec(&value).expect("numbers are always JSON"))
                }
                None => transaction.delete(key),
            };
        }
        transaction.commit().await.map(drop)
    }

    async fn wait_until_filled(&self) -> Result<(), Problem> {
        let mut filled_at = self.filled_at.subscribe();
        let is_current = |filled_at: &Option<u64>| *filled_at == Some(self.host.pause_count());
        match timeout(FILL_TIMEOUT, filled_at.wait_for(is_current)).await {
            Ok(_) => Ok(()),
            Err(_) => {
                let last = "this node cannot read the topics' settings".to_owned();
                Err(Error::Unavailable { attempts: 1, last }.into())
            }
        }
    }
}

fn setting_key(name: &str) -> String {
    format!("{SETTINGS}{name}")
}

fn ack_timeout_key(name: &str) -> String {
    format!("{SETTINGS}{name}{ACK_SUFFIX}")
}

/// Makes the setting at `key` the best one if its pattern matches `topic` and is the longest so far.
fn keep_longest_match(
    best: &mut Option<(String, TopicRetentionSetting)>,
    topic: &str,
    key: &[u8],
    setting: &TopicRetentionSetting,
) {
    let pattern = &key[SETTINGS.len()..];
    let is_longer = best.as_ref().is_none_or(|(other, _)| other.len() < pattern.len());
    let is_longer = is_longer && !pattern.ends_with(ACK_SUFFIX.as_bytes());
    if is_longer && TopicFilter::Words(Bytes::copy_from_slice(pattern)).wants(topic.as_bytes()) {
        *best = Some((String::from_utf8_lossy(pattern).into_owned(), setting.clone()));
    }
}

//! A topic's settings, with Kafka's names and defaults.
//!
//! Tools such as Kafka Streams and Connect send settings that tune Kafka's own storage. Those whose promise
//! the log keeps anyway are accepted, and their descriptions say so. All others are refused.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The largest value of `max.message.bytes`.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

const VALUE_BYTES_MAX: usize = 64;
const UNLIMITED: &str = "9223372036854775807";
const WEEK_MS: &str = "604800000";

/// The settings in which a topic differs from the defaults.
///
/// Deserialization checks nothing, so that a node can read what a later release has stored. Pass a user's
/// settings through [`Self::with`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TopicConfig {
    overrides: BTreeMap<String, String>,
}

/// One setting of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicSetting {
    /// Kafka's name, such as `retention.ms`.
    pub name: &'static str,
    /// The value in effect.
    pub value: String,
    /// The value of a topic that does not set it.
    pub default: &'static str,
    /// Whether the topic sets it.
    pub is_overridden: bool,
    /// The type of the value.
    pub value_type: SettingType,
    /// What the setting does.
    pub doc: &'static str,
}

/// The type of a setting's value, with its number in Kafka's `DescribeConfigs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingType {
    /// `true` or `false`.
    Boolean = 1,
    /// One of a few words.
    String = 2,
    /// An integer of 32 bits.
    Int = 3,
    /// An integer of 64 bits.
    Long = 5,
    /// A fraction.
    Double = 6,
    /// Words separated by commas.
    List = 7,
}

impl TopicConfig {
    /// Sets one value. The error is a sentence for the user.
    pub fn with(mut self, name: &str, value: &str) -> Result<Self, String> {
        let allowed = &find_definition(name)?.allowed;
        let value = value.trim();
        if value.len() > VALUE_BYTES_MAX {
            return Err(format!("{name} must be {}", allowed.describe()));
        }
        let value = allowed
            .normalize(value)
            .ok_or_else(|| format!("{name} must be {}: {value}", allowed.describe()))?;
        self.overrides.insert(name.to_owned(), value);
        Ok(self)
    }

    /// Returns one setting to its default.
    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.overrides.remove(name);
        self
    }

    /// The values that the topic sets, by name.
    pub fn overrides(&self) -> &BTreeMap<String, String> {
        &self.overrides
    }

    /// Every setting, ordered by name.
    pub fn describe(&self) -> Vec<TopicSetting> {
        let describe = |definition: &SettingDefinition| TopicSetting {
            name: definition.name,
            value: self.value(definition.name),
            default: definition.default,
            is_overridden: self.overrides.contains_key(definition.name),
            value_type: definition.allowed.value_type(),
            doc: definition.doc,
        };
        DEFINITIONS.iter().map(describe).collect()
    }

    /// How long records are kept if the topic [deletes](Self::deletes); `None` is for ever.
    pub fn retention_ms(&self) -> Option<u64> {
        self.value::<i64>("retention.ms").try_into().ok()
    }

    /// How much of each partition is kept if the topic [deletes](Self::deletes); `None` is all.
    pub fn retention_bytes(&self) -> Option<u64> {
        self.value::<i64>("retention.bytes").try_into().ok()
    }

    /// Whether retention applies.
    pub fn deletes(&self) -> bool {
        self.value::<String>("cleanup.policy").contains("delete")
    }

    /// Whether compaction applies.
    pub fn compacts(&self) -> bool {
        self.value::<String>("cleanup.policy").contains("compact")
    }

    /// The size of the largest batch, as it is stored. At most [`MESSAGE_BYTES_MAX`].
    pub fn max_message_bytes(&self) -> usize {
        self.value("max.message.bytes")
    }

    /// The longest time between the first and the last append of a segment.
    pub fn segment_ms(&self) -> u64 {
        self.value("segment.ms")
    }

    /// Whether the cluster's time replaces the producers' timestamps.
    pub fn uses_log_append_time(&self) -> bool {
        self.value::<String>("message.timestamp.type") == "LogAppendTime"
    }

    /// The timestamps that a producer may give its records at the time `now_ms`.
    pub fn allowed_timestamps(&self, now_ms: i64) -> RangeInclusive<i64> {
        if self.uses_log_append_time() {
            return i64::MIN..=i64::MAX;
        }
        let either_way: i64 = self.value("message.timestamp.difference.max.ms");
        let before = either_way.min(self.value("message.timestamp.before.max.ms"));
        let after = either_way.min(self.value("message.timestamp.after.max.ms"));
        now_ms.saturating_sub(before)..=now_ms.saturating_add(after)
    }

    /// How long a tombstone stays after compaction has first reached it.
    pub fn delete_retention_ms(&self) -> u64 {
        self.value("delete.retention.ms")
    }

    /// How long compaction leaves a record alone.
    pub fn min_compaction_lag_ms(&self) -> u64 {
        self.value("min.compaction.lag.ms")
    }

    /// The age at which a record is compacted whatever the dirty ratio. The minimum lag takes precedence.
    pub fn max_compaction_lag_ms(&self) -> u64 {
        self.value::<u64>("max.compaction.lag.ms").max(self.min_compaction_lag_ms())
    }

    /// The share of a partition's bytes that must be new before compaction runs.
    pub fn min_cleanable_dirty_ratio(&self) -> f64 {
        self.value("min.cleanable.dirty.ratio")
    }

    /// The default takes the place of a stored value that this release cannot parse.
    fn value<T: FromStr>(&self, name: &str) -> T {
        let overridden = self.overrides.get(name).and_then(|value| value.parse().ok());
        overridden
            .or_else(|| find_definition(name).ok()?.default.parse().ok())
            .expect("a getter names a setting whose default has the getter's type")
    }
}

struct SettingDefinition {
    name: &'static str,
    default: &'static str,
    allowed: SettingValueConstraint,
    doc: &'static str,
}

enum SettingValueConstraint {
    Boolean(&'static [&'static str]),
    OneOf(&'static [&'static str]),
    ListOf(&'static [&'static str]),
    Int { min: i32, max: i32 },
    Long { min: i64 },
    Ratio,
}

impl SettingValueConstraint {
    /// The form in which `value` is stored, if it is allowed.
    fn normalize(&self, value: &str) -> Option<String> {
        let integer_in = |range: RangeInclusive<i64>| {
            value.parse().ok().filter(|number| range.contains(number)).map(|number: i64| number.to_string())
        };
        match *self {
            Self::Boolean(words) => Some(value.to_lowercase()).filter(|word| words.contains(&word.as_str())),
            Self::OneOf(words) => words.contains(&value).then(|| value.to_owned()),
            Self::ListOf(words) => {
                let items: Vec<_> = value.split(',').map(str::trim).collect();
                items.iter().all(|item| words.contains(item)).then(|| items.join(","))
            }
            Self::Int { min, max } => integer_in(min.into()..=max.into()),
            Self::Long { min } => integer_in(min..=i64::MAX),
            Self::Ratio => {
                value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)).then(|| value.to_owned())
            }
        }
    }

    fn describe(&self) -> String {
        match self {
            Self::Boolean(words) | Self::OneOf(words) => words.join(" or "),
            Self::ListOf(words) => format!("one or more of {}, separated by commas", words.join(" and ")),
            Self::Int { min, max } => format!("an integer from {min} to {max}"),
            Self::Long { min } => format!("an integer of at least {min}"),
            Self::Ratio => "a number from 0 to 1".to_owned(),
        }
    }

    fn value_type(&self) -> SettingType {
        match self {
            Self::Boolean(_) => SettingType::Boolean,
            Self::OneOf(_) => SettingType::String,
            Self::ListOf(_) => SettingType::List,
            Self::Int { .. } => SettingType::Int,
            Self::Long { .. } => SettingType::Long,
            Self::Ratio => SettingType::Double,
        }
    }
}

fn find_definition(name: &str) -> Result<&'static SettingDefinition, String> {
    DEFINITIONS.iter().find(|definition| definition.name == name).ok_or_else(|| {
        format!("unknown topic setting: {}", name.chars().take(VALUE_BYTES_MAX).collect::<String>())
    })
}

/// Ordered by name.
static DEFINITIONS: &[SettingDefinition] = {
    use SettingValueConstraint::{Boolean, Int, ListOf, Long, OneOf, Ratio};
    const fn define(
        name: &'static str,
        default: &'static str,
        allowed: SettingValueConstraint,
        doc: &'static str,
    ) -> SettingDefinition {
        SettingDefinition { name, default, allowed, doc }
    }
    const ALWAYS_SYNCED: &str = "Always met: a write is synced before it is acknowledged.";
    const NO_FILES: &str = "Has no effect: partitions are stored in keys and chunks, not in segment files.";
    &[
        define(
            "cleanup.policy",
            "delete",
            ListOf(&["compact", "delete"]),
            "delete removes old records by age and size; compact keeps the last record of each key.",
        ),
        define(
            "compression.type",
            "producer",
            OneOf(&["producer"]),
            "Batches are stored as their producer compressed them.",
        ),
        define(
            "delete.retention.ms",
            "86400000",
            Long { min: 0 },
            "How long a tombstone stays after compaction has first reached it.",
        ),
        define("file.delete.delay.ms", "60000", Long { min: 0 }, NO_FILES),
        define("flush.messages", UNLIMITED, Long { min: 1 }, ALWAYS_SYNCED),
        define("flush.ms", UNLIMITED, Long { min: 0 }, ALWAYS_SYNCED),
        define("index.interval.bytes", "4096", Int { min: 0, max: i32::MAX }, NO_FILES),
        define(
            "max.compaction.lag.ms",
            UNLIMITED,
            Long { min: 1 },
            "The age at which a record is compacted even if min.cleanable.dirty.ratio is not reached.",
        ),
        define(
            "max.message.bytes",
            "1048588",
            Int { min: 0, max: MESSAGE_BYTES_MAX as i32 },
            "The size of the largest record batch, after compression.",
        ),
        define(
            "message.timestamp.after.max.ms",
            UNLIMITED,
            Long { min: 0 },
            "How far a producer's timestamp may be ahead of the cluster's time.",
        ),
        define(
            "message.timestamp.before.max.ms",
            UNLIMITED,
            Long { min: 0 },
            "How far a producer's timestamp may be behind the cluster's time.",
        ),
        define(
            "message.timestamp.difference.max.ms",
            UNLIMITED,
            Long { min: 0 },
            "How far a producer's timestamp may be from the cluster's time in either direction.",
        ),
        define(
            "message.timestamp.type",
            "CreateTime",
            OneOf(&["CreateTime", "LogAppendTime"]),
            "CreateTime keeps the producer's timestamps; LogAppendTime replaces them with the cluster's time.",
        ),
        define(
            "min.cleanable.dirty.ratio",
            "0.5",
            Ratio,
            "The share of a partition's bytes that must be new before compaction runs.",
        ),
        define("min.compaction.lag.ms", "0", Long { min: 0 }, "How long compaction leaves a record alone."),
        define(
            "min.insync.replicas",
            "1",
            Int { min: 1, max: 2 },
            "A majority of the replicas always has a write before it is acknowledged.",
        ),
        define("preallocate", "false", Boolean(&["true", "false"]), NO_FILES),
        define(
            "retention.bytes",
            "-1",
            Long { min: -1 },
            "The size above which a partition's oldest records are deleted; -1 for no limit.",
        ),
        define(
            "retention.ms",
            WEEK_MS,
            Long { min: -1 },
            "The age at which records are deleted; -1 for no limit.",
        ),
        define("segment.bytes", "1073741824", Int { min: 14, max: i32::MAX }, NO_FILES),
        define("segment.index.bytes", "10485760", Int { min: 4, max: i32::MAX }, NO_FILES),
        define("segment.jitter.ms", "0", Long { min: 0 }, NO_FILES),
        define(
            "segment.ms",
            WEEK_MS,
            Long { min: 1 },
            "The longest time that a segment covers. Compaction leaves records alone for this long, or for a minute if that is less.",
        ),
        define(
            "unclean.leader.election.enable",
            "false",
            Boolean(&["false"]),
            "A replica that lacks acknowledged records never becomes the leader.",
        ),
    ]
};

#[cfg(test)]
mod tests {
    use super::*;

    fn config(settings: &[(&str, &str)]) -> TopicConfig {
        settings
            .iter()
            .fold(TopicConfig::default(), |config, (name, value)| config.with(name, value).unwrap())
    }

    #[test]
    fn the_defaults_are_kafkas_and_are_allowed_values() {
        let defaults = TopicConfig::default();
        assert!(defaults.deletes() && !defaults.compacts() && !defaults.uses_log_append_time());
        assert_eq!((defaults.retention_ms(), defaults.retention_bytes()), (Some(7 * 86_400_000), None));
        assert_eq!(defaults.max_message_bytes(), (1 << 20) + 12);
        assert!(DEFINITIONS.is_sorted_by_key(|definition| definition.name));
        for setting in defaults.describe() {
            assert_eq!(config(&[(setting.name, setting.default)]).overrides()[setting.name], setting.value);
        }
    }

    #[test]
    fn overrides_are_normalized_and_stored_as_a_map() {
        let config = config(&[("cleanup.policy", "compact, delete"), ("retention.ms", " -1")]);
        assert!(config.deletes() && config.compacts() && config.retention_ms().is_none());
        let json = serde_json::to_string(&config).unwrap();
        assert_eq!(json, r#"{"cleanup.policy":"compact,delete","retention.ms":"-1"}"#);
        assert_eq!(serde_json::from_str::<TopicConfig>(&json).unwrap(), config);
        assert_eq!(config.without("cleanup.policy").without("retention.ms"), TopicConfig::default());
    }

    #[test]
    fn unknown_settings_and_promises_that_the_log_cannot_keep_are_refused() {
        for (name, value) in [
            ("retention", "1"),
            ("retention.ms", "-2"),
            ("retention.ms", "1h"),
            ("cleanup.policy", ""),
            ("max.message.bytes", "16777217"),
            ("min.cleanable.dirty.ratio", "NaN"),
            ("compression.type", "gzip"),
            ("unclean.leader.election.enable", "true"),
        ] {
            let error = TopicConfig::default().with(name, value).unwrap_err();
            assert!(error.contains(name), "{error}");
        }
    }

    #[test]
    fn the_stricter_timestamp_limit_applies() {
        let limits =
            [("message.timestamp.difference.max.ms", "50"), ("message.timestamp.after.max.ms", "10")];
        assert_eq!(config(&limits).allowed_timestamps(1_000), 950..=1_010);
        assert!(TopicConfig::default().allowed_timestamps(1_000).contains(&-1));
    }
}

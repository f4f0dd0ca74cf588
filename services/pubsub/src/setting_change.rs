//! Which stored messages a change of one setting deletes.
//!
//! A pattern's setting holds for many topics, and a topic that loses its own setting falls back to a pattern's. So the change is
//! judged by the limits that hold for each topic before and after it.

use crate::overview::TopicSummary;
use crate::setting::{TopicRetentionSetting, find_applicable_setting};
use bytes::Bytes;
use service_bus_engine::TopicFilter;
use std::collections::BTreeMap;

/// How many topics a description names.
const NAMED_TOPICS_MAX: usize = 5;

/// All settings, by topic or pattern, before and after the change of one.
pub(crate) struct SettingChange {
    affected: TopicFilter,
    before: BTreeMap<String, TopicRetentionSetting>,
    after: BTreeMap<String, TopicRetentionSetting>,
}

impl SettingChange {
    /// `None` removes the setting of `name`.
    pub(crate) fn new(
        before: BTreeMap<String, TopicRetentionSetting>,
        name: &str,
        setting: Option<&TopicRetentionSetting>,
    ) -> Self {
        let mut after = before.clone();
        match setting {
            Some(setting) => after.insert(name.to_owned(), setting.clone()),
            None => after.remove(name),
        };
        Self { affected: TopicFilter::Words(Bytes::from(name.to_owned())), before, after }
    }

    /// Whether the change may lower a limit of `topic`. Only such topics need a summary.
    pub(crate) fn may_lower(&self, topic: &str) -> bool {
        self.affected.wants(topic.as_bytes())
            && [true, false]
                .into_iter()
                .any(|follows_patterns| self.lowered_limits(topic, follows_patterns).is_some())
    }

    /// What those of `topics` lose that hold messages.
    pub(crate) fn describe_loss(&self, topics: &[TopicSummary]) -> Option<String> {
        let mut losses = topics.iter().filter(|topic| topic.messages > 0).filter_map(|topic| {
            let limits = self.lowered_limits(&topic.topic, topic.partitions.is_none())?;
            Some(format!("of {} beyond {limits}", topic.topic))
        });
        let mut named = Vec::from_iter(losses.by_ref().take(NAMED_TOPICS_MAX));
        if let others @ 1.. = losses.count() {
            named.push(format!("and of {others} more topics"));
        }
        (!named.is_empty()).then(|| format!("this deletes the stored messages {}", named.join(", ")))
    }

    /// The new values of the limits that fall.
    fn lowered_limits(&self, topic: &str, follows_patterns: bool) -> Option<String> {
        let limits = |settings: &BTreeMap<String, TopicRetentionSetting>| {
            let setting = match follows_patterns {
                true => find_applicable_setting(settings, topic).map(|(_, setting)| setting),
                false => settings.get(topic),
            };
            setting.map_or([None; 3], |setting| [setting.count_max, setting.bytes_max, setting.age_ms_max])
        };
        let pairs = limits(&self.before).into_iter().zip(limits(&self.after));
        let lowered = ["count_max", "bytes_max", "age_ms_max"].into_iter().zip(pairs).filter_map(
            |(field, (old, new))| {
                new.filter(|new| old.is_none_or(|old| *new < old)).map(|new| format!("{field}={new}"))
            },
        );
        Some(Vec::from_iter(lowered).join(" ")).filter(|text| !text.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keeping(count: u64) -> TopicRetentionSetting {
        TopicRetentionSetting { count_max: Some(count), ..TopicRetentionSetting::default() }
    }

    /// A topic loses messages to its own setting, to a pattern's, or to the one that it falls back to, but only if it has any.
    #[test]
    fn each_topic_is_judged_by_the_limits_that_hold_for_it() {
        let settings = BTreeMap::from([("a.*".to_owned(), keeping(10)), ("a.own".to_owned(), keeping(99))]);
        let topics =
            [("a.empty", 0, None), ("a.kafka", 5, Some(1)), ("a.own", 5, None), ("a.plain", 5, None)].map(
                |(topic, messages, partitions)| TopicSummary {
                    topic: topic.to_owned(),
                    messages,
                    bytes: None,
                    partitions,
                },
            );
        for (name, count, loss) in [
            ("a.*", Some(9), Some("of a.plain beyond count_max=9")),
            ("a.own", None, Some("of a.own beyond count_max=10")),
            ("a.kafka", Some(50), Some("of a.kafka beyond count_max=50")),
            ("a.plain", Some(50), None),
            ("a.empty", Some(1), None),
            ("a.*", None, None),
        ] {
            let change = SettingChange::new(settings.clone(), name, count.map(keeping).as_ref());
            assert_eq!(
                change.describe_loss(&topics),
                loss.map(|loss| format!("this deletes the stored messages {loss}"))
            );
            assert!(loss.is_none() || topics.iter().any(|topic| change.may_lower(&topic.topic)), "{name}");
        }
    }
}

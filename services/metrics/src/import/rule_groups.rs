//! Converts the `groups` of a rule file, which Prometheus, its operator and Loki write alike.

use super::scrape_jobs::scalars::{is_unset, list, mapping, text};
use serde_json::{Map, Value};
use service_metrics_alerts::{GroupRule, QueryLanguage, RuleDuration, RuleFile, RuleGroup};
use std::collections::BTreeMap;

/// What `global` sets for the groups that set nothing.
#[derive(Clone, Copy, Default)]
pub(super) struct GroupDefaults {
    pub(super) interval: Option<RuleDuration>,
    pub(super) query_offset: Option<RuleDuration>,
}

#[derive(Default)]
pub(super) struct ConvertedGroups {
    /// Without what is invalid.
    pub(super) file: RuleFile,
    /// A sentence for each key that is not applied.
    pub(super) unapplied: Vec<String>,
    /// A sentence for each rule or group that is left out.
    pub(super) invalid: Vec<String>,
}

/// Without `language`, the queries decide.
pub(super) fn convert_groups(
    groups: &[Value],
    defaults: GroupDefaults,
    language: Option<QueryLanguage>,
) -> Result<ConvertedGroups, String> {
    let mut converted = ConvertedGroups::default();
    for (index, group) in groups.iter().enumerate() {
        let place = describe_place("group", &group["name"], index);
        match converted.read_group(&place, group, defaults) {
            Ok(group) => converted.file.groups.push(group),
            Err(why) => converted.invalid.push(format!("{place}: {why}")),
        }
    }
    let ConvertedGroups { file, invalid, .. } = &mut converted;
    file.language = language.map_or_else(|| detect_language(&file.groups), Ok)?;
    for RuleGroup { name, rules, .. } in &mut file.groups {
        rules.retain(|rule| {
            let result = rule.validate(file.language);
            result
                .inspect_err(|why| invalid.push(format!("group {name}: rule {}: {why}", rule.name())))
                .is_ok()
        });
    }
    Ok(converted)
}

/// `None` for a missing value.
pub(super) fn duration(key: &str, value: &Value) -> Result<Option<RuleDuration>, String> {
    let text = Some(text(key, value)?).filter(|text| !text.is_empty());
    text.map(|text| text.parse().map_err(|_| format!("{key} must be a duration such as 5m: {text:.40}")))
        .transpose()
}

pub(super) fn text_map(key: &str, value: &Value) -> Result<BTreeMap<String, String>, String> {
    mapping(key, value)?
        .into_iter()
        .map(|(name, value)| text(&format!("{key}.{name}"), &value).map(|text| (name, text)))
        .collect()
}

/// A sentence for each key that has a value.
pub(super) fn name_remaining_keys(place: &str, keys: &Map<String, Value>) -> Vec<String> {
    keys.iter()
        .filter(|(_, value)| !is_unset(value))
        .map(|(key, _)| format!("{place}: {key} is not applied"))
        .collect()
}

impl ConvertedGroups {
    fn read_group(
        &mut self,
        place: &str,
        group: &Value,
        defaults: GroupDefaults,
    ) -> Result<RuleGroup, String> {
        let mut keys = mapping("it", group)?;
        let mut take = |key: &str| keys.remove(key).unwrap_or_default();
        let limit = Some(take("limit")).filter(|limit| !limit.is_null());
        let mut group = RuleGroup {
            name: text("name", &take("name"))?,
            interval: duration("interval", &take("interval"))?
                .filter(|it| *it > RuleDuration::default())
                .or(defaults.interval),
            query_offset: duration("query_offset", &take("query_offset"))?.or(defaults.query_offset),
            limit: limit.map_or(Some(0), |limit| limit.as_i64()).ok_or("limit must be a number")?.max(0)
                as usize,
            labels: text_map("labels", &take("labels"))?,
            rules: Vec::new(),
        };
        for (index, rule) in list("rules", &take("rules"))?.iter().enumerate() {
            let name = if rule["alert"].is_null() { &rule["record"] } else { &rule["alert"] };
            let place = format!("{place}: {}", describe_place("rule", name, index));
            match self.read_rule(&place, rule) {
                Ok(rule) => group.rules.push(rule),
                Err(why) => self.invalid.push(format!("{place}: {why}")),
            }
        }
        self.unapplied.extend(name_remaining_keys(place, &keys));
        group.validate_settings()?;
        Ok(group)
    }

    fn read_rule(&mut self, place: &str, rule: &Value) -> Result<GroupRule, String> {
        let mut keys = mapping("it", rule)?;
        let mut take = |key: &str| keys.remove(key).unwrap_or_default();
        let rule = GroupRule {
            alert: Some(text("alert", &take("alert"))?).filter(|name| !name.is_empty()),
            record: Some(text("record", &take("record"))?).filter(|name| !name.is_empty()),
            expr: text("expr", &take("expr"))?.trim().to_owned(),
            pending_for: duration("for", &take("for"))?,
            keep_firing_for: duration("keep_firing_for", &take("keep_firing_for"))?,
            labels: text_map("labels", &take("labels"))?,
            annotations: text_map("annotations", &take("annotations"))?,
            id: String::new(),
        };
        self.unapplied.extend(name_remaining_keys(place, &keys));
        Ok(rule)
    }
}

fn describe_place(what: &str, name: &Value, index: usize) -> String {
    name.as_str().map_or_else(|| format!("{what} {}", index + 1), |name| format!("{what} {name}"))
}

/// The first query that is valid in only one of the languages decides.
fn detect_language(groups: &[RuleGroup]) -> Result<QueryLanguage, String> {
    let mut ambiguous = None;
    // LogQL has no query without a selector, other than constants, and none that names a metric.
    for rule in groups.iter().flat_map(|group| &group.rules) {
        let may_read_logs = rule.expr.contains('{') && !rule.expr.contains(service_series::NAME_LABEL);
        match [QueryLanguage::Promql, QueryLanguage::Logql].map(|language| language.check(&rule.expr).is_ok())
        {
            [true, false] => return Ok(QueryLanguage::Promql),
            [false, true] => return Ok(QueryLanguage::Logql),
            [true, true] if may_read_logs => ambiguous = Some(rule.name()),
            _ => {}
        }
    }
    ambiguous.map_or(Ok(QueryLanguage::Promql), |name| {
        Err(format!(
            "rule {name} may be about metrics or about logs: add --language promql or --language logql"
        ))
    })
}

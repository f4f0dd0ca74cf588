//! Prometheus' relabelling: rules that rewrite the labels of an endpoint or of a sample, or drop it.

use crate::error::DefinitionError;
use md5::{Digest, Md5};
use regex::{Captures, Regex};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_series::compile_pattern;
use std::borrow::Cow;
use std::sync::LazyLock;

const RULES_MAX: usize = 100;
const REGEX_BYTES_MAX: usize = 1 << 20;

/// Each rule could otherwise double the length of a value, or the number of labels.
const VALUE_BYTES_MAX: usize = 16 << 10;
const LABELS_MAX: usize = 256;

const SEPARATOR_DEFAULT: &str = ";";
const REGEX_DEFAULT: &str = "(.*)";
const REPLACEMENT_DEFAULT: &str = "$1";

static DEFAULT_REGEX: LazyLock<Regex> =
    LazyLock::new(|| compile_pattern(REGEX_DEFAULT, REGEX_BYTES_MAX).expect("the default is valid"));

/// A rule, as in Prometheus' `relabel_config`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RelabelConfig {
    /// Default `replace`.
    action: RelabelAction,
    /// The labels whose values, joined by `separator`, are the rule's input.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    source_labels: Vec<String>,
    /// Default `;`.
    #[serde(skip_serializing_if = "Option::is_none")]
    separator: Option<String>,
    /// Must match the whole input; default `(.*)`.
    #[serde(skip_serializing_if = "Option::is_none")]
    regex: Option<String>,
    /// For `hashmod`.
    #[serde(skip_serializing_if = "Option::is_none")]
    modulus: Option<u64>,
    /// The label that the rule sets, or compares the input with.
    #[serde(skip_serializing_if = "String::is_empty")]
    target_label: String,
    /// May refer to the groups of `regex`; default `$1`.
    #[serde(skip_serializing_if = "Option::is_none")]
    replacement: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum RelabelAction {
    #[default]
    Replace,
    Keep,
    Drop,
    KeepEqual,
    DropEqual,
    HashMod,
    LabelMap,
    LabelDrop,
    LabelKeep,
    Lowercase,
    Uppercase,
}

/// Labels while they are rewritten: each name once, and no empty value.
#[derive(Clone, Default)]
pub struct LabelList<'a>(pub Vec<(Cow<'a, str>, Cow<'a, str>)>);

/// A list of rules, ready to run.
#[derive(Default, PartialEq, Eq)]
pub struct RelabelRules(Vec<RelabelRule>);

struct RelabelRule {
    config: RelabelConfig,
    regex: Regex,
}

impl PartialEq for RelabelRule {
    fn eq(&self, other: &Self) -> bool {
        self.config == other.config
    }
}

impl Eq for RelabelRule {}

impl<'a> LabelList<'a> {
    /// Empty for a label that is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    /// An empty value removes the label.
    pub fn set(&mut self, name: impl Into<Cow<'a, str>>, value: impl Into<Cow<'a, str>>) {
        let (name, value) = (name.into(), value.into());
        self.0.retain(|(known, _)| *known != name);
        if !value.is_empty() {
            self.0.push((name, value));
        }
    }

    /// Sets a label that is missing.
    pub fn set_default(&mut self, name: impl Into<Cow<'a, str>>, value: impl Into<Cow<'a, str>>) {
        let (name, value) = (name.into(), value.into());
        if !value.is_empty() && self.get(&name).is_empty() {
            self.0.push((name, value));
        }
    }

    /// The name and value of each label.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }
}

impl RelabelRules {
    /// An error names the rule by `field` and its index.
    pub fn compile(field: &str, configs: &[RelabelConfig]) -> Result<Self, DefinitionError> {
        if configs.len() > RULES_MAX {
            return Err(format!("{field} must have at most {RULES_MAX} rules").into());
        }
        let compile =
            |(index, config)| RelabelRule::compile(config).map_err(|why| format!("{field}[{index}]: {why}"));
        Ok(Self(configs.iter().enumerate().map(compile).collect::<Result<_, String>>()?))
    }

    /// As [`compile`](Self::compile), however many rules there are.
    pub fn check_each(field: &str, configs: &[RelabelConfig]) -> Result<(), DefinitionError> {
        for (index, config) in configs.iter().enumerate() {
            RelabelRule::compile(config).map_err(|why| format!("{field}[{index}]: {why}"))?;
        }
        Ok(())
    }

    /// Returns whether the owner of `labels` is kept.
    pub fn apply(&self, labels: &mut LabelList<'_>) -> Result<bool, DefinitionError> {
        for rule in &self.0 {
            if !rule.apply(labels)? {
                return Ok(false);
            }
            if labels.0.len() > LABELS_MAX {
                return Err(format!("relabelling makes more than {LABELS_MAX} labels").into());
            }
        }
        Ok(true)
    }

    /// The text that the rules add to a set of labels, apart from what they copy.
    pub fn added_bytes(&self) -> usize {
        let setting = self.0.iter().map(|rule| &rule.config).filter(|config| !config.target_label.is_empty());
        setting.map(|config| config.target_label.len() + config.replacement().len()).sum()
    }
}

impl RelabelConfig {
    fn separator(&self) -> &str {
        self.separator.as_deref().unwrap_or(SEPARATOR_DEFAULT)
    }

    fn replacement(&self) -> &str {
        self.replacement.as_deref().unwrap_or(REPLACEMENT_DEFAULT)
    }

    /// Accepts what Prometheus accepts.
    fn validate(&self) -> Result<(), &'static str> {
        use RelabelAction::*;
        let (has_target, has_modulus) = (!self.target_label.is_empty(), self.modulus.unwrap_or(0) > 0);
        let has_replacement = self.replacement() != REPLACEMENT_DEFAULT;
        let has_options = has_modulus || has_replacement || self.separator() != SEPARATOR_DEFAULT;
        match self.action {
            Replace | HashMod | Lowercase | Uppercase | KeepEqual | DropEqual if !has_target => {
                Err("this action needs target_label")
            }
            HashMod if !has_modulus => Err("hashmod needs a modulus above 0"),
            Lowercase | Uppercase if has_replacement => Err("this action takes no replacement"),
            LabelMap if self.replacement().is_empty() => Err("labelmap needs a replacement"),
            KeepEqual | DropEqual if has_options || self.regex.is_some() => {
                Err("this action takes only source_labels and target_label")
            }
            LabelDrop | LabelKeep if has_options || has_target || !self.source_labels.is_empty() => {
                Err("this action takes only regex")
            }
            _ => Ok(()),
        }
    }
}

impl RelabelRule {
    fn compile(config: &RelabelConfig) -> Result<Self, String> {
        config.validate()?;
        let regex = match config.regex.as_deref() {
            None | Some(REGEX_DEFAULT) => DEFAULT_REGEX.clone(),
            Some(pattern) => {
                compile_pattern(pattern, REGEX_BYTES_MAX).map_err(|why| format!("invalid regex: {why}"))?
            }
        };
        Ok(Self { config: config.clone(), regex })
    }

    fn apply(&self, labels: &mut LabelList<'_>) -> Result<bool, String> {
        let (config, input) = (&self.config, self.read_input(labels)?);
        let target = || config.target_label.clone();
        let (name, value) = match config.action {
            RelabelAction::Keep => return Ok(self.regex.is_match(&input)),
            RelabelAction::Drop => return Ok(!self.regex.is_match(&input)),
            RelabelAction::KeepEqual => return Ok(labels.get(&config.target_label) == input),
            RelabelAction::DropEqual => return Ok(labels.get(&config.target_label) != input),
            RelabelAction::LabelMap => return self.map_names(labels).map(|()| true),
            RelabelAction::LabelDrop | RelabelAction::LabelKeep => {
                let keeps = config.action == RelabelAction::LabelKeep;
                labels.0.retain(|(name, _)| self.regex.is_match(name) == keeps);
                return Ok(true);
            }
            RelabelAction::Replace => {
                let Some(groups) = self.regex.captures(&input) else { return Ok(true) };
                (expand(&config.target_label, &groups)?, expand(config.replacement(), &groups)?)
            }
            RelabelAction::HashMod => {
                let hash = u128::from_be_bytes(Md5::digest(input.as_bytes()).into()) as u64;
                (target(), (hash % config.modulus.expect("the rule is valid")).to_string())
            }
            // Go changes the case of one character at a time, and never makes two of one.
            RelabelAction::Lowercase => {
                (target(), input.chars().filter_map(|letter| letter.to_lowercase().next()).collect())
            }
            RelabelAction::Uppercase => (target(), input.chars().map(to_one_uppercase).collect()),
        };
        if !name.is_empty() {
            labels.set(name, value);
        }
        Ok(true)
    }

    fn read_input<'a>(&self, labels: &'a LabelList<'_>) -> Result<Cow<'a, str>, String> {
        if let [name] = &self.config.source_labels[..] {
            return Ok(labels.get(name).into());
        }
        let values = Vec::from_iter(self.config.source_labels.iter().map(|name| labels.get(name)));
        let separator = self.config.separator();
        check_length(values.iter().map(|value| value.len() + separator.len()).sum())?;
        Ok(values.join(separator).into())
    }

    fn map_names(&self, labels: &mut LabelList<'_>) -> Result<(), String> {
        // Of several labels that get one name, the last by its old name wins.
        labels.0.sort_unstable();
        let mut mapped = Vec::new();
        for (name, value) in &labels.0 {
            if let Some(groups) = self.regex.captures(name) {
                mapped.push((expand(self.config.replacement(), &groups)?, value.clone()));
            }
        }
        mapped
            .into_iter()
            .filter(|(name, _)| !name.is_empty())
            .for_each(|(name, value)| labels.set(name, value));
        Ok(())
    }
}

fn expand(template: &str, groups: &Captures<'_>) -> Result<String, String> {
    check_length(template.len() + template.matches('$').count() * groups[0].len())?;
    let mut text = String::new();
    groups.expand(template, &mut text);
    Ok(text)
}

fn check_length(bytes: usize) -> Result<(), String> {
    match bytes > VALUE_BYTES_MAX {
        true => Err(format!("relabelling could make a text of more than {VALUE_BYTES_MAX} bytes")),
        false => Ok(()),
    }
}

fn to_one_uppercase(letter: char) -> char {
    let mut upper = letter.to_uppercase();
    if upper.len() == 1 { upper.next().unwrap_or(letter) } else { letter }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use service_series::Labels;

    fn compile(rules: Value) -> Result<RelabelRules, DefinitionError> {
        RelabelRules::compile("rules", &serde_json::from_value::<Vec<_>>(rules).unwrap())
    }

    fn relabel(rules: Value) -> Result<String, String> {
        let mut labels = LabelList(vec![("a".into(), "Straße".into()), ("b_x".into(), "db:5432".into())]);
        let is_kept = compile(rules)?.apply(&mut labels)?;
        Ok(if is_kept { Labels::from_pairs(labels.pairs()).to_string() } else { "dropped".to_owned() })
    }

    /// Each action does what it does in Prometheus.
    #[test]
    fn actions_follow_prometheus() {
        let unchanged = r#"{a="Straße", b_x="db:5432"}"#;
        for (rule, expected) in [
            (
                json!({"source_labels": ["a", "no", "b_x"], "target_label": "a"}),
                r#"{a="Straße;;db:5432", b_x="db:5432"}"#,
            ),
            (
                json!({"source_labels": ["b_x"], "regex": "(?P<host>.*):(.*)", "target_label": "${host}_port", "replacement": "$2$$"}),
                r#"{a="Straße", b_x="db:5432", db_port="5432$"}"#,
            ),
            (json!({"source_labels": ["b_x"], "regex": "db", "target_label": "a"}), unchanged),
            (json!({"target_label": "a"}), r#"{b_x="db:5432"}"#),
            (json!({"action": "keep", "source_labels": ["a"], "regex": "Str"}), "dropped"),
            (json!({"action": "keep", "source_labels": ["no"], "regex": ""}), unchanged),
            (json!({"action": "drop", "source_labels": ["a"], "regex": "x|Str.*"}), "dropped"),
            (json!({"action": "keepequal", "source_labels": ["a"], "target_label": "b_x"}), "dropped"),
            (json!({"action": "dropequal", "source_labels": ["a"], "target_label": "b_x"}), unchanged),
            // The MD5 of nothing ends in e9800998ecf8427e.
            (
                json!({"action": "hashmod", "modulus": 1000, "target_label": "a"}),
                r#"{a="958", b_x="db:5432"}"#,
            ),
            (json!({"action": "labelmap", "regex": "b_(.*)"}), r#"{a="Straße", b_x="db:5432", x="db:5432"}"#),
            (json!({"action": "labeldrop", "regex": "b.*"}), r#"{a="Straße"}"#),
            (json!({"action": "labelkeep", "regex": "b.*"}), r#"{b_x="db:5432"}"#),
            (
                json!({"action": "lowercase", "source_labels": ["a"], "target_label": "b_x"}),
                r#"{a="Straße", b_x="straße"}"#,
            ),
            (
                json!({"action": "uppercase", "source_labels": ["a"], "target_label": "b_x"}),
                r#"{a="Straße", b_x="STRAßE"}"#,
            ),
        ] {
            assert_eq!(relabel(json!([rule])).unwrap(), expected, "{rule}");
        }
    }

    /// A rule that Prometheus refuses is refused by its index, and rules cannot multiply labels or their length without bound.
    #[test]
    fn bad_rules_are_refused() {
        for rule in [
            json!({}),
            json!({"action": "hashmod", "target_label": "a"}),
            json!({"action": "labeldrop", "source_labels": ["a"]}),
            json!({"action": "keepequal", "target_label": "a", "regex": "b"}),
            json!({"action": "drop", "regex": "("}),
        ] {
            assert!(
                relabel(json!([{"target_label": "z"}, rule])).unwrap_err().starts_with("rules[1]: "),
                "{rule}"
            );
        }
        let longer = json!({"source_labels": ["a", "a"], "target_label": "a"});
        assert!(relabel(json!(vec![longer; 100])).unwrap_err().contains("bytes"));
        let more =
            (0..100).map(|index| json!({"action": "labelmap", "replacement": format!("${{1}}_{index}")}));
        assert!(relabel(more.collect()).unwrap_err().contains("labels"));
    }
}

//! The labels in a push's path, and the key of their group.
//!
//! A key is `pushgateway/JOB/NAMES/VALUES`, with URL-encoded parts. So a job's groups are adjacent, and among them those with the same
//! label names, which can have no series in common.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use common::btree::CollectBTree;
use std::collections::BTreeMap;

/// The prefix of the groups' keys.
pub(super) const GROUPS: &str = "pushgateway/";

/// Every sample of the group carries its labels.
const LABELS_MAX: usize = 32;
const LABEL_BYTES_MAX: usize = 1 << 10;

/// Always has `job`. A label with an empty value only removes that label from the pushed metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupingKey(BTreeMap<String, String>);

impl GroupingKey {
    /// `path` is like `job/backup/host/db1`. A name with the suffix `@base64` has its value in URL-safe Base64.
    pub(crate) fn parse(path: &str) -> Result<Self, String> {
        let parts = Vec::from_iter(path.split('/'));
        let (pairs, rest) = parts.as_chunks();
        if !matches!(pairs.first(), Some(["job" | "job@base64", _])) || !matches!(rest, [] | [""]) {
            return Err(
                "the path must be /metrics/job/JOB, and then /NAME/VALUE for each further label".to_owned()
            );
        }
        // The job comes last, so that no later label replaces it.
        let labels = pairs[1..].iter().chain(&pairs[..1]).map(|[name, value]| parse_label(name, value));
        let key = Self(labels.collect::<Result<_, _>>()?);
        if key.job().is_empty() {
            return Err("the job's name is empty".to_owned());
        }
        if key.0.len() > LABELS_MAX
            || key.0.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > LABEL_BYTES_MAX
        {
            return Err(format!(
                "a group has at most {LABELS_MAX} labels, with {LABEL_BYTES_MAX} bytes in all"
            ));
        }
        Ok(key)
    }

    pub(super) fn job(&self) -> &str {
        &self.0["job"]
    }

    /// Whether it replaces a pushed label of this name.
    pub(super) fn overrides(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The labels that have a value.
    pub(super) fn labels(&self) -> BTreeMap<String, String> {
        self.0
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect_map()
    }

    /// The prefix of its job's groups, that of those with its label names, and its own key. The prefixes end with a slash.
    pub(super) fn record_keys(&self) -> [String; 3] {
        let encode = |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
        let others = self.0.iter().filter(|(name, value)| *name != "job" && !value.is_empty());
        let (names, values): (Vec<_>, Vec<_>) =
            others.map(|(name, value)| (encode(name), encode(value))).unzip();
        let of_job = format!("{GROUPS}{}/", encode(self.job()));
        let of_names = format!("{of_job}{}/", names.join(","));
        let own = format!("{of_names}{}", values.join(","));
        [of_job, of_names, own]
    }
}

fn parse_label(name: &str, value: &str) -> Result<(String, String), String> {
    let (name, value) = match name.strip_suffix("@base64") {
        None => (name, Some(value.to_owned())),
        Some(name) => (
            name,
            URL_SAFE_NO_PAD
                .decode(value.trim_end_matches('='))
                .ok()
                .and_then(|bytes| String::from_utf8(bytes).ok()),
        ),
    };
    let is_name = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
    if !is_name || name.starts_with("__") {
        return Err(format!("the path has an invalid label name: {name:.100}"));
    }
    let value = value.ok_or_else(|| format!("the value of {name:.100} is not UTF-8 in URL-safe Base64"))?;
    Ok((name.to_owned(), value))
}

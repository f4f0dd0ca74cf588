//! Writes the sample configuration from the declarations of the settings.

use super::Config;
use super::schema::{ConfigField, list_settings_with_values};

const HEADER: &str = "\
# A flotilla node's configuration, with every setting at its default. Delete what you do not change.
#
# Environment variables override this file (FLOTILLA_CLUSTER, FLOTILLA_RAFT_HEARTBEAT_INTERVAL_MS: the path in
# capitals), and flags override both (--node 2, --set raft.heartbeat_interval_ms=200).
# A list is an array, or one line with commas.
";

/// What `flotilla server --sample-config` prints: every setting with its default and its description.
pub(crate) fn sample_config() -> String {
    let mut text = HEADER.to_owned();
    for section in
        list_settings_with_values(Config::default()).chunk_by(|one, next| one.section() == next.section())
    {
        text += &format_heading(section[0].section());
        text.extend(section.iter().map(format_setting));
    }
    text
}

fn format_heading(section: &str) -> String {
    if section.is_empty() {
        return String::new();
    }
    let service = service_catalog::all_services()
        .into_iter()
        .find(|it| section.strip_prefix("services.") == Some(it.name()));
    let sentences = service.iter().flat_map(|service| service.description().split_inclusive(". "));
    format!("\n[{section}]\n{}", format_comment(sentences))
}

fn format_setting(ConfigField { setting, value, .. }: &ConfigField) -> String {
    let range = setting.range.map(|range| format!("Range: {range}."));
    let reload = setting.is_reloadable.then_some("SIGHUP applies a new value.");
    let (name, comment) =
        (setting.name, format_comment(setting.description.lines().chain(range.as_deref()).chain(reload)));
    if value.is_table() { format!("\n[{name}]\n{comment}") } else { format!("\n{comment}{name} = {value}\n") }
}

fn format_comment<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    lines.map(|line| format!("# {}\n", line.trim())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::config::{ConfigOverrides, load_config};
    use std::fs;

    /// The sample loads as the default configuration.
    #[test]
    fn sample_equals_defaults() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), sample_config()).unwrap();
        assert_eq!(
            load_config(Some(file.path()), &ConfigOverrides::default()).unwrap(),
            (Config::default(), Vec::new())
        );
    }

    /// The sample holds every setting, each right below its description.
    #[test]
    fn sample_holds_and_explains_every_field() {
        let sample = sample_config();
        let table = toml::Value::Table(sample.parse().unwrap());
        for ConfigField { path, value, .. } in list_settings_with_values(Config::default()) {
            assert_eq!(path.split('.').try_fold(&table, |at, name| at.get(name)), Some(&value), "{path}");
        }
        for (above, line) in sample.lines().zip(sample.lines().skip(1)) {
            let is_field = line.contains(" = ") && !line.starts_with('#');
            assert!(!is_field || above.starts_with("# "), "no description: {line}");
        }
    }
}

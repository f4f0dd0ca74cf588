//! Writes the sample configuration from the declarations of the settings. The tests here also derive the tables of
//! docs/operate/configure.md.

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

    const PAGE: &str = "../docs/operate/configure.md";

    /// The page's generated part follows this line.
    const MARKER: &str = "<!-- generated: UPDATE_DOCS=1 cargo test -p flotilla reference_page -->\n";

    /// The page lists these without descriptions, which the sample has.
    const TUNING_SECTIONS: [&str; 5] = ["raft", "storage", "chunks", "transport", "http"];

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

    /// The tables of the reference page equal the declarations. No service's own defaults are part of them.
    #[test]
    fn reference_page_is_current() {
        let page = fs::read_to_string(PAGE).unwrap();
        let (prose, found) = page.split_once(MARKER).unwrap();
        let wanted = tables();
        if std::env::var_os("UPDATE_DOCS").is_some() {
            return fs::write(PAGE, format!("{prose}{MARKER}{wanted}")).unwrap();
        }
        assert!(
            found == wanted,
            "configuration.md is out of date; see {MARKER}It should end with:\n{wanted}"
        );
    }

    fn tables() -> String {
        let mut config = Config::default();
        config.services.0 = [("NAME".to_owned(), service_host::Settings::listening(""))].into();
        let (tuning, main): (Vec<ConfigField>, Vec<ConfigField>) = list_settings_with_values(config)
            .into_iter()
            .partition(|field| TUNING_SECTIONS.contains(&field.section()));
        let mut text = "\n| Setting | Default | Meaning |\n|---|---|---|\n".to_owned();
        for field in &main {
            let description = field.setting.description.split_whitespace().collect::<Vec<_>>().join(" ");
            let meaning = description.split(". ").next().unwrap_or_default().trim_end_matches('.');
            let range = range(field).map(|range| format!("; {range}")).unwrap_or_default();
            let reload = if field.setting.is_reloadable { " (SIGHUP)" } else { "" };
            text += &format!("| `{}` | {} | {meaning}{range}{reload} |\n", field.path, default(field));
        }
        text += "\n| Tuning setting | Default | Range |\n|---|---|---|\n";
        for field in &tuning {
            let range = range(field).unwrap_or_else(|| "-".to_owned());
            text += &format!("| `{}` | {} | {range} |\n", field.path, default(field));
        }
        text
    }

    fn default(field: &ConfigField) -> String {
        match field.path.as_str() {
            "services.NAME.enabled" | "services.NAME.listen" => "varies".to_owned(),
            _ => format!("`{}`", field.value),
        }
    }

    fn range(field: &ConfigField) -> Option<String> {
        let range = field.setting.range?;
        Some(range.max.map_or(format!("≥{}", range.min), |max| format!("{}–{max}", range.min)))
    }
}

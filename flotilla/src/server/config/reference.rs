//! Generates docs/reference/settings.md from the declarations of the settings.

use super::Config;
use super::schema::{ConfigField, list_settings_with_values};
use proto::SettingRange;
use service_host::{CustomSetting, Service, Settings};
use test_support::{assert_generated_parts, markdown_prose};
use toml::Value;

const PAGE: &str = "../docs/reference/settings.md";

/// The page's key for the settings outside any section.
const TOP_LEVEL: &str = "node";

/// The description of a cluster-wide setting names this command. An end-to-end test compares the resulting list with a cluster's.
const CLUSTER_COMMAND: &str = "`flotilla setting`";

const BYTE_UNITS: [(u64, &str); 3] = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
const MS_UNITS: [(u64, &str); 4] = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")];

/// The page shows every setting as it is declared.
#[test]
fn settings_reference_is_current() {
    let all = list_settings_with_values(Config::default());
    let mut unlisted = all.clone();
    assert_generated_parts(PAGE, |key| {
        let mut take = |section: &str| Vec::from_iter(unlisted.extract_if(.., |it| it.section() == section));
        match key {
            "cluster-wide" => all.iter().filter(|it| is_cluster_wide(it)).map(format_link).collect(),
            "services.NAME" => format_common_settings(),
            "services" => format_services(take),
            _ => {
                let fields = take(if key == TOP_LEVEL { "" } else { key });
                assert!(!fields.is_empty(), "{PAGE} has a part for the unknown section {key}");
                fields.iter().map(|it| format_setting("###", it, it.setting.range)).collect()
            }
        }
    });
    let paths = Vec::from_iter(unlisted.iter().map(|field| &field.path));
    assert!(paths.is_empty(), "{PAGE} needs a generated part for the section of {paths:?}");
}

/// Every setting and every service is described in whole sentences.
#[test]
fn settings_reference_has_descriptions() {
    let settings = list_settings_with_values(Config::default()).into_iter();
    let services = service_catalog::all_services().into_iter();
    let descriptions = settings
        .map(|it| (it.path, it.setting.description))
        .chain(services.map(|it| (format!("services.{}", it.name()), it.description())));
    let lacking = Vec::from_iter(descriptions.filter(|(_, text)| !text.contains('.')));
    assert!(lacking.is_empty(), "no description: {lacking:?}");
}

fn is_cluster_wide(field: &ConfigField) -> bool {
    field.setting.description.contains(CLUSTER_COMMAND)
}

fn format_link(field: &ConfigField) -> String {
    format!("- [`{}`](#{})\n", field.path, field.path.replace('.', ""))
}

/// The settings that the host declares for every service. Each service's entry has their defaults.
fn format_common_settings() -> String {
    let mut config = Config::default();
    config.services.0 = [("NAME".to_owned(), Settings::listening(""))].into();
    let fields = list_settings_with_values(config).into_iter().filter(|it| it.section() == "services.NAME");
    let format = |ConfigField { path, setting, .. }: ConfigField| {
        let range = setting.range.map(|range| format!(" Range: {range}.")).unwrap_or_default();
        let description = markdown_prose(setting.description);
        format!("### `{path}`\n\n{description}\n\nDefault: see the service.{range} Needs a restart.\n\n")
    };
    fields.map(format).collect()
}

/// An entry for each service, in the order of their names. `take` returns the settings of a section.
fn format_services(mut take: impl FnMut(&str) -> Vec<ConfigField>) -> String {
    let services = service_catalog::all_services();
    let format = |name: &String| {
        let service = services.iter().find(|it| it.name() == name).expect("the catalog has named it");
        format_service(&**service, &take(&format!("services.{name}")))
    };
    Config::default().services.0.keys().map(format).collect()
}

fn format_service(service: &dyn Service, fields: &[ConfigField]) -> String {
    let mut defaults = "| Setting | Default |\n|---|---|\n".to_owned();
    let (declared, mut own) = (service.custom_settings(), String::new());
    for field in fields {
        match declared.iter().find(|it| it.setting == field.setting) {
            Some(custom) => own += &format_setting("####", field, accepted_range(custom)),
            None => defaults += &format!("| `{}` | {} |\n", field.path, format_default(field)),
        }
    }
    format!(
        "### `services.{}`\n\n{}\n\n{defaults}\n{own}",
        service.name(),
        markdown_prose(service.description())
    )
}

fn format_setting(heading: &str, field: &ConfigField, range: Option<SettingRange>) -> String {
    let range = range.map(|range| format!(" Range: {range}.")).unwrap_or_default();
    let change = match field.setting.is_reloadable {
        true => "SIGHUP applies a new value.",
        false if is_cluster_wide(field) => "Cluster-wide; a node's own value needs a restart.",
        false => "Needs a restart.",
    };
    let (description, default) = (markdown_prose(field.setting.description), format_default(field));
    format!("{heading} `{}`\n\n{description}\n\nDefault: {default}.{range} {change}\n\n", field.path)
}

/// The default as a file would have it, and a round size or time in a larger unit too.
fn format_default(field: &ConfigField) -> String {
    let text = match &field.value {
        Value::Table(_) => return "empty".to_owned(),
        Value::String(text) if text.is_empty() => return "empty".to_owned(),
        // A service's own settings are all stored as text.
        Value::String(text) if text.parse::<u64>().is_ok() || text.parse::<bool>().is_ok() => text.clone(),
        value => value.to_string(),
    };
    let has_word = |word| field.setting.name.split('_').any(|it| it == word);
    let units = if has_word("bytes") { &BYTE_UNITS[..] } else { &MS_UNITS[..] };
    let number = text.parse::<u64>().ok().filter(|it| *it > 0 && (has_word("bytes") || has_word("ms")));
    let rounded = number.and_then(|number| {
        let (size, unit) = units.iter().find(|(size, _)| number.is_multiple_of(*size))?;
        Some(format!(" ({} {unit})", number / size))
    });
    format!("`{text}`{}", rounded.unwrap_or_default())
}

/// The numbers around its default that a service's own setting accepts. It declares a parser instead of a range.
fn accepted_range(setting: &CustomSetting) -> Option<SettingRange> {
    let default: u64 = setting.value.parse().ok()?;
    let accepts = |number: u64| {
        let mut changed = setting.clone();
        changed.value = number.to_string().into();
        changed.validate().is_ok()
    };
    let last_accepted = |mut refused: u64| {
        let mut accepted = if accepts(refused) { refused } else { default };
        while accepted.abs_diff(refused) > 1 {
            let middle = accepted.midpoint(refused);
            *(if accepts(middle) { &mut accepted } else { &mut refused }) = middle;
        }
        accepted
    };
    match (last_accepted(0), last_accepted(u64::MAX)) {
        (0, u64::MAX) => None,
        (min, u64::MAX) => Some(SettingRange::new(min..)),
        (min, max) => Some(SettingRange::new(min..=max)),
    }
}

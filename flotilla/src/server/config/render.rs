//! Writes settings as a configuration file.

use super::layers::{ConfigOverrides, load_config};
use super::schema::list_settings_with_values;
use service_cli::Failure;
use std::collections::BTreeMap;

/// The file that has the effect of `flags`, each `field=value`. Fails if a node would refuse them.
pub(crate) fn render_config(flags: &[String]) -> Result<String, Failure> {
    let (config, _) = load_config(None, &ConfigOverrides { environment: Vec::new(), flags })?;
    let given = Vec::from_iter(flags.iter().filter_map(|flag| Some(flag.split_once('=')?.0.trim())));
    let mut sections = BTreeMap::<String, String>::new();
    for field in list_settings_with_values(config).iter().filter(|field| given.contains(&field.path.as_str()))
    {
        let (section, line) = (field.section(), format!("{} = {}\n", field.setting.name, field.value));
        let heading = || if section.is_empty() { String::new() } else { format!("\n[{section}]\n") };
        sections.entry(section.to_owned()).or_insert_with(heading).push_str(&line);
    }
    Ok(sections.into_values().collect())
}

//! Writes settings as a configuration file.

use super::layers::{ConfigOverrides, load_config};
use super::schema::list_settings_with_values;
use service_cli::Failure;
use std::collections::BTreeMap;

/// The file that has the effect of `flags`, each `field=value`. Fails if a node would refuse them.
pub(crate) fn render_config(flags: &[String]) -> Result<String, Failure> {
    let given = Vec::from_iter(flags.iter().filter_map(|flag| flag.split_once('=')));
    // Its validation reads the file, which only the node's machine has.
    let is_remote_file = |path: &str| path.trim().ends_with(".client_authority");
    let checked = Vec::from_iter(flags.iter().map(|flag| match flag.split_once('=') {
        Some((path, _)) if is_remote_file(path) => format!("{path}="),
        _ => flag.clone(),
    }));
    let (config, _) = load_config(None, &ConfigOverrides { environment: Vec::new(), flags: &checked })?;
    let mut sections = BTreeMap::<String, String>::new();
    for mut field in list_settings_with_values(config) {
        let Some(&(path, text)) = given.iter().rfind(|(path, _)| path.trim() == field.path) else { continue };
        if is_remote_file(path) {
            field.value = text.trim().into();
        }
        let (section, line) = (field.section(), format!("{} = {}\n", field.setting.name, field.value));
        let heading = || if section.is_empty() { String::new() } else { format!("\n[{section}]\n") };
        sections.entry(section.to_owned()).or_insert_with(heading).push_str(&line);
    }
    Ok(sections.into_values().collect())
}

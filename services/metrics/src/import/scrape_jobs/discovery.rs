//! The groups of addresses that a job lists in `static_configs`, and in the files of `file_sd_configs`.

use super::scalars::{list, mapping, text, texts};
use crate::import::yaml::parse_documents;
use common::glob;
use common::text::read_text_file;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

const FILE_BYTES_MAX: usize = 4 << 20;

#[derive(Serialize)]
pub(super) struct AddressGroup {
    pub(super) targets: Vec<String>,
    labels: BTreeMap<String, String>,
}

pub(super) fn convert_static_groups(groups: &Value) -> Result<Vec<AddressGroup>, String> {
    let convert = |group| {
        if let Some(key) = mapping("a group of addresses", group)?
            .keys()
            .find(|key| !["targets", "labels"].contains(&key.as_str()))
        {
            return Err(format!("a group of addresses has the unknown key {key}"));
        }
        let labels = mapping("labels", &group["labels"])?.into_iter();
        let labels =
            labels.map(|(name, value)| text(&format!("the label {name}"), &value).map(|value| (name, value)));
        Ok(AddressGroup {
            targets: texts("targets", &group["targets"])?,
            labels: labels.collect::<Result<_, _>>()?,
        })
    };
    list("static_configs", groups)?.iter().map(convert).collect()
}

/// Names the files that cannot be read in `unreadable`. Their job must be left out, or its target would lose their addresses.
pub(super) fn read_file_groups(
    configs: &Value,
    directory: &Path,
    remarks: &mut Vec<String>,
    unreadable: &mut Vec<String>,
) -> Result<Vec<AddressGroup>, String> {
    let mut groups = Vec::new();
    for config in list("file_sd_configs", configs)? {
        if let Some(key) = mapping("file_sd_configs", config)?
            .keys()
            .find(|key| !["files", "refresh_interval"].contains(&key.as_str()))
        {
            return Err(format!("file_sd_configs has the unknown key {key}"));
        }
        for pattern in texts("files", &config["files"])? {
            let found = glob::expand(&directory.join(&pattern), &[])?;
            if let Some((path, error)) = found.unreadable.first() {
                unreadable.push(format!("cannot read {}: {error}", path.display()));
            }
            remarks.push(match found.paths.is_empty() {
                true => format!("file_sd_configs finds no file {pattern}: import again once there is one"),
                false => format!("file_sd_configs is read once: import again after {pattern} changes"),
            });
            for path in found.paths {
                match read_groups(&path) {
                    Ok(read) => groups.extend(read),
                    Err(why) => unreadable.push(format!("cannot read {}: {why}", path.display())),
                }
            }
        }
    }
    Ok(groups)
}

fn read_groups(path: &Path) -> Result<Vec<AddressGroup>, String> {
    let content = read_text_file(path, FILE_BYTES_MAX).map_err(|error| error.to_string())?;
    let mut groups =
        convert_static_groups(&match path.extension().is_some_and(|it| it.eq_ignore_ascii_case("json")) {
            true => serde_json::from_str(&content).map_err(|error| error.to_string())?,
            false => parse_documents(&content)?.into_iter().next().unwrap_or_default(),
        })?;
    for group in &mut groups {
        group.labels.insert("__meta_filepath".to_owned(), path.display().to_string());
    }
    Ok(groups)
}

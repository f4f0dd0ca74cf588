//! Reads and writes settings by path, as in `raft.heartbeat_interval_ms`. Walks the declarations of [`Config`], so that no
//! second list of settings exists.

use super::audit::AuditConfig;
use super::list::List;
use super::{Config, FoundingMembers, ServicesConfig, TracesConfig};
use proto::{SettingDescriptor, SettingVisitor};
use serde::Serialize;
use serde::de::DeserializeOwned;
use service_cli::arguments::parse_node;
use std::path::PathBuf;
use toml::Value;

/// Declared here because `service_host::Settings` calls it `is_enabled`.
const ENABLED: SettingDescriptor = SettingDescriptor::new("enabled", "Whether this node runs the service.");

/// One setting of a configuration.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ConfigField {
    pub(crate) path: String,
    pub(crate) setting: SettingDescriptor,
    /// Also determines the setting's type.
    pub(crate) value: Value,
}

impl ConfigField {
    /// The environment variable that sets this field: `FLOTILLA_RAFT_HEARTBEAT_INTERVAL_MS`.
    pub(super) fn variable_name(&self) -> String {
        format!("FLOTILLA_{}", self.path.replace('.', "_").to_uppercase())
    }

    /// The section that holds this field, empty at the top level.
    pub(super) fn section(&self) -> &str {
        section_of(&self.path)
    }

    /// Converts the `text` of a variable or flag to this field's type if it can; [`store_in_config`](Self::store_in_config) refuses the rest.
    pub(super) fn parse_value(&self, text: &str) -> Value {
        let parsed = match &self.value {
            Value::Integer(_) => text.replace('_', "").parse().ok().map(Value::Integer),
            Value::Boolean(_) => text.parse().ok().map(Value::Boolean),
            Value::Float(_) => text.parse().ok().map(Value::Float),
            _ => None,
        };
        parsed.unwrap_or_else(|| text.into())
    }

    /// Stores `value` in `config` if it has this field's type. Ranges are checked once all layers are applied.
    pub(super) fn store_in_config(&self, config: &mut Config, value: Value) -> Result<(), String> {
        // A node's id may be written as it is shown: `n7`.
        if let ("node", Some(Ok(id))) = (self.path.as_str(), value.as_str().map(parse_node)) {
            config.node = id;
            return Ok(());
        }
        let mut stored = Ok(());
        walk_settings(config, &mut |section, setting, slot| {
            if (section, setting.name) == (self.section(), self.setting.name) {
                stored = slot.set_value(value.clone());
            }
        });
        stored.map_err(|error| self.type_mismatch_message(&value, error.message()))
    }

    /// Says why `value` does not fit, given serde's `refusal`.
    fn type_mismatch_message(&self, value: &Value, refusal: &str) -> String {
        let variants =
            refusal.strip_prefix("unknown variant ").and_then(|rest| rest.split_once(", expected "));
        let wanted = match (&self.value, value, variants) {
            (Value::Table(_), ..) => return refusal.to_owned(),
            (.., Some((_, variants))) => &variants.trim().replace('`', "\""),
            (Value::Integer(_), Value::Integer(..0), _) => "a whole number from 0",
            (Value::Integer(_), Value::Integer(_), _) => "a smaller number",
            (Value::Integer(_), ..) => "a whole number",
            (Value::Boolean(_), ..) => "true or false",
            (Value::Float(_), ..) => "a number",
            _ => "a text",
        };
        format!("{} must be {wanted}, not {value}", self.path)
    }
}

/// The section of the setting or section at `path`, empty at the top level.
pub(super) fn section_of(path: &str) -> &str {
    path.rsplit_once('.').map_or("", |(section, _)| section)
}

/// Every setting with its value in `config`, in the order of declaration.
pub(crate) fn list_settings_with_values(mut config: Config) -> Vec<ConfigField> {
    let mut fields = Vec::new();
    walk_settings(&mut config, &mut |section, setting, slot| {
        let dot = if section.is_empty() { "" } else { "." };
        fields.push(ConfigField {
            path: format!("{section}{dot}{}", setting.name),
            setting,
            value: slot.get_value(),
        });
    });
    fields
}

/// Receives a setting's section, its declaration and its storage.
type Callback<'a> = dyn FnMut(&str, SettingDescriptor, &mut dyn SettingSlot) + 'a;

fn walk_settings(config: &mut Config, callback: &mut Callback<'_>) {
    config.visit(&mut SettingsWalker { section: "", callback });
}

/// Passes the settings of one section to `callback`, and descends into the sections within it.
struct SettingsWalker<'a> {
    section: &'a str,
    callback: &'a mut Callback<'a>,
}

/// The storage of one setting.
trait SettingSlot {
    fn get_value(&self) -> Value;
    fn set_value(&mut self, value: Value) -> Result<(), toml::de::Error>;
}

/// The type of a setting, as opposed to that of a section.
trait ScalarSetting: Serialize + DeserializeOwned {}

impl ScalarSetting for bool {}
impl ScalarSetting for u32 {}
impl ScalarSetting for u64 {}
impl ScalarSetting for usize {}
impl ScalarSetting for f64 {}
impl ScalarSetting for String {}
impl ScalarSetting for PathBuf {}
impl ScalarSetting for FoundingMembers {}
impl ScalarSetting for access::TokenMode {}
impl ScalarSetting for tls::TlsMode {}

impl<T: ScalarSetting> SettingSlot for T {
    fn get_value(&self) -> Value {
        Value::try_from(self).expect("settings are plain data that TOML can hold")
    }

    fn set_value(&mut self, value: Value) -> Result<(), toml::de::Error> {
        value.try_into().map(|value| *self = value)
    }
}

/// A list is written as an array, or as one line with commas.
impl SettingSlot for List {
    fn get_value(&self) -> Value {
        self.join(",").into()
    }

    fn set_value(&mut self, value: Value) -> Result<(), toml::de::Error> {
        *self = match value {
            Value::String(line) => {
                line.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
            }
            array => array.try_into()?,
        };
        Ok(())
    }
}

/// The text of a service's custom setting, which the service parses. The file may also give a list, a number or a flag.
struct ServiceSettingText<'a>(&'a mut String);

impl SettingSlot for ServiceSettingText<'_> {
    fn get_value(&self) -> Value {
        self.0.get_value()
    }

    fn set_value(&mut self, value: Value) -> Result<(), toml::de::Error> {
        *self.0 = match value {
            Value::Integer(_) | Value::Float(_) | Value::Boolean(_) => value.to_string(),
            Value::Array(_) => value.try_into::<List>()?.join(","),
            text => text.try_into()?,
        };
        Ok(())
    }
}

impl<T: SettingSlot> SettingVisitor<T> for SettingsWalker<'_> {
    fn visit_setting(&mut self, setting: SettingDescriptor, value: &mut T) {
        (self.callback)(self.section, setting, value);
    }
}

/// Makes each of these types a section, named after its field in [`Config`].
macro_rules! sections {
    ($($type:ty),*) => {$(
        impl SettingVisitor<$type> for SettingsWalker<'_> {
            fn visit_setting(&mut self, setting: SettingDescriptor, section: &mut $type) {
                section.visit(&mut SettingsWalker { section: setting.name, callback: self.callback });
            }
        }
    )*};
}

sections!(proto::Limits, raftstore::RaftConfig, raftstore::StorageConfig, raftstore::TransportConfig);
sections!(kvserver::http::Config, super::TlsConfig, TracesConfig, super::AccessConfig, AuditConfig);
sections!(super::BackupConfig);
sections!(service_host::chunks::Config);

impl SettingVisitor<ServicesConfig> for SettingsWalker<'_> {
    fn visit_setting(&mut self, _: SettingDescriptor, ServicesConfig(common, custom): &mut ServicesConfig) {
        for (name, settings) in common {
            let section = &format!("services.{name}");
            (self.callback)(section, ENABLED, &mut settings.is_enabled);
            if let Some(listeners) = &mut settings.doors {
                listeners.visit(&mut SettingsWalker { section, callback: self.callback });
            }
            for custom in custom.get_mut(name).into_iter().flatten() {
                (self.callback)(section, custom.setting, &mut ServiceSettingText(custom.value.to_mut()));
            }
        }
    }
}

impl Config {
    /// The paths of the settings that differ in `other` and that SIGHUP does not apply, sorted.
    pub(crate) fn changes_needing_restart(&self, other: &Self) -> Vec<String> {
        let pairs =
            list_settings_with_values(self.clone()).into_iter().zip(list_settings_with_values(other.clone()));
        let changed = pairs.filter(|(old, new)| old.value != new.value && !old.setting.is_reloadable);
        let mut paths: Vec<String> = changed.map(|(old, _)| old.path).collect();
        paths.sort();
        paths
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::config::{ConfigOverrides, load_config};
    use common::btree::CollectBTree;
    use std::collections::BTreeSet;

    fn set(path: &str, value: impl Into<Value>) -> Result<Config, String> {
        let mut config = Config::default();
        let field = list_settings_with_values(config.clone())
            .into_iter()
            .find(|field| field.path == path)
            .expect("a field");
        field.store_in_config(&mut config, value.into()).map(|()| config)
    }

    /// No two fields share an environment variable, though sections and fields are joined by one underscore.
    #[test]
    fn variables_are_distinct() {
        let fields = list_settings_with_values(Config::default());
        let variables: BTreeSet<String> = fields.iter().map(ConfigField::variable_name).collect_set();
        assert_eq!(variables.len(), fields.len());
        assert!(variables.contains("FLOTILLA_RAFT_HEARTBEAT_INTERVAL_MS"));
        assert!(variables.contains("FLOTILLA_MEMBERS"));
    }

    /// A value that the field's type cannot hold is refused by the field's name, with the value.
    #[test]
    fn types_are_checked() {
        assert_eq!(set("groups", 7).unwrap().groups, 7);
        assert_eq!(set("raft.log_bytes_kept", 7).unwrap().raft.log_bytes_kept, 7);
        for (path, value, message) in [
            ("groups", Value::Integer(-1), "groups must be a whole number from 0, not -1"),
            ("groups", Value::Integer(1 << 40), "groups must be a smaller number, not 1099511627776"),
            ("raft.log_bytes_kept", Value::Float(1.5), "raft.log_bytes_kept must be a whole number, not 1.5"),
            ("cluster", Value::Integer(1), "cluster must be a text, not 1"),
            (
                "tls.mode",
                Value::String("on".into()),
                r#"tls.mode must be one of "off", "accept", "prefer", "required", not "on""#,
            ),
            (
                "access.tokens",
                Value::String("on".into()),
                r#"access.tokens must be one of "off", "optional", "required", not "on""#,
            ),
        ] {
            assert_eq!(set(path, value), Err(message.to_owned()));
        }
    }

    /// A list parses to the same value from an array, a comma-separated line and a flag.
    #[test]
    fn lists_have_two_notations() {
        let array = set("join", vec!["a:1", "b:2"]).unwrap();
        assert_eq!(array.join, ["a:1", "b:2"]);
        assert_eq!(set("join", " a:1, b:2,").unwrap(), array);
        assert!(set("join", 7).is_err());
        let flags = ["join=a:1,b:2", "peer_advertise=c:1", "http_advertise=c:1"].map(str::to_owned);
        let (flag, _) =
            load_config(None, &ConfigOverrides { flags: &flags, ..ConfigOverrides::default() }).unwrap();
        assert_eq!(flag.join, array.join);
        let allow = "services.web.proxy_allow";
        assert_eq!(set(allow, vec!["::1", "10.0.0.0/8"]).unwrap(), set(allow, "::1,10.0.0.0/8").unwrap());
    }
}

//! `[services.<name>]`: which services a node runs, where they listen, and how much they let in. Each service brings its
//! own defaults; this owns their notation.

use super::list::List;
use crate::services;
use serde::de::{Deserialize, Deserializer, Error as _};
use serde::ser::{Serialize, Serializer};
use service_host::{DoorSettings, Settings};
use service_web::ProxyAllow;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The one field that only the web server has.
const PROXY_ALLOW: &str = "proxy_allow";

/// The settings of all services, by their names; and `services.web.proxy_allow`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Services(pub(crate) BTreeMap<String, Settings>, List);

impl Default for Services {
    fn default() -> Self {
        let all = services::all().into_iter().map(|service| (service.name().to_owned(), service.settings()));
        Self(all.collect(), List::default())
    }
}

impl Services {
    /// Where the services that are on listen, each with its name.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&str, &str)> {
        let on = self.0.iter().filter(|(_, settings)| settings.is_enabled);
        on.flat_map(|(name, settings)| {
            let doors = settings.doors.iter().flat_map(DoorSettings::addresses);
            doors.map(|(_, address)| (name.as_str(), address))
        })
    }

    /// What the web server's proxy rules may reach; the error starts with the field's path.
    pub(crate) fn proxy_allow(&self) -> Result<ProxyAllow, String> {
        self.1.0.join(",").parse().map_err(|what| format!("services.web.{PROXY_ALLOW} {what}"))
    }

    /// Checks the values alone; the message starts with the path of the offending field.
    pub(super) fn validate(&self) -> Result<(), String> {
        for (name, settings) in &self.0 {
            if let Some(doors) = &settings.doors {
                doors.validate().map_err(|what| format!("services.{name}.{what}"))?;
            }
        }
        self.proxy_allow().map(drop)
    }
}

/// One service's settings as they are written.
fn written(settings: &Settings) -> Table {
    let doors =
        settings.doors.as_ref().map(|doors| Table::try_from(doors).expect("plain data that TOML can hold"));
    let enabled = ("enabled".to_owned(), Value::Boolean(settings.is_enabled));
    [enabled].into_iter().chain(doors.into_iter().flatten()).collect()
}

impl Serialize for Services {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, settings)| {
            let mut table = written(settings);
            if name == service_web::SPACE {
                table.insert(PROXY_ALLOW.to_owned(), Value::String(self.1.0.join(",")));
            }
            (name, table)
        }))
    }
}

impl<'de> Deserialize<'de> for Services {
    /// What is not said stays at the service's own default.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut services = Self::default();
        for (name, said) in BTreeMap::<String, Table>::deserialize(deserializer)? {
            let settings = services.0.get_mut(&name);
            let settings = settings.ok_or_else(|| D::Error::custom(format!("there is no service {name}")))?;
            let mut table = written(settings);
            table.extend(said);
            if name == service_web::SPACE
                && let Some(allow) = table.remove(PROXY_ALLOW)
            {
                services.1 = allow.try_into().map_err(D::Error::custom)?;
            }
            let enabled = table.remove("enabled").and_then(|enabled| enabled.as_bool());
            settings.is_enabled = enabled.ok_or_else(|| D::Error::custom("enabled must be true or false"))?;
            match &mut settings.doors {
                Some(doors) => *doors = table.try_into().map_err(D::Error::custom)?,
                None if table.is_empty() => {}
                None => return Err(D::Error::custom(format!("service {name} opens no port"))),
            }
        }
        Ok(services)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Layers, load};

    /// A setting is said in any layer, and what is not said stays the service's default.
    #[test]
    fn one_setting_leaves_the_others() {
        let environment = vec![("FLOTILLA_SERVICES_SAMPLE_CONNECTIONS_MAX".into(), "7".into())];
        let flags = ["services.sample.enabled=true".to_owned()];
        let (config, _) = load(None, &Layers { environment, flags: &flags }).expect("good settings");
        let (sample, default) = (&config.services.0["sample"], &Services::default().0["sample"]);
        let doors = default.doors.clone().map(|doors| DoorSettings { connections_max: 7, ..doors });
        assert_eq!(*sample, Settings { is_enabled: true, doors });
        assert_eq!(config.services.addresses().collect::<Vec<_>>(), [("sample", "127.0.0.1:7301")]);
    }

    /// Services and settings that do not exist, and values that make no sense, are refused by their names.
    #[test]
    fn mistakes_are_named() {
        for (flag, why) in [
            ("services.smaple.enabled=true", "did you mean services.sample.enabled?"),
            ("services.sample.enabled=maybe", "services.sample.enabled must be true or false"),
            ("services.sample.listen=7301", "services.sample.listen must be host:port"),
            ("services.web.proxy_allow=10.0.0.0/8,lan", "services.web.proxy_allow must list IP addresses"),
            ("services.sample.connections_max=0", "services.sample.connections_max must be 1 to"),
            ("services.sample.idle_timeout_ms=-1", "services.sample.idle_timeout_ms must be a whole number"),
        ] {
            let refused = load(None, &Layers { flags: &[flag.to_owned()], ..Layers::default() });
            let message = refused.expect_err(flag).to_string();
            assert!(message.contains(why), "{message}");
        }
    }

    /// A service that is on listens beyond loopback only where that was said in so many words.
    #[test]
    fn open_doors_need_insecure() {
        let mut config = Config::default();
        let sample = config.services.0.get_mut("sample").expect("the sample");
        sample.doors.as_mut().expect("a door").listen = "0.0.0.0:7301".into();
        config.validate().expect("it is off");
        config.services.0.get_mut("sample").expect("the sample").is_enabled = true;
        let message = config.validate().expect_err("open to all").to_string();
        assert!(message.starts_with("services.sample.listen ") && message.contains("insecure"), "{message}");
    }
}

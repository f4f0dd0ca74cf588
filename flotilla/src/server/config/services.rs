//! `[services.<name>]`: which services a node runs, their listeners and their limits. Each service declares its own defaults
//! and custom settings; nothing here names a service.

use service_host::{CustomSetting, ListenerSettings, Settings};
use std::collections::BTreeMap;

/// By service name: the common settings, and the custom ones.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ServicesConfig(
    pub(crate) BTreeMap<String, Settings>,
    pub(crate) BTreeMap<String, Vec<CustomSetting>>,
);

impl Default for ServicesConfig {
    fn default() -> Self {
        let (common, custom) = service_catalog::all_services()
            .iter()
            .map(|it| ((it.name().to_owned(), it.settings()), (it.name().to_owned(), it.custom_settings())))
            .unzip();
        Self(common, custom)
    }
}

impl ServicesConfig {
    /// The names and listen addresses of the enabled services.
    pub(crate) fn listen_addresses(&self) -> impl Iterator<Item = (&str, &str)> {
        let on = self.0.iter().filter(|(_, settings)| settings.is_enabled);
        on.flat_map(|(name, settings)| {
            let listeners = settings.doors.iter().flat_map(ListenerSettings::addresses);
            listeners.map(|(_, address)| (name.as_str(), address))
        })
    }

    /// Checks the values alone; the message starts with the path of the offending field.
    pub(super) fn validate(&self) -> Result<(), String> {
        for (name, settings) in &self.0 {
            let listeners = settings.doors.iter().map(ListenerSettings::validate);
            let custom = self.1.get(name).into_iter().flatten().map(CustomSetting::validate);
            listeners
                .chain(custom)
                .collect::<Result<(), _>>()
                .map_err(|what| format!("services.{name}.{what}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::config::{Config, ConfigOverrides, load_config};

    /// A setting may come from any layer; the others keep the service's defaults.
    #[test]
    fn one_setting_leaves_the_others() {
        let environment = vec![("FLOTILLA_SERVICES_SAMPLE_CONNECTIONS_MAX".into(), "7".into())];
        let flags = ["services.sample.enabled=true".to_owned()];
        let (config, _) =
            load_config(None, &ConfigOverrides { environment, flags: &flags }).expect("good settings");
        let (sample, default) = (&config.services.0["sample"], &ServicesConfig::default().0["sample"]);
        let doors = default.doors.clone().map(|doors| ListenerSettings { connections_max: 7, ..doors });
        assert_eq!(*sample, Settings { is_enabled: true, doors });
        assert_eq!(config.services.listen_addresses().collect::<Vec<_>>(), [("sample", "127.0.0.1:7301")]);
    }

    /// Unknown services and settings and invalid values are rejected by name.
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
            let refused = load_config(
                None,
                &ConfigOverrides { flags: &[flag.to_owned()], ..ConfigOverrides::default() },
            );
            let message = refused.expect_err(flag).to_string();
            assert!(message.contains(why), "{message}");
        }
    }

    /// On a secure node, a port that takes tokens may be plaintext only on loopback, or if `access.plaintext` allows it.
    #[test]
    fn tokens_stay_encrypted() {
        let mut config = Config::default();
        (config.tls.mode, config.access.tokens) = (tls::TlsMode::Required, access::TokenMode::Required);
        [config.tls.certificate, config.tls.key, config.tls.authority] =
            ["a", "b", "c"].map(std::path::PathBuf::from);
        config.access.first_token_file = "first".into();
        for (listen, public, is_refused) in [
            ("0.0.0.0:7301/plaintext", None, true),
            ("0.0.0.0:7301/plaintext", Some("sample"), false),
            ("127.0.0.1:7301/plaintext", None, false),
        ] {
            config
                .services
                .0
                .insert("sample".into(), Settings { is_enabled: true, ..Settings::listening(listen) });
            config.access.public = public.map(str::to_owned).into_iter().collect();
            let result = config.validate().map_err(|error| error.to_string());
            assert_eq!(
                result.as_ref().is_err_and(|why| why.contains("unencrypted")),
                is_refused,
                "{result:?}"
            );
            config.access.plaintext = ["sample".to_owned()].into_iter().collect();
            assert!(!config.validate().is_err_and(|error| error.to_string().contains("unencrypted")));
            config.access.plaintext = Config::default().access.plaintext;
        }
    }

    /// An enabled service needs an explicit setting to listen beyond loopback.
    #[test]
    fn open_listeners_need_insecure() {
        let mut config = Config::default();
        let sample = config.services.0.get_mut("sample").expect("the sample");
        sample.doors.as_mut().expect("a door").listen = "0.0.0.0:7301".into();
        config.validate().expect("it is off");
        config.services.0.get_mut("sample").expect("the sample").is_enabled = true;
        let message = config.validate().expect_err("open to all").to_string();
        assert!(message.starts_with("services.sample.listen ") && message.contains("insecure"), "{message}");
    }
}

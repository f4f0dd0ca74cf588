//! Builds a configuration from three layers in rising precedence: file, environment, flags. Errors say where the bad setting
//! was given. Reads only the file.

use super::connection_limits::NodeResources;
use super::precedence::{self, SettingLayer};
use super::schema::{ConfigField, list_settings_with_values, section_of};
use super::{Config, FoundingMembers, otel_variables};
use crate::suggestion::closest_match;
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use common::text::{read_text, read_text_file};
use serde::Deserialize;
use service_cli::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use toml::Value;
use toml::de::{DeTable, DeValue, ValueDeserializer};

/// A file larger than this is not a configuration.
const FILE_BYTES_MAX: usize = 1 << 20;

/// Variables of other commands, which cause no warning.
const OTHER_VARIABLES: [&str; 10] = [
    "FLOTILLA_ACME_CA_FILE",
    "FLOTILLA_ACME_DIRECTORY",
    "FLOTILLA_BACKUP_PASSPHRASE",
    "FLOTILLA_CA_FILE",
    "FLOTILLA_NODES",
    "FLOTILLA_CLUSTER_PROFILE",
    "FLOTILLA_CONFIG_HOME",
    "FLOTILLA_URL",
    "FLOTILLA_TOKEN",
    "FLOTILLA_TOKEN_FILE",
];

/// The layers other than the file.
#[derive(Debug, Default)]
pub(crate) struct ConfigOverrides<'a> {
    /// The process's environment, names and values.
    pub(crate) environment: Vec<(String, String)>,
    /// `field=value` from the command line, in order.
    pub(crate) flags: &'a [String],
}

/// Returns the validated configuration, with warnings about conflicting settings and unknown variables.
pub(crate) fn load_config(
    file: Option<&Path>,
    layers: &ConfigOverrides<'_>,
) -> Result<(Config, Vec<String>), Failure> {
    load_config_over(Config::default(), |_| None, file, layers, None)
}

/// The same on top of `defaults`. No layer may give a path for which `refusal` has a reason. For a node that runs in this process,
/// `files` is the limit of open files, and the default limits of connections follow the machine.
pub(crate) fn load_config_over(
    defaults: Config,
    refusal: fn(&str) -> Option<&'static str>,
    file: Option<&Path>,
    layers: &ConfigOverrides<'_>,
    files: Option<usize>,
) -> Result<(Config, Vec<String>), Failure> {
    let text = file.map(read_config_file).transpose()?.unwrap_or_default();
    let mut fields = list_settings_with_values(Config::default());
    fields.sort_indirect_by(|one, other| one.path.cmp(&other.path));
    let mut loader =
        ConfigLoader { fields: &fields, config: defaults, refusal, files, origins: BTreeMap::new() };
    let loaded = loader.apply_layers(&text, layers).map(|warnings| (loader.config, warnings));
    loaded.map_err(|(origin, message)| {
        let place = match (origin, file) {
            (Some(SettingOrigin::Variable(name)), _) => format!("{name}: "),
            (Some(SettingOrigin::Flag(flag)), _) => format!("flag for {flag}: "),
            (Some(SettingOrigin::File(offset)), Some(path)) => {
                let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
                format!("{}:{line}: ", path.display())
            }
            (None, Some(path)) => format!("{}: ", path.display()),
            (_, None) => String::new(),
        };
        Failure::Usage(format!("{place}{message}"))
    })
}

/// Where a setting was given.
#[derive(Clone, Copy)]
enum SettingOrigin<'a> {
    /// At this byte offset.
    File(usize),
    Variable(&'a str),
    Flag(&'a str),
}

impl SettingOrigin<'_> {
    fn layer(self) -> SettingLayer {
        match self {
            Self::File(_) => SettingLayer::File,
            Self::Variable(_) => SettingLayer::Environment,
            Self::Flag(_) => SettingLayer::Flag,
        }
    }
}

/// An error message, and the setting's origin if a layer gives it.
type LocatedConfigError<'a> = (Option<SettingOrigin<'a>>, String);

/// Applies the layers to the defaults.
struct ConfigLoader<'a> {
    /// Sorted by path.
    fields: &'a [ConfigField],
    config: Config,
    refusal: fn(&str) -> Option<&'static str>,
    files: Option<usize>,
    /// The last origin of each path that was given: settings, sections, and the entries of `members`.
    origins: BTreeMap<String, SettingOrigin<'a>>,
}

impl<'a> ConfigLoader<'a> {
    /// Applies the `text` of the file and the other `layers`, validates the result, and returns the warnings.
    fn apply_layers(
        &mut self,
        text: &str,
        layers: &'a ConfigOverrides<'_>,
    ) -> Result<Vec<String>, LocatedConfigError<'a>> {
        self.apply_table("", DeTable::parse(text).map_err(locate_toml_error)?.get_ref())?;
        let mut warnings = self.apply_environment(&layers.environment)?;
        for flag in layers.flags {
            let origin = SettingOrigin::Flag(flag);
            let malformed = || (Some(origin), "a setting is written field=value".to_owned());
            let (path, text) = flag.split_once('=').ok_or_else(malformed)?;
            let field = self.find_field(path.trim(), origin)?;
            self.set_field(field, field.parse_value(text), origin)?;
        }
        for (path, origin) in &self.origins {
            if let Some(reason) = (self.refusal)(path) {
                return Err((Some(*origin), format!("{path} cannot be set: {reason}")));
            }
        }
        let layer_of = |path: &str| self.origins.get(path).map_or(SettingLayer::Default, |it| it.layer());
        warnings.extend(precedence::resolve_overlaps(&mut self.config, &layer_of));
        if let Some(files) = self.files
            && let Some((memory_bytes, _)) = kvserver::memory_bound(self.config.memory_bytes_max)
        {
            NodeResources { memory_bytes, files }.fit_defaults(&mut self.config, &layer_of);
        }
        self.config.check_values().map_err(|message| (self.origin_of_error(&message), message))?;
        Ok(warnings)
    }

    /// Applies a table of the file, whose keys follow `prefix` in paths.
    fn apply_table(&mut self, prefix: &str, table: &DeTable<'_>) -> Result<(), LocatedConfigError<'a>> {
        for (name, value) in table {
            let (path, origin) =
                (format!("{prefix}{}", name.get_ref()), SettingOrigin::File(name.span().start));
            let (section, deserializer) = (format!("{path}."), ValueDeserializer::from(value.clone()));
            match value.get_ref() {
                DeValue::Table(inner) if self.fields.iter().any(|field| field.path.starts_with(&section)) => {
                    self.apply_table(&section, inner)?;
                }
                // Every file that began as the sample of release 0.1.5 has it, so a refusal would stop upgraded nodes.
                _ if path == "founding_wait_ms" => continue,
                // Read directly, so that a mistake is reported at its own line.
                _ if path == "members" => {
                    self.config.members =
                        FoundingMembers::deserialize(deserializer).map_err(locate_toml_error)?;
                    self.record_entry_origins(&path, value.get_ref());
                }
                _ => {
                    let field = self.find_field(&path, origin)?;
                    self.set_field(
                        field,
                        Value::deserialize(deserializer).map_err(locate_toml_error)?,
                        origin,
                    )?;
                }
            }
            self.origins.insert(path, origin);
        }
        Ok(())
    }

    fn record_entry_origins(&mut self, path: &str, value: &DeValue<'_>) {
        for (name, inner) in value.as_table().into_iter().flatten() {
            let path = format!("{path}.{}", name.get_ref());
            self.record_entry_origins(&path, inner.get_ref());
            self.origins.insert(path, SettingOrigin::File(name.span().start));
        }
    }

    fn apply_environment(
        &mut self,
        variables: &'a [(String, String)],
    ) -> Result<Vec<String>, LocatedConfigError<'a>> {
        let (traces, mut warnings) = otel_variables::read_trace_settings(variables);
        for (name, value) in traces {
            let origin = SettingOrigin::Variable("a variable of OpenTelemetry");
            self.set_field(self.find_field(&format!("traces.{name}"), origin)?, value, origin)?;
        }
        for (name, text) in variables.iter().filter(|(name, _)| name.starts_with("FLOTILLA_")) {
            match self.fields.iter().find(|field| field.variable_name() == *name) {
                Some(field) => {
                    self.set_field(field, field.parse_value(text), SettingOrigin::Variable(name))?
                }
                None if OTHER_VARIABLES.contains(&name.as_str()) => {}
                None => warnings.push(unknown_variable_warning(name, self.fields)),
            }
        }
        Ok(warnings)
    }

    fn find_field(
        &self,
        path: &str,
        origin: SettingOrigin<'a>,
    ) -> Result<&'a ConfigField, LocatedConfigError<'a>> {
        let field = self.fields.iter().find(|field| field.path == path);
        field.ok_or_else(|| (Some(origin), unknown_field_message(path, self.fields)))
    }

    fn set_field(
        &mut self,
        field: &ConfigField,
        value: Value,
        origin: SettingOrigin<'a>,
    ) -> Result<(), LocatedConfigError<'a>> {
        self.origins.insert(field.path.clone(), origin);
        field.store_in_config(&mut self.config, value).map_err(|why| (Some(origin), why))
    }

    /// The origin of the path that starts `message`: the last layer that sets the path or an enclosing table. Within that
    /// layer, the innermost match wins.
    fn origin_of_error(&self, message: &str) -> Option<SettingOrigin<'a>> {
        let path = message.split(' ').next()?;
        let outer = path.match_indices('.').map(|(at, _)| &path[..at]);
        outer.chain([path]).filter_map(|path| self.origins.get(path).copied()).max_by_key(|it| it.layer())
    }
}

fn locate_toml_error(error: toml::de::Error) -> LocatedConfigError<'static> {
    let offset = error.span().map_or(0, |span| span.start);
    (Some(SettingOrigin::File(offset)), error.message().trim().replace('\n', ", "))
}

pub(super) fn read_config_file(path: &Path) -> Result<String, Failure> {
    let text = match path.as_os_str() == "-" {
        true => read_text(std::io::stdin(), FILE_BYTES_MAX),
        false => read_text_file(path, FILE_BYTES_MAX),
    };
    text.map_err(|why| Failure::Usage(format!("cannot read the configuration {}: {why}", path.display())))
}

/// Why the setting at `path` does not exist, if it belongs to a service that this build lacks.
fn missing_service_reason(path: &str) -> Option<String> {
    let service = path.strip_prefix("services.")?.split('.').next()?;
    let feature = service_catalog::missing_feature_for_service(service)?;
    Some(format!("the service {service} needs a flotilla that is built with the Cargo feature {feature}"))
}

fn unknown_field_message(path: &str, fields: &[ConfigField]) -> String {
    if let Some(why) = missing_service_reason(path) {
        return format!("{path} cannot be set: {why}");
    }
    let name = path.rsplit('.').next().unwrap_or(path);
    let sections = section_paths(fields);
    let near_path =
        closest_match(path, fields.iter().map(|field| field.path.as_str()).chain(sections.iter().copied()));
    let elsewhere = || fields.iter().find(|field| field.path.rsplit('.').next() == Some(name));
    if let Some(near) = near_path.or_else(|| elsewhere().map(|field| field.path.as_str())) {
        return format!("unknown field {path}, did you mean {near}?");
    }
    let is_beside = |other: &&str| section_of(other) == section_of(path);
    let known: Vec<&str> = fields.iter().map(|field| field.path.as_str()).filter(is_beside).collect();
    let sections: Vec<String> =
        sections.into_iter().filter(is_beside).map(|name| format!("[{name}]")).collect();
    let hint = match (known.join(", "), sections.join(", ")) {
        (known, sections) if known.is_empty() && sections.is_empty() => {
            "; flotilla server --sample-config shows all fields".to_owned()
        }
        (known, sections) if sections.is_empty() => format!(", fields here are {known}"),
        (known, sections) if known.is_empty() => format!(", sections are {sections}"),
        (known, sections) => format!(", fields here are {known}; sections are {sections}"),
    };
    format!("unknown field {path}{hint}")
}

/// The section paths, such as `raft`, `services` and `services.redis`.
fn section_paths(fields: &[ConfigField]) -> BTreeSet<&str> {
    let paths = fields.iter().map(|field| field.path.as_str());
    paths.flat_map(|path| path.match_indices('.').map(|(at, _)| &path[..at])).collect_set()
}

/// A warning, not a refusal: container platforms set variables named after services on their own.
fn unknown_variable_warning(name: &str, fields: &[ConfigField]) -> String {
    if let Some(why) =
        missing_service_reason(&name.trim_start_matches("FLOTILLA_").to_lowercase().replace('_', "."))
    {
        return format!("environment variable {name} is ignored: {why}");
    }
    let variables: Vec<String> = fields.iter().map(ConfigField::variable_name).collect();
    match closest_match(name, variables.iter().map(String::as_str)) {
        Some(near) => {
            format!("environment variable {name} is not a setting and is ignored, did you mean {near}?")
        }
        None => format!("environment variable {name} is not a setting and is ignored"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::config::TracesConfig;
    use std::io::Write;

    fn file(text: &str) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(text.as_bytes()).expect("written");
        file
    }

    fn refused(text: &str) -> String {
        let file = file(text);
        match load_config(Some(file.path()), &ConfigOverrides::default()) {
            Err(Failure::Usage(message)) => message,
            other => panic!("expected a refusal, got {other:?}"),
        }
    }

    /// The environment overrides the file, flags override both, and other settings keep their defaults.
    #[test]
    fn order_of_layers() {
        let file = file(
            "cluster = 'file'\nnode = 3\n[raft]\nheartbeat_interval_ms = 70\nelection_timeout_ms_min = 400",
        );
        let layers = ConfigOverrides {
            environment: vec![
                ("FLOTILLA_CLUSTER".into(), "environment".into()),
                ("FLOTILLA_RAFT_HEARTBEAT_INTERVAL_MS".into(), "80".into()),
                ("PATH".into(), "/bin".into()),
            ],
            flags: &["cluster=flag".into(), "limits.key_bytes_max=2_048".into()],
        };
        let (config, warnings) = load_config(Some(file.path()), &layers).expect("a good configuration");
        assert_eq!((config.cluster.as_str(), config.node), ("flag", 3));
        assert_eq!((config.raft.heartbeat_interval_ms, config.raft.election_timeout_ms_min), (80, 400));
        assert_eq!(config.limits.key_bytes_max, 2048);
        assert_eq!(config.groups, Config::default().groups);
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    /// Members come from any layer, in the file's notation or in one line.
    #[test]
    fn members_from_a_variable() {
        let layers = ConfigOverrides {
            environment: vec![("FLOTILLA_MEMBERS".into(), "1=a:1/a:2,2=b:1/b:2".into())],
            ..ConfigOverrides::default()
        };
        let (config, _) = load_config(None, &layers).expect("a good configuration");
        assert_eq!(config.members.0.len(), 2);
    }

    /// Between `join` and `members` the later layer wins, and a joining node keeps its address from `members`. Both in one layer
    /// are an error.
    #[test]
    fn the_later_of_join_and_members_holds() {
        let first = file(
            "node = 'n2'\n[members]\n1 = { peer = 'a:1', http = 'a:2' }\n2 = { peer = 'b:1', http = 'b:2' }",
        );
        let of = |file: &tempfile::NamedTempFile, flags: &[&str]| {
            let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
            load_config(Some(file.path()), &ConfigOverrides { flags: &flags, ..ConfigOverrides::default() })
                .map(|(config, _)| config)
        };
        let joins = of(&first, &["join=a:1"]).expect("it joins");
        assert!(joins.members.0.is_empty() && joins.join == ["a:1"]);
        assert_eq!((joins.peer_advertise.as_str(), joins.http_advertise.as_str()), ("b:1", "b:2"));
        assert_eq!(of(&first, &["join="]).expect("it is among the first").members.0.len(), 2);
        let later = file("node = 1\njoin = 'a:1'");
        let founds = of(&later, &["members=1=a:1/a:2"]).expect("it is among the first");
        assert!(founds.join.is_empty() && founds.members.0.len() == 1);
        let both = of(&first, &["join=a:1", "members=2=b:1/b:2"]).expect_err("one of the two").to_string();
        assert!(both.contains("exclude each other"), "{both}");
    }

    /// An unknown name is rejected with its line and a suggestion.
    #[test]
    fn unknown_fields() {
        for (text, line, reason) in [
            ("node = 1\nhttp_listn = 'x'", 2, "did you mean http_listen?"),
            ("\n\n[raft]\nheartbeat_interval = 5", 4, "did you mean raft.heartbeat_interval_ms?"),
            ("heartbeat_interval_ms = 5", 1, "did you mean raft.heartbeat_interval_ms?"),
            ("[raff]\nheartbeat_interval_ms = 5", 1, "did you mean raft?"),
            ("[acess]\ntokens = 'optional'", 1, "did you mean access?"),
            ("colourful = 1", 1, "fields here are cluster, "),
            ("colourful = 1", 1, "sections are [access], "),
            ("[members.1]\npeer = 'a:1'\nhttp = 'a:2'\ncolour = 'red'", 4, "unknown field `colour`"),
        ] {
            let message = refused(text);
            assert!(message.contains(&format!(":{line}: ")) && message.contains(reason), "{message}");
        }
    }

    /// An impossible number is rejected with the field's name, from any layer.
    #[test]
    fn impossible_numbers() {
        let wrong = "raft.log_bytes_kept must be a whole number from 0, not -5";
        let message = refused("[raft]\nlog_bytes_kept = -5");
        assert!(message.ends_with(&format!(":2: {wrong}")), "{message}");
        let variable = ("FLOTILLA_RAFT_LOG_BYTES_KEPT".to_owned(), "-5".to_owned());
        let flag = ["raft.log_bytes_kept=-5".to_owned()];
        for layers in [
            ConfigOverrides { environment: vec![variable], flags: &[] },
            ConfigOverrides { environment: vec![], flags: &flag },
        ] {
            let error = load_config(None, &layers).expect_err("no such number").to_string();
            assert!(error.ends_with(wrong), "{error}");
        }
    }

    /// An out-of-range value is rejected with its origin: line, variable or flag, or else the file.
    #[test]
    fn bounds_name_their_place() {
        for (text, place) in [
            ("\nnode = 0", ":2: node must be at least 1"),
            ("node = 1\n[raft]\n\nelection_timeout_ms_min = 1", ":4: raft.election_timeout_ms_min"),
            (
                "[members]\n1 = { peer = 'a:1', http = 'a:2' }\n2 = { peer = 'b', http = 'b:2' }",
                ":3: members.2.peer",
            ),
            ("[limits]\nkey_bytes_max = 1048576", ": limits.batch_bytes_max must hold"),
        ] {
            let message = refused(text);
            assert!(message.contains(place), "{message}");
        }
        let file = file("node = 0");
        let variable = [("FLOTILLA_NODE".to_owned(), "0".to_owned())];
        let flag = ["node=0".to_owned()];
        for (environment, flags, place) in
            [(&variable[..], &[][..], "FLOTILLA_NODE: node"), (&variable, &flag, "flag for node=0: node")]
        {
            let layers = ConfigOverrides { environment: environment.to_vec(), flags };
            let error = load_config(Some(file.path()), &layers).expect_err("no node 0").to_string();
            assert!(error.starts_with(place), "{error}");
        }
    }

    /// Invalid TOML and wrong types are rejected with their line.
    #[test]
    fn wrong_types_and_syntax() {
        for (text, line) in [("node = 1\nnode = 2", 2), ("= 3", 1), ("cluster = 'a'\nnode = 'one'", 2)] {
            let message = refused(text);
            assert!(message.contains(&format!(":{line}: ")), "{message}");
        }
    }

    /// A variable or flag that is not the required integer is rejected by name.
    #[test]
    fn bad_variables_and_flags() {
        let variable = ("FLOTILLA_NODE".to_owned(), "one".to_owned());
        let error = load_config(None, &ConfigOverrides { environment: vec![variable], flags: &[] })
            .expect_err("no number");
        assert!(error.to_string().contains("FLOTILLA_NODE: node must be a whole number"), "{error}");
        for (flag, reason) in
            [("node", "field=value"), ("nodee=1", "did you mean node?"), ("members=1", "id=peer_host")]
        {
            let flags = [flag.to_owned()];
            let error =
                load_config(None, &ConfigOverrides { environment: vec![], flags: &flags }).expect_err(flag);
            assert!(error.to_string().contains(reason), "{error}");
        }
    }

    /// OpenTelemetry's variables override the file, and flotilla's override them. An unusable one does not stop the node.
    #[test]
    fn standard_variables_are_a_layer() {
        let file = file("[traces]\nendpoint = 'http://file'\nservice = 'file'\nshare = 1");
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:4318"),
            ("OTEL_SERVICE_NAME", "all"),
            ("FLOTILLA_TRACES_SERVICE", "own"),
        ];
        let environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let (config, warnings) = load_config(Some(file.path()), &ConfigOverrides { environment, flags: &[] })
            .expect("good settings");
        let TracesConfig { endpoint, service, share } = config.traces;
        assert_eq!((endpoint.as_str(), service.as_str(), share), ("http://all:4318/v1/traces", "own", 1.0));
        assert!(warnings.is_empty(), "{warnings:?}");
        let environment = vec![("OTEL_EXPORTER_OTLP_ENDPOINT".into(), "collector:4317".into())];
        let (config, warnings) = load_config(Some(file.path()), &ConfigOverrides { environment, flags: &[] })
            .expect("good settings");
        assert_eq!((config.traces.endpoint.as_str(), warnings.len()), ("http://file", 1), "{warnings:?}");
    }

    /// A mistyped variable causes a warning; other commands' variables do not.
    #[test]
    fn stray_variables_are_warned_of() {
        let environment =
            ["FLOTILLA_HTTP_LISTN", "FLOTILLA_LOG", "FLOTILLA_NODES", "FLOTILLA_PORT_7101_TCP_ADDR"];
        let environment = environment.iter().map(|name| ((*name).to_owned(), "warn".to_owned())).collect();
        let (_, warnings) =
            load_config(None, &ConfigOverrides { environment, flags: &[] }).expect("warnings only");
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("did you mean FLOTILLA_HTTP_LISTEN?"), "{warnings:?}");
    }

    /// A missing file is reported with the reason.
    #[test]
    fn missing_file() {
        let error = load_config(Some(Path::new("/nonexistent/node.toml")), &ConfigOverrides::default())
            .expect_err("no file");
        assert!(error.to_string().contains("/nonexistent/node.toml: No such file"), "{error}");
    }
}

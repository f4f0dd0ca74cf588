//! The configuration of a node as `deploy/debian/flotilla.service` starts it. Drop-ins that change the unit are not read.

use super::layers::{self, ConfigOverrides};
use super::{Config, STANDARD_VARIABLES, environment_file};
use service_cli::Failure;
use std::path::{Path, PathBuf};

/// The paths and user of a node's systemd unit.
pub(crate) struct SystemdUnitSettings<'a> {
    pub(crate) config: &'a Path,
    pub(crate) environment_file: &'a Path,
    /// The working directory, which systemd creates and gives to `user`.
    pub(crate) state_directory: &'a Path,
    pub(crate) user: &'a str,
}

/// A configuration, and where it comes from.
pub(crate) struct ConfigWithSources<'a> {
    pub(crate) config: Config,
    pub(crate) warnings: Vec<String>,
    /// The files that were read.
    pub(crate) files: Vec<PathBuf>,
    /// The unit, if the configuration is its node's.
    pub(crate) unit: Option<SystemdUnitSettings<'a>>,
}

impl<'a> SystemdUnitSettings<'a> {
    /// The unit that comes with flotilla.
    pub(crate) fn of_packaged_unit() -> Self {
        Self {
            config: Path::new("/etc/flotilla/flotilla.toml"),
            environment_file: Path::new("/etc/default/flotilla"),
            state_directory: Path::new("/var/lib/flotilla"),
            user: "flotilla",
        }
    }

    /// Loads `file`, by default the unit's if that exists. The unit's environment file applies to the unit's file only, and
    /// `layers` override it.
    pub(crate) fn load_unit_config(
        self,
        file: Option<&Path>,
        mut layers: ConfigOverrides<'_>,
    ) -> Result<ConfigWithSources<'a>, Failure> {
        let file = file.or_else(|| may_exist(self.config).then_some(self.config));
        let mut files: Vec<PathBuf> = file.map(Path::to_owned).into_iter().collect();
        if !file.is_some_and(|file| is_same_file(file, self.config)) {
            let (config, warnings) = layers::load_config(file, &layers)?;
            return Ok(ConfigWithSources { config, warnings, files, unit: None });
        }
        let mut ignored = Vec::new();
        if may_exist(self.environment_file) {
            ignored = self.add_missing_env_vars(&mut layers.environment)?;
            files.push(self.environment_file.to_owned());
        }
        let (mut config, mut warnings) =
            layers::load_config(file, &layers).map_err(|error| match files.get(1) {
                Some(variables) => {
                    Failure::Usage(format!("{error} (with the variables in {})", variables.display()))
                }
                None => error,
            })?;
        warnings.extend(ignored);
        let Config { data, tls, access, .. } = &mut config;
        for path in
            [data, &mut tls.key, &mut tls.certificate, &mut tls.authority, &mut access.first_token_file]
        {
            if !path.as_os_str().is_empty() {
                *path = self.state_directory.join(&path);
            }
        }
        Ok(ConfigWithSources { config, warnings, files, unit: Some(self) })
    }

    /// Adds the node's variables that `environment` lacks. Returns warnings about those that systemd ignores.
    fn add_missing_env_vars(&self, environment: &mut Vec<(String, String)>) -> Result<Vec<String>, Failure> {
        let mut warnings = Vec::new();
        for (name, value) in
            environment_file::parse_assignments(&layers::read_config_file(self.environment_file)?)
        {
            let is_valid = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            let is_setting = name.starts_with("FLOTILLA_") || STANDARD_VARIABLES.contains(&&*name);
            if !is_valid {
                let file = self.environment_file.display();
                warnings.push(format!("{file}: systemd ignores {name:?}, which is not a variable's name"));
            } else if is_setting && !value.is_empty() && environment.iter().all(|(own, _)| *own != name) {
                environment.push((name, value));
            }
        }
        Ok(warnings)
    }
}

/// Also true if the check fails, so that reading the file reports why.
fn may_exist(file: &Path) -> bool {
    file.try_exists().unwrap_or(true)
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The paths and the user are those of the unit file.
    #[test]
    fn the_packaged_unit_is_described() {
        let (unit, text) = (
            SystemdUnitSettings::of_packaged_unit(),
            include_str!("../../../../deploy/debian/flotilla.service"),
        );
        for line in [
            format!("ExecStart=/usr/bin/flotilla server --config {}", unit.config.display()),
            format!("EnvironmentFile=-{}", unit.environment_file.display()),
            format!("WorkingDirectory={}", unit.state_directory.display()),
            format!("User={}", unit.user),
        ] {
            assert!(text.lines().any(|found| found == line), "{line}");
        }
    }

    /// The unit's variables apply to its own configuration file only, below the process's variables and flags.
    #[test]
    fn the_environment_file_is_a_layer() {
        let folder = tempfile::tempdir().expect("a directory");
        let [config, variables, other] =
            ["unit.toml", "default", "other.toml"].map(|name| folder.path().join(name));
        let load = |file: Option<&Path>, layers: ConfigOverrides<'_>| {
            SystemdUnitSettings {
                config: &config,
                environment_file: &variables,
                ..SystemdUnitSettings::of_packaged_unit()
            }
            .load_unit_config(file, layers)
        };
        let node =
            |file: Option<&Path>, layers: ConfigOverrides<'_>| load(file, layers).expect("valid").config.node;
        std::fs::write(&variables, "FLOTILLA_NODE='3'\nFLOTILLA_DATA=\nexport FLOTILLA_ZONE=a\n")
            .expect("written");
        assert!(load(None, ConfigOverrides::default()).expect("defaults").files.is_empty());
        for file in [&config, &other] {
            std::fs::write(file, "node = 2").expect("written");
        }
        let loaded = load(None, ConfigOverrides::default()).expect("valid");
        assert_eq!((loaded.config.node, loaded.files), (3, vec![config.clone(), variables.clone()]));
        assert_eq!(loaded.config.data, Path::new("/var/lib/flotilla/flotilla-data"));
        assert!(
            loaded.warnings.concat().contains("ignores \"export FLOTILLA_ZONE\""),
            "{:?}",
            loaded.warnings
        );
        assert_eq!(
            (node(Some(&config), ConfigOverrides::default()), node(Some(&other), ConfigOverrides::default())),
            (3, 2)
        );
        let environment = vec![("FLOTILLA_NODE".to_owned(), "4".to_owned())];
        assert_eq!(node(None, ConfigOverrides { environment, flags: &[] }), 4);
        assert_eq!(node(None, ConfigOverrides { environment: Vec::new(), flags: &["node=5".to_owned()] }), 5);
        std::fs::write(&variables, "FLOTILLA_NODE=3 # third").expect("written");
        let error = load(None, ConfigOverrides::default()).err().expect("no id").to_string();
        assert!(error.contains(&variables.display().to_string()), "{error}");
    }
}

//! The environment of users' programs: the worker's own, without its access token.
//!
//! This keeps a program from using the token by accident, or printing it to a log that others read. It is not a security
//! boundary: submitted programs run as the worker's user, and can read what that user can.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::Command;

/// The variables that hold the access token or the name of its file.
const TOKEN_VARIABLES: [&str; 2] = ["FLOTILLA_TOKEN", "FLOTILLA_TOKEN_FILE"];

/// The environment variables that a worker gives to programs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramEnvironment {
    /// Overrides of the worker's own variables; `None` removes a variable.
    variables: BTreeMap<OsString, Option<OsString>>,
}

impl Default for ProgramEnvironment {
    /// Without the worker's token, and without the profile that may hold it.
    fn default() -> Self {
        let mut environment = Self { variables: TOKEN_VARIABLES.map(|name| (name.into(), None)).into() };
        environment.set("FLOTILLA_CLUSTER_PROFILE", "none");
        environment
    }
}

impl ProgramEnvironment {
    /// Sets the variable `name` to `value`.
    pub fn set(&mut self, name: impl Into<OsString>, value: impl Into<OsString>) {
        self.variables.insert(name.into(), Some(value.into()));
    }

    /// Passes on the worker's own value of `name`.
    pub fn share(&mut self, name: impl Into<OsString>) {
        self.variables.remove(&name.into());
    }

    /// Applies the overrides to a command.
    pub fn surround(&self, program: &mut Command) {
        for (name, value) in &self.variables {
            match value {
                Some(value) => program.env(name, value),
                None => program.env_remove(name),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Programs get a token only if the operator passes one on.
    #[test]
    fn tokens_are_shared_on_purpose() {
        let differs = |environment: &ProgramEnvironment| {
            let mut program = Command::new("true");
            environment.surround(&mut program);
            let differs =
                program.get_envs().map(|(name, value)| (name.to_owned(), value.map(OsString::from)));
            differs.collect::<Vec<_>>()
        };
        let [token, file] = TOKEN_VARIABLES.map(OsString::from);
        let mut environment = ProgramEnvironment::default();
        assert_eq!(differs(&environment)[0], ("FLOTILLA_CLUSTER_PROFILE".into(), Some("none".into())));
        environment.share("FLOTILLA_CLUSTER_PROFILE");
        assert_eq!(differs(&environment), [(token.clone(), None), (file.clone(), None)]);
        environment.set("FLOTILLA_TOKEN_FILE", "backup-token");
        assert_eq!(differs(&environment), [(token.clone(), None), (file, Some("backup-token".into()))]);
        environment.share("FLOTILLA_TOKEN_FILE");
        assert_eq!(differs(&environment), [(token, None)]);
    }
}

//! A demonstration with its seed and parameters: the one value behind a command line, a URL and a cached run.

use lab_timeline::{Arguments, Demonstration};
use service_cli::Failure;
use service_cli::escape::{escape_line, shell_quote};

/// The seed of a request that names none.
pub const SEED_DEFAULT: u64 = 1;

/// Every demonstration, in the order of the lists.
pub fn demonstrations() -> impl Iterator<Item = &'static Demonstration> {
    lab_consensus::DEMONSTRATIONS.iter().chain(lab_models::DEMONSTRATIONS)
}

/// The demonstration of this name.
pub fn find_demonstration(name: &str) -> Option<&'static Demonstration> {
    demonstrations().find(|demonstration| demonstration.name == name)
}

/// The other demonstrations that take the same parameters, and can therefore run beside this one.
pub fn counterparts(of: &'static Demonstration) -> impl Iterator<Item = &'static Demonstration> {
    let names = |it: &'static Demonstration| it.parameters.iter().map(|it| (it.name, it.default));
    demonstrations().filter(move |other| other.name != of.name && names(other).eq(names(of)))
}

/// A demonstration with valid arguments.
#[derive(Clone, Debug)]
pub struct DemonstrationRequest {
    /// What to run.
    pub demonstration: &'static Demonstration,
    /// Its seed and parameters.
    pub arguments: Arguments,
}

/// What the user must correct in a request for a demonstration.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The seed.
    #[error("seed must be a whole number from 0 to {}", u64::MAX)]
    Seed,
    /// A parameter, in the demonstration's words.
    #[error("{0}")]
    Parameter(String),
    /// The first demonstration is no counterpart of the second.
    #[error("{0} cannot run beside {1}")]
    Counterpart(String, &'static str),
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl DemonstrationRequest {
    /// Checks names and values, one of which may be `seed`. The error names the wrong one.
    pub fn new<'a>(
        demonstration: &'static Demonstration,
        given: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, RequestError> {
        let (seeds, parameters): (Vec<_>, Vec<_>) = given.into_iter().partition(|(name, _)| *name == "seed");
        let seed = seeds.last().map_or(Ok(SEED_DEFAULT), |(_, seed)| seed.parse());
        let seed = seed.map_err(|_| RequestError::Seed)?;
        Ok(Self {
            demonstration,
            arguments: demonstration.arguments(seed, parameters).map_err(RequestError::Parameter)?,
        })
    }

    /// The demonstration's name.
    pub fn name(&self) -> &'static str {
        self.demonstration.name
    }

    /// This experiment, followed by the counterpart `beside` with the same arguments.
    pub fn with_counterpart(self, beside: Option<&str>) -> Result<Vec<Self>, RequestError> {
        let Some(name) = beside else { return Ok(vec![self]) };
        let other = counterparts(self.demonstration).find(|other| other.name == name);
        let other = other.ok_or_else(|| RequestError::Counterpart(escape_line(name), self.name()))?;
        let settings = self.settings();
        Ok(vec![self, Self::new(other, settings.iter().map(|(name, value)| (*name, value.as_str())))?])
    }

    /// The seed, and the parameters that differ from their defaults.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let parameters = self.demonstration.parameters.iter();
        let changed = parameters.filter(|it| self.arguments.text(it.name) != it.default);
        let changed = changed.map(|it| (it.name, self.arguments.text(it.name).to_owned()));
        [("seed", self.arguments.seed.to_string())].into_iter().chain(changed).collect()
    }

    /// Its path in the console, with a query. Equal experiments have equal paths.
    pub fn path(&self) -> String {
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(self.settings()).finish();
        format!("/lab/{}?{query}", self.name())
    }

    /// The command that repeats it.
    pub fn command_line(&self) -> String {
        let flags = self.settings().into_iter().map(|(name, value)| {
            format!(" --{name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, shell_quote(&value))
        });
        format!("flotilla lab {}{}", self.name(), flags.collect::<String>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raft(given: &[(&str, &str)]) -> Result<DemonstrationRequest, String> {
        DemonstrationRequest::new(find_demonstration("raft").unwrap(), given.iter().copied())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_command_and_the_url_hold_what_differs_from_the_defaults() {
        let experiment = raft(&[("faults", "write, crash 1"), ("nodes", "3"), ("seed", "7")]).unwrap();
        assert_eq!(experiment.command_line(), "flotilla lab raft --seed 7 --faults 'write, crash 1'");
        let both = experiment.with_counterpart(Some("paxos")).unwrap();
        assert_eq!(both[1].path(), "/lab/paxos?seed=7&faults=write%2C+crash+1");
    }

    #[test]
    fn wrong_settings_are_refused() {
        assert!(raft(&[("seed", "-1")]).unwrap_err().to_string().starts_with("seed must be"));
        assert!(raft(&[]).unwrap().with_counterpart(Some("raft")).is_err());
    }

    #[test]
    fn defaults_are_valid_and_no_parameter_has_a_name_of_the_player() {
        for parameter in demonstrations().flat_map(|demonstration| demonstration.parameters) {
            assert_eq!(parameter.kind.check(parameter.default), Ok(()), "{}", parameter.name);
            let reserved = ["seed", "step", "all", "json", "beside", "log", "instead-of", "down"];
            assert!(!reserved.contains(&parameter.name), "{}", parameter.name);
        }
    }
}

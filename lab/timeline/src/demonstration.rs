//! A demonstration and its parameters, which become flags in the terminal and fields in the console.

use crate::timeline::Timeline;
use common::btree::CollectBTree;
use std::collections::BTreeMap;

/// Something that `flotilla lab NAME` shows.
#[derive(Clone, Copy, Debug)]
pub struct Demonstration {
    /// Its name in commands and URLs.
    pub name: &'static str,
    /// The question that it answers, in one line.
    pub summary: &'static str,
    /// What it takes besides a seed. Their limits keep every run within seconds.
    pub parameters: &'static [Parameter],
    /// Whether it changes state of the whole process, so that a node must run it in a child process.
    pub needs_own_process: bool,
    /// Equal arguments give equal timelines. It must not be called within an async runtime. The error says what to change.
    pub run: fn(&Arguments) -> Result<Timeline, String>,
}

/// A setting of a demonstration.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// Its flag without the dashes.
    pub name: &'static str,
    /// What it means, with its unit.
    pub help: &'static str,
    /// Its value unless one is given.
    pub default: &'static str,
    /// The values that it accepts.
    pub kind: ParameterKind,
}

/// The values that a parameter accepts.
#[derive(Clone, Copy, Debug)]
pub enum ParameterKind {
    /// A whole number from the first to the second.
    Integer(u64, u64),
    /// A share from 0 to this.
    Fraction(f64),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// At most 1,000 bytes, which the demonstration parses.
    Text,
}

/// A seed, and a valid value for each parameter of a demonstration.
#[derive(Clone, Debug)]
pub struct Arguments {
    /// Decides everything that is random.
    pub seed: u64,
    values: BTreeMap<&'static str, String>,
}

impl Demonstration {
    /// Checks the `given` names and values, and adds the defaults.
    ///
    /// # Errors
    /// Names the parameter that is unknown or has a wrong value.
    pub fn arguments<'a>(
        &self,
        seed: u64,
        given: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Arguments, String> {
        let mut values = self.parameters.iter().map(|it| (it.name, it.default.to_owned())).collect_map();
        for (name, value) in given {
            let parameter = self.parameters.iter().find(|parameter| parameter.name == name);
            let parameter =
                parameter.ok_or_else(|| format!("{} has no parameter {}", self.name, name.escape_debug()))?;
            parameter.kind.check(value).map_err(|rule| format!("{name} must be {rule}"))?;
            values.insert(parameter.name, value.to_owned());
        }
        Ok(Arguments { seed, values })
    }
}

impl ParameterKind {
    /// Checks a value.
    ///
    /// # Errors
    /// What the value must be.
    pub fn check(self, value: &str) -> Result<(), String> {
        let (is_valid, rule) = match self {
            Self::Integer(min, max) => (
                value.parse().is_ok_and(|value| (min..=max).contains(&value)),
                format!("a whole number from {min} to {max}"),
            ),
            Self::Fraction(max) => (
                value.parse().is_ok_and(|value| (0.0..=max).contains(&value)),
                format!("a number from 0 to {max}"),
            ),
            Self::Choice(words) => (words.contains(&value), format!("one of {}", words.join(", "))),
            Self::Text => (value.len() <= 1_000, "at most 1,000 bytes long".to_owned()),
        };
        if is_valid { Ok(()) } else { Err(rule) }
    }
}

/// Each method panics unless the demonstration has a parameter of this name and kind.
impl Arguments {
    /// The value of a choice or text.
    pub fn text(&self, name: &str) -> &str {
        &self.values[name]
    }

    /// The value of an integer.
    pub fn integer(&self, name: &str) -> u64 {
        self.text(name).parse().expect("the parameter is an integer")
    }

    /// The value of a fraction.
    pub fn fraction(&self, name: &str) -> f64 {
        self.text(name).parse().expect("the parameter is a fraction")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_arguments_are_refused_by_name() {
        const LOSS: Parameter =
            Parameter { name: "loss", help: "", default: "0.1", kind: ParameterKind::Fraction(0.5) };
        let demonstration = Demonstration {
            name: "gossip",
            summary: "",
            parameters: &[LOSS],
            needs_own_process: false,
            run: |_| Ok(Timeline::default()),
        };
        let loss = |given: &[(&'static str, &'static str)]| {
            Ok::<_, String>(demonstration.arguments(1, given.to_vec())?.fraction("loss"))
        };
        assert_eq!([loss(&[]), loss(&[("loss", "0.5")])], [Ok(0.1), Ok(0.5)]);
        assert_eq!(loss(&[("loss", "NaN")]).unwrap_err(), "loss must be a number from 0 to 0.5");
        assert_eq!(loss(&[("los", "0")]).unwrap_err(), "gossip has no parameter los");
    }
}

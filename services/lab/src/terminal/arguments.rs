//! The command lines of the demonstrations, built from their parameters, and that of `flotilla lab replay`.

use crate::output_flags::OutputFlags;
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, Subcommand};
use lab_library::{SEED_DEFAULT, counterparts, demonstrations, find_demonstration};
use lab_timeline::{Demonstration, Parameter, ParameterKind};
use std::path::PathBuf;

// Not a doc comment, which would replace the help of each command that includes these flags.
#[derive(Args)]
pub(super) struct ViewArgs {
    /// Print the whole story as plain text, as happens without a terminal
    #[arg(long)]
    pub(super) all: bool,
    /// Begin at this step; without a terminal, print only this step
    #[arg(long, value_name = "N", conflicts_with = "all")]
    pub(super) step: Option<usize>,
    #[command(flatten)]
    pub(super) output: OutputFlags,
}

#[derive(Args)]
pub(crate) struct ReplayArgs {
    /// A timeline, as `--output json` or the simulator's `--timeline` writes it
    pub(super) file: PathBuf,
    #[command(flatten)]
    pub(super) view: ViewArgs,
}

/// One subcommand for each demonstration.
pub(crate) struct DemonstrationArgs {
    pub(super) demonstration: &'static Demonstration,
    /// The seed and the parameters that were given.
    pub(super) settings: Vec<(&'static str, String)>,
    pub(super) beside: Option<String>,
    pub(super) view: ViewArgs,
}

impl Subcommand for DemonstrationArgs {
    fn augment_subcommands(lab: Command) -> Command {
        lab.subcommands(demonstrations().map(define_command))
    }

    fn augment_subcommands_for_update(lab: Command) -> Command {
        Self::augment_subcommands(lab)
    }

    fn has_subcommand(name: &str) -> bool {
        find_demonstration(name).is_some()
    }
}

impl FromArgMatches for DemonstrationArgs {
    fn from_arg_matches(lab: &ArgMatches) -> Result<Self, clap::Error> {
        let found = lab.subcommand().and_then(|(name, matches)| Some((find_demonstration(name)?, matches)));
        let (demonstration, matches) = found.ok_or_else(|| clap::Error::new(ErrorKind::InvalidSubcommand))?;
        let value = |name: &str| matches.get_one::<String>(name).cloned();
        let names = demonstration.parameters.iter().map(|parameter| parameter.name).chain(["seed"]);
        Ok(Self {
            demonstration,
            settings: names.filter_map(|name| Some((name, value(name)?))).collect(),
            beside: counterparts(demonstration).next().and_then(|_| value("beside")),
            view: ViewArgs::from_arg_matches(matches)?,
        })
    }

    fn update_from_arg_matches(&mut self, lab: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(lab)?;
        Ok(())
    }
}

fn define_command(demonstration: &'static Demonstration) -> Command {
    let seed =
        format!("Decides everything that is random; equal seeds give equal runs [default: {SEED_DEFAULT}]");
    let others = Vec::from_iter(counterparts(demonstration).map(|other| other.name));
    let beside = (!others.is_empty()).then(|| {
        let flag = Arg::new("beside").long("beside").value_name("NAME");
        flag.value_parser(others).help("Show another demonstration with the same settings beside this one")
    });
    let command = Command::new(demonstration.name)
        .next_help_heading("Settings")
        .args(demonstration.parameters.iter().map(define_flag))
        .arg(Arg::new("seed").long("seed").value_name("N").help(seed))
        .next_help_heading("Output")
        .args(beside);
    let example = format!("Example:\n  flotilla lab {} --seed 2", demonstration.name);
    ViewArgs::augment_args(command).about(demonstration.summary).after_long_help(example)
}

fn define_flag(parameter: &'static Parameter) -> Arg {
    let mut letters = parameter.help.chars();
    let help: String = letters.next().iter().flat_map(|first| first.to_uppercase()).chain(letters).collect();
    let flag = Arg::new(parameter.name).long(parameter.name);
    let flag = if parameter.default.is_empty() { flag } else { flag.default_value(parameter.default) };
    match parameter.kind {
        ParameterKind::Integer(min, max) => flag.value_name("N").help(format!("{help} ({min} to {max})")),
        ParameterKind::Fraction(max) => flag.value_name("SHARE").help(format!("{help} (0 to {max})")),
        ParameterKind::Choice(words) => flag.value_name("CHOICE").value_parser(words.to_vec()).help(help),
        ParameterKind::Text => flag.value_name("TEXT").help(help),
    }
}

//! The flags that choose between text and JSON.

use serde::Serialize;
use service_cli::Failure;
use service_cli::output::OutputFormat;
use service_cli::terminal::{print_data, print_text};
use std::process::ExitCode;

// Not a doc comment, which would replace the help of each command that includes these flags.
#[derive(clap::Args, Clone, Copy, Default)]
pub(crate) struct OutputFlags {
    /// The output format
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t)]
    output: OutputFormat,
    /// Short for --output json
    #[arg(long)]
    json: bool,
}

impl OutputFlags {
    pub(crate) fn is_json(self) -> bool {
        self.json || self.output == OutputFormat::Json
    }

    /// Prints `text`, or a line of JSON for each of `items`.
    pub(crate) fn print(
        self,
        text: &str,
        items: impl IntoIterator<Item = impl Serialize>,
    ) -> Result<ExitCode, Failure> {
        match self.is_json() {
            true => items.into_iter().try_for_each(print_json)?,
            false => print_text(text)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

pub(crate) fn print_json(item: impl Serialize) -> Result<(), Failure> {
    print_data(&(serde_json::to_string(&item).map_err(Failure::from_error)? + "\n"))
}

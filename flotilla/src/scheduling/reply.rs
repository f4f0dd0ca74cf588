//! How the `schedule` commands answer: results on stdout, notes on stderr, and the reason for a failure.

use crate::escape;
use crate::kv::Failure;
use crate::output::{is_closed_pipe, write_stderr, write_text};
use client::{Code, Error};
use std::io;

/// Why nothing was done, for people.
#[derive(Debug)]
pub(super) struct Refusal(pub(super) String);

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self(match error {
            // All that can be missing here.
            Error::NotFound => "there is no such schedule; `flotilla schedule` lists them".to_owned(),
            Error::Rejected { code: Code::BadRequest | Code::NotFound, message } => escape::line(message),
            error => Failure::from(error).to_string(),
        })
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self(failure.to_string())
    }
}

/// Prints `text`, which brings its own line ends.
pub(super) fn print(text: &str) -> Result<(), Refusal> {
    written(write_text(text))
}

/// Prints one line on stderr.
pub(super) fn note(line: &str) -> Result<(), Refusal> {
    written(write_stderr(&format!("{}\n", escape::line(line))))
}

/// A reader that has gone is no reason to leave a change half done.
fn written(result: io::Result<()>) -> Result<(), Refusal> {
    match result {
        Err(error) if !is_closed_pipe(&error) => Err(Refusal(format!("cannot write the output: {error}"))),
        _ => Ok(()),
    }
}

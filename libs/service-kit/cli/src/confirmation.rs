//! Shows what a command would discard, and asks. Every command asks through [`confirm_loss`].

use crate::escape::escape_line;
use crate::failure::Failure;
use crate::output::write_stderr;
use proto::ProblemCode;
use serde_json::Value;
use std::io::{self, BufRead, IsTerminal};

/// Shows `listing` and `loss` on stderr, and asks whether to go on. A command that was given `--yes` does not call it.
///
/// `loss` is one lowercase sentence, such as "this deletes the space billing with all its keys". `listing` is empty, or whole lines
/// with the details, which are shown without a terminal too.
///
/// # Errors
/// [`Failure::Usage`] without a terminal, and [`Failure::Failed`] unless the answer is `y` or `yes`.
pub async fn confirm_loss(loss: &str, listing: &str) -> Result<(), Failure> {
    let cannot_ask = |error: io::Error| Failure::Failed(format!("cannot ask: {error}"));
    write_stderr(listing).map_err(cannot_ask)?;
    require_terminal(loss)?;
    write_stderr(&format!("{}\nContinue? [y/N] ", escape_line(loss))).map_err(cannot_ask)?;
    let answer = common::task::spawn_blocking(|| read_agreement(io::stdin().lock()));
    if answer.await.map_err(Failure::from_error)?.map_err(cannot_ask)? {
        Ok(())
    } else {
        Err(Failure::Failed("nothing was changed".to_owned()))
    }
}

/// Fails as [`confirm_loss`] does without a terminal, for a command that can tell before it does any work.
pub fn require_terminal(loss: &str) -> Result<(), Failure> {
    if io::stdin().is_terminal() && io::stderr().is_terminal() {
        return Ok(());
    }
    Err(Failure::Usage(format!("{}: say --yes, since there is no terminal to ask on", escape_line(loss))))
}

impl Failure {
    /// [`Unconfirmed`](Self::Unconfirmed), if that is what a node's problem document says.
    pub fn from_unconfirmed_loss(problem: &Value) -> Option<Self> {
        if problem["code"] != ProblemCode::ConfirmationRequired.name() {
            return None;
        }
        let loss = escape_line(problem["loss"].as_str()?);
        let id = problem["confirmation"]
            .as_str()
            .filter(|id| id.bytes().all(|byte| byte.is_ascii_alphanumeric()))?;
        Some(Self::Unconfirmed { loss, confirmation: id.to_owned() })
    }
}

fn read_agreement(mut input: impl BufRead) -> io::Result<bool> {
    let mut answer = String::new();
    input.read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a plain yes agrees: an empty line and the end of the input do not.
    #[test]
    fn only_yes_agrees() {
        for answer in ["y\n", " YES\r\n"] {
            assert!(read_agreement(answer.as_bytes()).unwrap(), "{answer}");
        }
        for answer in ["", "\n", "n\ny\n", "yes, but\n"] {
            assert!(!read_agreement(answer.as_bytes()).unwrap(), "{answer}");
        }
    }
}

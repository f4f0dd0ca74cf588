//! What this process shows to the nodes that it asks: said once, in `main`, for all that asks them.
//!
//! A token never stands on a command line, where every user of the machine can read it: it comes from a file or the
//! environment.

use crate::error::Error;
use crate::ownership::read_hint;
use client::Credentials;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// What is said of a file without a token: a shell empties it before the command runs whose output goes there.
const EMPTY: &str = "the file is empty, as `> FILE` leaves it before a command runs; --to FILE has commands write tokens themselves";

/// What some editors begin a text with.
const BYTE_ORDER_MARK: char = '\u{feff}';

const QUOTES: [char; 5] = ['"', '\'', '`', '“', '”'];

/// A file with more is not one of a token.
const FILE_BYTES_MAX: u64 = 4 << 10;

static OWN: OnceLock<Credentials> = OnceLock::new();

/// The file of the certificate authority that [`OWN`] trusts.
static CA_FILE: OnceLock<PathBuf> = OnceLock::new();

/// Whether the environment holds a token.
static IS_IN_ENVIRONMENT: OnceLock<bool> = OnceLock::new();

/// What the command line and the environment say of them.
#[derive(Debug, Default)]
pub(crate) struct Said {
    /// The file of a token, from the command line or the environment.
    pub(crate) token_file: Option<PathBuf>,
    /// The token itself, from the environment; a file on the command line goes before it.
    pub(crate) token: Option<Secret>,
    /// Who signs the nodes' certificates.
    pub(crate) ca_file: Option<PathBuf>,
}

/// A text that is not shown.
pub(crate) struct Secret(pub(crate) String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("…")
    }
}

/// Those of this process.
pub(crate) fn own() -> Credentials {
    OWN.get().cloned().unwrap_or_default()
}

/// The file that `--ca-file` or `FLOTILLA_CA_FILE` names.
pub(crate) fn ca_file() -> Option<&'static Path> {
    CA_FILE.get().map(PathBuf::as_path)
}

/// Whether programs that this process starts find a token in `FLOTILLA_TOKEN`.
pub(crate) fn are_inherited() -> bool {
    IS_IN_ENVIRONMENT.get().copied().unwrap_or_default()
}

/// Takes them from where they are said to be, for the rest of this process.
pub(crate) fn take(said: Said) -> Result<(), Error> {
    let inherited = said.token.map(|Secret(token)| token).filter(|token| !is_number(token));
    IS_IN_ENVIRONMENT.set(inherited.is_some()).expect("credentials are said once");
    let wrong = |error: client::Error| Error::Usage(error.to_string());
    let mut credentials = Credentials::default();
    if let Some(file) = &said.token_file {
        let refused = |error: client::Error| Error::Usage(format!("{}: {error}", file.display()));
        credentials = credentials.with_token(&read_token(file)?).map_err(refused)?;
    } else if let Some(token) = inherited {
        let token = bare(&token).map_err(|why| Error::Usage(format!("FLOTILLA_TOKEN: {why}")))?;
        credentials = credentials.with_token(token).map_err(wrong)?;
    }
    if let Some(file) = &said.ca_file {
        credentials = credentials.with_authority(file).map_err(wrong)?;
        CA_FILE.set(file.clone()).expect("credentials are said once");
    }
    OWN.set(credentials).expect("credentials are said once");
    Ok(())
}

/// Whether this is what `flotilla lock` tells its program in the same variable, and no token.
fn is_number(text: &str) -> bool {
    text.trim().bytes().all(|byte| byte.is_ascii_digit())
}

/// The token that stands in a file.
pub(crate) fn read_token(file: &Path) -> Result<String, Error> {
    let refuse = |why: String| Error::Usage(format!("cannot read the token in {}: {why}", file.display()));
    let mut text = String::new();
    let opened = File::open(file).map_err(|error| refuse(format!("{error}{}", read_hint(file))))?;
    let read = opened.take(FILE_BYTES_MAX).read_to_string(&mut text);
    read.map_err(|error| refuse(error.to_string()))?;
    match bare(&text) {
        Ok("") => Err(refuse(EMPTY.to_owned())),
        Ok(token) => Ok(token.to_owned()),
        Err(why) => Err(refuse(why.to_owned())),
    }
}

/// A token without what editors put around it: white space, and a byte order mark. Quotes are refused, for only a shell takes them
/// away.
fn bare(text: &str) -> Result<&str, &'static str> {
    let token = text.trim_start_matches(BYTE_ORDER_MARK).trim();
    match token.starts_with(QUOTES) || token.ends_with(QUOTES) {
        true => Err("the token stands in quotes: leave them out"),
        false => Ok(token),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file that was emptied is told as what it is.
    #[test]
    fn an_emptied_file_is_told() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let error = read_token(file.path()).expect_err("it is empty").to_string();
        assert!(error.contains("the file is empty") && error.contains("--to FILE"), "{error}");
    }

    /// A token is found behind a byte order mark; one in quotes is told as that, with its file.
    #[test]
    fn tokens_are_bare() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let read = |text: &str| {
            std::fs::write(file.path(), text).expect("written");
            read_token(file.path()).map_err(|error| error.to_string())
        };
        assert_eq!(read("\u{feff}fl_a_01\r\n"), Ok("fl_a_01".to_owned()));
        for quoted in ["\"fl_a_01\"\n", "'fl_a_01'", "\u{feff}“fl_a_01”"] {
            let why = read(quoted).expect_err(quoted);
            let file = file.path().display().to_string();
            assert!(why.contains("quotes") && why.contains(&file) && !why.contains("fl_a"), "{why}");
        }
    }

    /// A command that runs under a lock does not show nodes the lock's number.
    #[test]
    fn numbers_are_no_tokens() {
        assert!(is_number("7") && is_number("120\n"));
        assert!(!is_number("fl_7_0123") && !is_number("7a"));
    }
}

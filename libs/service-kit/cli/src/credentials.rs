//! The token and the certificate authority with which this process connects to nodes. `main` loads them once.
//!
//! A token comes from a file or the environment, never from the command line, which every local user can read.

use crate::failure::Failure;
use crate::invocation::GlobalFlagsAndEnv;
use client::Credentials;
use common::text::read_text_file;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The error for an empty token file, usually caused by shell redirection.
const EMPTY: &str = "the file is empty, as `> FILE` leaves it before a command runs; --to FILE has commands write tokens themselves";

/// Some editors start a file with this.
const BYTE_ORDER_MARK: char = '\u{feff}';

const QUOTES: [char; 5] = ['"', '\'', '`', '“', '”'];

/// Read limit for a token file.
const FILE_BYTES_MAX: usize = 4 << 10;

static LOADED: OnceLock<ProcessCredentials> = OnceLock::new();

/// How this process reaches the cluster.
struct ProcessCredentials {
    credentials: Credentials,
    token: Option<String>,
    ca_file: Option<PathBuf>,
    is_token_in_environment: bool,
    /// The value of `FLOTILLA_NODES`.
    nodes: Option<String>,
}

/// The credentials of this process.
pub fn process_credentials() -> Credentials {
    LOADED.get().map(|loaded| loaded.credentials.clone()).unwrap_or_default()
}

/// The token of this process, for a protocol that takes it as a password.
pub fn process_token() -> Option<&'static str> {
    LOADED.get()?.token.as_deref()
}

/// The file that `--ca-file` or `FLOTILLA_CA_FILE` names.
pub fn ca_file() -> Option<&'static Path> {
    LOADED.get()?.ca_file.as_deref()
}

/// Whether programs that this process starts find a token in `FLOTILLA_TOKEN`.
pub fn is_token_inherited() -> bool {
    LOADED.get().is_some_and(|loaded| loaded.is_token_in_environment)
}

pub(crate) fn environment_nodes() -> Option<&'static str> {
    LOADED.get()?.nodes.as_deref()
}

/// Loads the credentials for the rest of this process. A flag overrides its variable, and a token's file overrides the token.
pub fn load_credentials(invocation: &GlobalFlagsAndEnv) -> Result<(), Failure> {
    let file = |flag: &Option<PathBuf>, name| flag.clone().or(invocation.env_var(name).map(PathBuf::from));
    let inherited = invocation.env_var("FLOTILLA_TOKEN").filter(|token| !is_fencing_token(token));
    let wrong = |error: client::Error| Failure::Usage(error.to_string());
    let (mut credentials, mut token) = (Credentials::default(), None);
    if let Some(file) = file(&invocation.token_file, "FLOTILLA_TOKEN_FILE") {
        let refused = |error: client::Error| Failure::Usage(format!("{}: {error}", file.display()));
        credentials = credentials.with_token(token.insert(read_token(&file)?).as_str()).map_err(refused)?;
    } else if let Some(text) = inherited {
        let text = trim_token(text).map_err(|why| Failure::Usage(format!("FLOTILLA_TOKEN: {why}")))?;
        credentials = credentials.with_token(token.insert(text.to_owned()).as_str()).map_err(wrong)?;
    }
    let ca_file = file(&invocation.ca_file, "FLOTILLA_CA_FILE");
    if let Some(file) = &ca_file {
        credentials = credentials.with_authority(file).map_err(wrong)?;
    }
    let nodes = invocation.env_var("FLOTILLA_NODES").map(str::to_owned);
    let loaded = ProcessCredentials {
        credentials,
        token,
        ca_file,
        is_token_in_environment: inherited.is_some(),
        nodes,
    };
    assert!(LOADED.set(loaded).is_ok(), "credentials are loaded once");
    Ok(())
}

/// Whether this is the fencing token that `flotilla lock` passes in the same variable, not an access token.
fn is_fencing_token(text: &str) -> bool {
    text.trim().bytes().all(|byte| byte.is_ascii_digit())
}

/// Reads the token from a file.
pub fn read_token(file: &Path) -> Result<String, Failure> {
    let refuse = |why: String| Failure::Usage(format!("cannot read the token in {}: {why}", file.display()));
    let text = read_text_file(file, FILE_BYTES_MAX)
        .map_err(|error| refuse(format!("{error}{}", permission_hint(file))))?;
    match trim_token(&text) {
        Ok("") => Err(refuse(EMPTY.to_owned())),
        Ok(token) => Ok(token.to_owned()),
        Err(why) => Err(refuse(why.to_owned())),
    }
}

/// Says who must own `file` if this process may not read it; empty otherwise. The text continues an error message.
pub fn permission_hint(file: &Path) -> String {
    if access(file, Access::READ_OK) != Err(Errno::ACCESS) {
        return String::new();
    }
    let own = rustix::process::geteuid().as_raw();
    match file.metadata() {
        Ok(metadata) => format!(
            "; user {} owns the file and this process runs as user {own}: chown {own} {}",
            metadata.uid(),
            file.display()
        ),
        Err(_) => format!("; this process runs as user {own}, who may not enter the file's directory"),
    }
}

/// Strips whitespace and a byte order mark from a token. Rejects quotes, which only a shell removes.
fn trim_token(text: &str) -> Result<&str, &'static str> {
    let token = text.trim_start_matches(BYTE_ORDER_MARK).trim();
    match token.starts_with(QUOTES) || token.ends_with(QUOTES) {
        true => Err("the token is in quotes: remove them"),
        false => Ok(token),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An empty file gets a specific error.
    #[test]
    fn an_emptied_file_is_told() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let error = read_token(file.path()).expect_err("it is empty").to_string();
        assert!(error.contains("the file is empty") && error.contains("--to FILE"), "{error}");
    }

    /// A byte order mark is skipped; a quoted token is rejected, naming its file.
    #[test]
    fn tokens_are_bare() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let read = |text: &str| {
            std::fs::write(file.path(), text).expect("written");
            read_token(file.path()).map_err(|error| error.to_string())
        };
        assert_eq!(read("\u{feff}fl_a_01\r\n"), Ok("fl_a_01".to_owned()));
        assert_eq!(read("f\0l\0_\0a\0\r\0\n\0"), Ok("fl_a".to_owned()));
        for quoted in ["\"fl_a_01\"\n", "'fl_a_01'", "\u{feff}“fl_a_01”"] {
            let why = read(quoted).expect_err(quoted);
            let file = file.path().display().to_string();
            assert!(why.contains("quotes") && why.contains(&file) && !why.contains("fl_a"), "{why}");
        }
    }

    /// A lock's fencing token is not sent as an access token.
    #[test]
    fn numbers_are_no_tokens() {
        assert!(is_fencing_token("7") && is_fencing_token("120\n"));
        assert!(!is_fencing_token("fl_7_0123") && !is_fencing_token("7a"));
    }
}

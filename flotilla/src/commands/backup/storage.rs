//! Turns a command's arguments and variables into a [`BackupPath`]. Secrets never come from the command line, which all users can read.

use crate::commands::backup_error::into_failure;
use crate::commands::observer::TerminalObserver;
use common::text::read_text_file;
use flotilla_backup::{BackupPath, PASSPHRASE_FILE_VARIABLE, PASSPHRASE_VARIABLE, S3_VARIABLES};
use service_cli::Failure;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

const PASSPHRASE_BYTES_MAX: usize = 4 << 10;

static ENVIRONMENT: OnceLock<BTreeMap<&str, String>> = OnceLock::new();

// The flags of every command that reads or writes a backup. A doc comment would replace that command's description.
#[derive(Debug, clap::Args)]
pub(crate) struct StorageArgs {
    /// A file with the passphrase that encrypts the backup; FLOTILLA_BACKUP_PASSPHRASE may hold the passphrase itself
    /// [env: FLOTILLA_BACKUP_PASSPHRASE_FILE]
    #[arg(long, value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
}

impl StorageArgs {
    /// Takes the variables of this process from `main`.
    pub(crate) fn load_environment(read: impl Fn(&str) -> Option<String>) {
        let names = S3_VARIABLES.into_iter().chain([PASSPHRASE_VARIABLE, PASSPHRASE_FILE_VARIABLE]);
        ENVIRONMENT.get_or_init(|| names.filter_map(|name| Some((name, read(name)?))).collect());
    }

    /// The folder at a local path or an `s3://` address, with the passphrase.
    pub(crate) fn resolve(&self, address: &Path) -> Result<BackupPath, Failure> {
        let passphrase = self.read_passphrase()?;
        Ok(resolve_address(address)?.with_passphrase(passphrase))
    }

    fn read_passphrase(&self) -> Result<Option<String>, Failure> {
        let file = self.passphrase_file.as_deref().or(variable(PASSPHRASE_FILE_VARIABLE).map(Path::new));
        let text = match (file, variable(PASSPHRASE_VARIABLE)) {
            (Some(file), _) => read_text_file(file, PASSPHRASE_BYTES_MAX).map_err(|error| {
                Failure::Usage(format!("cannot read the passphrase in \"{}\": {error}", file.display()))
            })?,
            (None, Some(text)) => text.to_owned(),
            (None, None) => return Ok(None),
        };
        match text.trim_end_matches(['\r', '\n']) {
            // A secret that failed to load must not turn encryption off.
            "" => Err(Failure::Usage("the backup's passphrase is empty".into())),
            text => Ok(Some(text.to_owned())),
        }
    }
}

fn variable(name: &str) -> Option<&'static str> {
    ENVIRONMENT.get()?.get(name).map(String::as_str)
}

/// As [`StorageArgs::resolve`], without a passphrase.
pub(crate) fn resolve_address(address: &Path) -> Result<BackupPath, Failure> {
    flotilla_backup::resolve_address(address, &variable, Arc::new(TerminalObserver::default()))
        .map_err(into_failure)
}

//! Turns a command's arguments and variables into a [`BackupPath`]. Secrets never come from the command line, which all users can read.

use super::encryption::Passphrase;
use super::path::BackupPath;
use super::s3::{self, S3Bucket, S3Endpoint};
use common::text::read_text_file;
use service_cli::Failure;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

const PASSPHRASE: &str = "FLOTILLA_BACKUP_PASSPHRASE";
const PASSPHRASE_FILE: &str = "FLOTILLA_BACKUP_PASSPHRASE_FILE";
const PASSPHRASE_BYTES_MAX: usize = 4 << 10;

static ENVIRONMENT: OnceLock<BTreeMap<&str, String>> = OnceLock::new();

// The flags of every command that reads or writes a backup. A doc comment would replace that command's description.
#[derive(Debug, clap::Args)]
pub(crate) struct StorageArgs {
    /// A file with the passphrase that encrypts the backup; FLOTILLA_BACKUP_PASSPHRASE may hold the passphrase itself
    /// [env: FLOTILLA_BACKUP_PASSPHRASE_FILE]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

impl StorageArgs {
    /// Takes the variables of this process from `main`.
    pub(crate) fn load_environment(read: impl Fn(&str) -> Option<String>) {
        let names = s3::VARIABLES.into_iter().chain([PASSPHRASE, PASSPHRASE_FILE]);
        ENVIRONMENT.get_or_init(|| names.filter_map(|name| Some((name, read(name)?))).collect());
    }

    /// The folder at a local path or an `s3://` address, with the passphrase.
    pub(crate) fn resolve(&self, address: &Path) -> Result<BackupPath, Failure> {
        Ok(BackupPath { passphrase: self.read_passphrase()?.map(Arc::new), ..resolve_address(address)? })
    }

    fn read_passphrase(&self) -> Result<Option<Passphrase>, Failure> {
        let file = self.passphrase_file.as_deref().or(variable(PASSPHRASE_FILE).map(Path::new));
        let text = match (file, variable(PASSPHRASE)) {
            (Some(file), _) => read_text_file(file, PASSPHRASE_BYTES_MAX).map_err(|error| {
                Failure::Usage(format!("cannot read the passphrase in \"{}\": {error}", file.display()))
            })?,
            (None, Some(text)) => text.to_owned(),
            (None, None) => return Ok(None),
        };
        match text.trim_end_matches(['\r', '\n']) {
            // A secret that failed to load must not turn encryption off.
            "" => Err(Failure::Usage("the backup's passphrase is empty".into())),
            text => Ok(Some(Passphrase::new(text.to_owned()))),
        }
    }
}

fn variable(name: &str) -> Option<&'static str> {
    ENVIRONMENT.get()?.get(name).map(String::as_str)
}

/// As [`StorageArgs::resolve`], without a passphrase.
pub(super) fn resolve_address(address: &Path) -> Result<BackupPath, Failure> {
    let endpoint = bucket_name(address)?.map(|name| S3Endpoint::from_variables(name, variable)).transpose();
    let endpoint =
        endpoint.map_err(|why| Failure::Usage(format!("cannot use {}: {why}", address.display())))?;
    Ok(BackupPath { bucket: endpoint.map(|endpoint| Arc::new(S3Bucket::new(endpoint))), ..address.into() })
}

/// The bucket of an `s3://` address; `None` for a local path. Refuses whatever is not meant as the name of a folder.
pub(super) fn bucket_name(address: &Path) -> Result<Option<&str>, Failure> {
    let refuse = |why: &str| Err(Failure::Usage(why.to_owned()));
    let text = address.to_string_lossy();
    if text == "-" {
        return refuse(
            "a backup is a folder or an s3:// address, and cannot be piped; `flotilla kv export` writes to stdout",
        );
    }
    let has_scheme = text.split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/'));
    if !has_scheme && !text.starts_with("s3:") {
        return Ok(None);
    }
    let rest = address
        .to_str()
        .and_then(|text| text.strip_prefix("s3://"))
        .unwrap_or_default()
        .trim_end_matches('/');
    let bucket = rest.split('/').next().unwrap_or_default();
    let is_valid = bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        && rest.split('/').all(|part| {
            !["", ".", ".."].contains(&part) && !part.contains(|c: char| c == '?' || c.is_control())
        });
    // The address is not repeated, since it may hold a password.
    if is_valid {
        Ok(Some(bucket))
    } else {
        refuse(
            "expected a folder or s3://BUCKET/PATH; AWS_ENDPOINT_URL and other variables name the store and its keys",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pipe, another scheme or a mistyped address never becomes a local folder, and no address carries credentials.
    #[test]
    fn addresses_are_not_mistaken_for_folders() {
        let bucket = |text: &'static str| bucket_name(Path::new(text)).ok();
        assert_eq!(["s3://b", "s3://b/", "s3://b/é x/y/"].map(bucket), [Some(Some("b")); 3]);
        assert_eq!(["./-", "03:00", "./s3://b"].map(bucket), [Some(None); 3]);
        for wrong in [
            "-",
            "s3:/b",
            "S3://b",
            "gs://b",
            "s3://",
            "s3:///x",
            "s3://b//x",
            "s3://b/..",
            "s3://k:s@b/x",
            "s3://b/x?key=s",
        ] {
            assert_eq!(bucket(wrong), None, "{wrong}");
        }
    }
}

//! Turns a local path or an `s3://` address into a [`BackupPath`].

use super::path::BackupPath;
use super::s3::{S3Bucket, S3Endpoint};
use crate::error::{Error, Result};
use crate::observer::Observer;
use common::path::check_local_path;
use std::path::Path;
use std::sync::Arc;

/// The folder at `address`, without a passphrase. For a bucket, `variable` yields the values of [`S3_VARIABLES`](crate::S3_VARIABLES).
pub fn resolve_address<'a>(
    address: &Path,
    variable: &dyn Fn(&str) -> Option<&'a str>,
    observer: Arc<dyn Observer>,
) -> Result<BackupPath> {
    let endpoint = bucket_name(address)?.map(|name| S3Endpoint::from_variables(name, variable)).transpose();
    let endpoint =
        endpoint.map_err(|why| Error::Invalid(format!("cannot use {}: {why}", address.display())))?;
    Ok(BackupPath {
        bucket: endpoint.map(|endpoint| Arc::new(S3Bucket::new(endpoint, observer))),
        ..address.into()
    })
}

/// The bucket of an `s3://` address; `None` for a local path. Refuses whatever is not meant as the name of a folder.
pub fn bucket_name(address: &Path) -> Result<Option<&str>> {
    let refuse = |why: &str| Err(Error::Invalid(why.to_owned()));
    let text = address.to_string_lossy();
    if text == "-" {
        return refuse(
            "a backup is a folder or an s3:// address, and cannot be piped; `flotilla kv export` writes to stdout",
        );
    }
    if !text.starts_with("s3:") {
        return match check_local_path(address) {
            Ok(()) => Ok(None),
            Err(why) => refuse(&format!("expected a folder or s3://BUCKET/PATH, but {why}")),
        };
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
            "root@nas:backups",
            "b2:bucket:path",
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

//! Which files a caller may reach. Every interface to files asks here, after it has checked its own service.
//!
//! A token with scopes such as `--keys files/photos/2026/` reaches only the files below them. A token without such a scope
//! reaches all files if it covers all keys or a service for files, and none otherwise.

use crate::caller::{Caller, PermissionTarget};
use crate::forbidden_message::{describe_token_limits, display_key};
use crate::grant::Grant;
use proto::{Code, Error, Right};

/// The name that stands for files in a key scope.
const FILES_SCOPE: &str = "files";

/// The services that serve files.
const FILE_SERVICES: [&str; 3] = ["files", "s3", "tftp"];

impl Caller {
    /// Checks that the caller has the right `needs` for a file, or for all files with a prefix. `path` is `bucket/key`;
    /// `bucket` and `bucket/` both mean the whole bucket, and the empty path means all files.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_access_file(&self, needs: Right, path: &str) -> Result<(), Error> {
        self.may(needs, PermissionTarget::Anything)?;
        let (bucket, key) = split_path(path);
        let verb = if needs == Right::Read { "read" } else { "write" };
        self.check_file_scopes(
            |(scope_bucket, prefix)| scope_bucket == bucket && key.starts_with(prefix),
            || format!("{verb} {FILES_SCOPE}/{}", display_key(path.as_bytes())),
        )
    }

    /// Checks that the caller may read some files of `bucket`, and may therefore know that it exists.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_see_bucket(&self, bucket: &str) -> Result<(), Error> {
        self.may(Right::Read, PermissionTarget::Anything)?;
        self.check_file_scopes(
            |(scope_bucket, _)| scope_bucket == bucket,
            || format!("see the bucket {}", display_key(bucket.as_bytes())),
        )
    }

    fn check_file_scopes(
        &self,
        covers: impl Fn((&str, &str)) -> bool,
        action: impl FnOnce() -> String,
    ) -> Result<(), Error> {
        let Self::Holder(holder) = self else { return Ok(()) };
        let grant = &holder.grant;
        if covers_all_files(grant) || grant.prefixes_in(FILES_SCOPE).map(split_path).any(covers) {
            return Ok(());
        }
        let why =
            format!("the token {} may not {}: {}", holder.token, action(), describe_token_limits(grant));
        Err(Error::new(Code::Forbidden, why))
    }
}

fn covers_all_files(grant: &Grant) -> bool {
    let has_file_scope = grant.prefixes_in(FILES_SCOPE).next().is_some();
    grant.covers_key_prefix(FILES_SCOPE, b"")
        || (!has_file_scope && FILE_SERVICES.iter().any(|service| grant.covers_service(service)))
}

/// Buckets are compared whole, so that the scope `files/app` does not reach the bucket `app-secrets`.
fn split_path(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Role, Token, TokenHolder};
    use std::sync::Arc;

    fn holder(role: Role, keys: &[&str], services: &[&str]) -> Caller {
        let keys = keys.iter().map(|keys| keys.parse().expect("keys")).collect();
        let services = services.iter().map(|name| (*name).to_owned()).collect();
        let (grant, digest) = (Grant { role, keys, services }, Token::new("t", [0; 32]).digest());
        Caller::Holder(Arc::new(TokenHolder { token: "t".into(), grant, digest }))
    }

    /// A token with file scopes reaches only those, whatever services it covers.
    #[test]
    fn scopes_limit_files() {
        let caller = holder(Role::Write, &["files/app", "files/photos/2026/"], &["s3"]);
        for path in ["app", "app/", "app/a", "photos/2026/", "photos/2026/a"] {
            assert_eq!(caller.may_access_file(Right::Write, path), Ok(()), "{path}");
        }
        for path in ["", "ap", "app-secrets/a", "photos", "photos/", "photos/2026", "photos/2025/a"] {
            assert_eq!(
                caller.may_access_file(Right::Read, path).unwrap_err().code,
                Code::Forbidden,
                "{path}"
            );
        }
        let sees = ["app", "photos", "photo", "app-secrets"].map(|name| caller.may_see_bucket(name).is_ok());
        assert_eq!(sees, [true, true, false, false]);
    }

    /// Without a file scope, a token reaches all files or none; its role still applies.
    #[test]
    fn other_tokens_reach_all_files_or_none() {
        for (keys, services, is_allowed) in [
            (&[][..], &[][..], true),
            (&["*"], &["mapreduce"], true),
            (&["files"], &[], true),
            (&["app"], &["s3"], true),
            (&["app"], &[], false),
            (&[], &["chat"], false),
        ] {
            let caller = holder(Role::Read, keys, services);
            assert_eq!(
                caller.may_access_file(Right::Read, "b/k").is_ok(),
                is_allowed,
                "{keys:?} {services:?}"
            );
            assert_eq!(caller.may_see_bucket("b").is_ok(), is_allowed, "{keys:?} {services:?}");
            assert!(caller.may_access_file(Right::Write, "b/k").is_err());
        }
        assert_eq!(Caller::Nobody.may_see_bucket("b").unwrap_err().code, Code::Unauthorized);
        assert_eq!(Caller::Anybody.may_access_file(Right::Write, "b/k"), Ok(()));
    }

    /// The spaces behind files are closed to a token for some files, and only admins and nodes write to them.
    #[test]
    fn the_spaces_of_files_are_no_back_door() {
        for space in ["flotilla-chunks", "flotilla-files"] {
            let keys = PermissionTarget::SomeKeys(space);
            assert!(holder(Role::Write, &["files"], &["files", "s3"]).may(Right::Read, keys).is_err());
            assert!(holder(Role::Write, &[], &[]).may(Right::Write, keys).is_err());
        }
    }
}

//! Which files a caller may reach. Every interface to files asks here, after it has checked its own service.
//!
//! A token with scopes such as `--keys files/photos/2026/` reaches only the files below them. A token without such a scope
//! reaches all files if it covers all keys or a service for files, and none otherwise.

use crate::caller::Caller;
use crate::forbidden_message::display_key;
use crate::resource_scope::FILES;
use crate::scoped_resource::ScopedResource;
use crate::token_role::ResourceAction;
use proto::{Error, Right};

impl Caller {
    /// Checks that the caller has the right `needs` for a file, or for all files with a prefix. `path` is `bucket/key`;
    /// `bucket` and `bucket/` both mean the whole bucket, and the empty path means all files.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_access_file(&self, needs: Right, path: &str) -> Result<(), Error> {
        self.check_file(needs.into(), path)
    }

    /// Checks that the caller may create a file or bucket. Unless the caller also [may write it](Self::may_access_file), the
    /// write must be conditional on its absence.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_create_file(&self, path: &str) -> Result<(), Error> {
        self.check_file(ResourceAction::Create, path)
    }

    fn check_file(&self, action: ResourceAction, path: &str) -> Result<(), Error> {
        let (bucket, key) = split_path(path);
        let verb = if action == ResourceAction::Read { "read" } else { "write" };
        let covers = |scope: &str| {
            let (scope_bucket, prefix) = split_path(scope);
            scope_bucket == bucket && key.starts_with(prefix)
        };
        FILES.check(self, action, ScopedResource::Files(bucket, key), covers, || {
            format!("{verb} {}/{}", FILES.name, display_key(path.as_bytes()))
        })
    }

    /// Checks that the caller may read some files of `bucket`, and may therefore know that it exists.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_see_bucket(&self, bucket: &str) -> Result<(), Error> {
        FILES.check(
            self,
            ResourceAction::Read,
            ScopedResource::SomeFiles(bucket),
            |scope| split_path(scope).0 == bucket,
            || format!("see the bucket {}", display_key(bucket.as_bytes())),
        )
    }
}

/// Buckets are compared whole, so that the scope `files/app` does not reach the bucket `app-secrets`.
fn split_path(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource_scope::holder;
    use crate::{PermissionTarget, Role};
    use proto::Code;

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

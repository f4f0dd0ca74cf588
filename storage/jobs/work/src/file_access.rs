//! Whether the submitter of a job may use the files that it names.

use access::PermissionTarget;
use client::Error;
use client::files::FileUrl;
use service_host::{Caller, Right};

/// Refuses a caller who could not use `url` directly. Workers access files with their own token, so without this check a job
/// would lend it to anybody.
///
/// # Errors
/// [`Error::Rejected`], which names the missing right.
pub fn check_file_access(caller: &Caller, right: Right, url: &FileUrl) -> Result<(), Error> {
    let checked = caller.may(right, PermissionTarget::Service("files"));
    let checked = checked.and_then(|()| caller.may_access_file(right, &url.path()));
    checked.map_err(service_host::client_rejection)
}

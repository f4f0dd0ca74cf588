//! The dialogs that create and delete keys.

use crate::cluster_view::ClusterView;
use crate::form::build_url_in_space;
use crate::notation::as_single_line;
use access::display_key;
use client::{Revision, Version};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use service_host::html::{ActionForm, FormField, url_encode};
use service_host::{Caller, Host, PermissionTarget, Right};

/// Builds the actions of one caller in one space.
pub(super) struct KeyActions<'a> {
    pub(super) caller: &'a Caller,
    pub(super) space: &'a str,
    /// This node's URL. The equal command is `curl` for keys that cannot be typed.
    pub(super) origin: String,
}

impl<'a> KeyActions<'a> {
    pub(super) fn new(host: &Host, fleet: &ClusterView, caller: &'a Caller, space: &'a str) -> Self {
        let address =
            fleet.nodes.iter().find(|node| node.id == host.node()).map_or("NODE", |node| &node.http);
        Self {
            caller,
            space,
            origin: format!("{}://{address}", if host.is_secure() { "https" } else { "http" }),
        }
    }

    /// Never overwrites a key.
    pub(super) fn create_key(&self, folder: &[u8]) -> ActionForm {
        ActionForm::new("Create key", "PUT", format!("{}/{{key}}", self.api_path()))
            .primary()
            .requires(self.caller, Right::Write, PermissionTarget::SomeKeys(self.space))
            .header("if-none-match", "*")
            .command(["flotilla", "kv", "create", "--space", self.space, "--"])
            .field(
                FormField::text("key", "Key")
                    .value(as_single_line(folder).unwrap_or_default())
                    .hint("A slash separates folders.")
                    .required()
                    .argument(),
            )
            .field(FormField::textarea("value", "Value").in_body().argument())
            .then_open(build_url_in_space(self.space, "/keys/key", &[]) + "&key={key}")
    }

    /// Deletes only this version. `None` for the keys `.` and `..`, which a browser cannot put into a path.
    pub(super) fn delete_key(&self, key: &[u8], version: Version, revision: Revision) -> Option<ActionForm> {
        if matches!(key, b"." | b"..") {
            return None;
        }
        let path = format!("{}/{}", self.api_path(), percent_encode(key, NON_ALPHANUMERIC));
        let (etag, version) = (format!("\"{}-{}\"", version.0, revision.0), version.0.to_string());
        let action = ActionForm::new("Delete", "DELETE", &path)
            .title(format!("Delete the key {}", display_key(key)))
            .destructive(format!("Version {version} of its value is lost. A newer version is not deleted."))
            .requires(self.caller, Right::Write, PermissionTarget::Key(self.space, key))
            .header("if-match", &etag);
        Some(match as_single_line(key) {
            Some(key) => action.command([
                "flotilla",
                "kv",
                "delete",
                "--space",
                self.space,
                "--version",
                &version,
                "--",
                key,
            ]),
            None => action.command([
                "curl",
                "-X",
                "DELETE",
                "-H",
                &format!("If-Match: {etag}"),
                &format!("{}{path}", self.origin),
            ]),
        })
    }

    pub(super) fn delete_prefix(&self, label: &str, prefix: &[u8]) -> ActionForm {
        let path = format!("{}?prefix={}", self.api_path(), percent_encode(prefix, NON_ALPHANUMERIC));
        let action = ActionForm::new(label, "DELETE", &path)
            .title(format!("Delete all keys that start with {}", display_key(prefix)))
            .destructive(format!(
                "Every key with this prefix in the space {} is deleted, also in subfolders.",
                self.space
            ))
            .requires(self.caller, Right::Write, PermissionTarget::Keys(self.space, prefix));
        match as_single_line(prefix) {
            Some(prefix) => action.command([
                "flotilla",
                "kv",
                "delete",
                "--space",
                self.space,
                &format!("--prefix={prefix}"),
                "--yes",
            ]),
            None => action.command(["curl", "-X", "DELETE", &format!("{}{path}", self.origin)]),
        }
    }

    fn api_path(&self) -> String {
        format!("/v1/spaces/{}/kv", url_encode(self.space))
    }
}

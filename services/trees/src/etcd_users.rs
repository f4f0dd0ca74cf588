//! Keeps callers without a token out of a tree that etcd's users protect.

use access::ETCD_USERS_SPACE;
use access::etcd::{EtcdUserDirectory, check_open_without_token};
use client::tree::Tree;
use service_host::{Caller, Host, Problem};
use service_recipes::missing_space_as_empty;

/// The tree, if `caller` may reach its keys.
pub(crate) async fn authorized_tree(host: &Host, caller: &Caller, name: &str) -> Result<Tree, Problem> {
    let (tree, users) = (host.client().tree(name)?, host.client().space(ETCD_USERS_SPACE));
    // Reading an unknown space would make every tree depend on the controller.
    if matches!(caller, Caller::Holder(_)) || users.is_space_unknown_locally() {
        return Ok(tree);
    }
    let exists = |space: &str| !host.client().space(space).is_space_unknown_locally();
    match missing_space_as_empty(users.get(EtcdUserDirectory::key(name)).await)? {
        Some(stored) => check_open_without_token(&stored.bytes)?,
        // A lost directory counts as an unreadable one.
        None if EtcdUserDirectory::marker_space(name).is_some_and(exists) => check_open_without_token(&[])?,
        None => {}
    }
    Ok(tree)
}

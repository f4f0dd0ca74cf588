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
    if !matches!(caller, Caller::Holder(_))
        && !users.is_space_unknown_locally()
        && let Some(stored) = missing_space_as_empty(users.get(EtcdUserDirectory::key(name)).await)?
    {
        check_open_without_token(&stored.bytes)?;
    }
    Ok(tree)
}

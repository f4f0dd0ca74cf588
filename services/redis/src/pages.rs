//! The console's pages: the endpoint's activity, and its keys as a tab of Keys.

mod endpoint;
mod key_list;
mod key_reference;
mod key_value;

use crate::node::RedisNodeState;
use service_host::{Caller, ConsolePage, ConsolePageRequest, Failure, NavGroup, Right, SearchRequest};
use std::sync::{Arc, Weak};

pub(crate) fn endpoint_page() -> ConsolePage {
    ConsolePage::new("Redis", endpoint::render_page).in_group(NavGroup::Data)
}

pub(crate) fn keys_page(node: &Arc<RedisNodeState>) -> ConsolePage {
    let (rendered, searched) = (Arc::downgrade(node), Arc::downgrade(node));
    let render = move |_, request: ConsolePageRequest| {
        let node = open_databases(&rendered, &request.caller);
        async move {
            match request.query.contains_key("key") || request.query.contains_key("hex") {
                true => key_value::render_page(&*node?, &request).await,
                false => key_list::render_page(&*node?, &request).await,
            }
        }
    };
    let search = move |_, request: SearchRequest| {
        let node = open_databases(&searched, &request.caller);
        async move { key_list::search(&*node?, &request).await }
    };
    ConsolePage::new("Redis keys", render)
        .named("redis-keys")
        .tab_of("keys")
        .in_group(NavGroup::Data)
        .with_search(search)
        .count_scans("redis reads")
}

/// Pages hold the state weakly, because it holds the host, which holds them.
fn open_databases(node: &Weak<RedisNodeState>, reader: &Caller) -> Result<Arc<RedisNodeState>, Failure> {
    reader.may_use_whole_service(Right::Read, "redis")?;
    node.upgrade().ok_or_else(|| "this node is stopping".into())
}

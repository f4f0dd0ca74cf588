//! Failpoint hooks for single tests. The process has one hook and tests run in parallel, so it dispatches by the test's runtime.

use kvserver::moves::failpoint::{FailpointHook, set_hook};
use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, LazyLock, Mutex};
use tokio::runtime::{Handle, Id};

static HOOKS: LazyLock<Mutex<HashMap<Id, FailpointHook>>> = LazyLock::new(|| {
    set_hook(Some(Arc::new(|node, shard, at| {
        let hook = HOOKS.lock().unwrap().get(&Handle::current().id()).cloned();
        hook.map_or_else(|| Box::pin(ready(())) as _, |hook| hook(node, shard, at))
    })));
    Mutex::default()
});

/// Replaces the hook of the calling test's nodes.
pub(crate) fn set_own_hook(hook: FailpointHook) {
    HOOKS.lock().unwrap().insert(Handle::current().id(), hook);
}

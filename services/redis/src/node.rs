//! The state that all connections of a node share.

use crate::clients::ClientRegistry;
use crate::engine::CommandEngine;
use crate::keys::DATABASES;
use crate::scripts::ScriptCache;
use crate::store::RedisStore;
use crate::waiters::KeyWakeupHub;
use service_bus::Bus;
use service_host::Host;
use std::sync::Arc;
use tokio::time::Instant;

/// A node's engine, scripts, clients and bus.
#[derive(Debug)]
pub(crate) struct RedisNodeState {
    pub(crate) host: Host,
    pub(crate) engine: Arc<CommandEngine>,
    pub(crate) waiting: KeyWakeupHub,
    pub(crate) scripts: ScriptCache,
    pub(crate) clients: Arc<ClientRegistry>,
    /// Channels are topics on the node's bus.
    pub(crate) bus: Arc<Bus>,
    pub(crate) started_at: Instant,
}

impl RedisNodeState {
    pub(crate) fn new(host: &Host) -> Self {
        let store = RedisStore::new(host, DATABASES);
        Self {
            host: host.clone(),
            waiting: KeyWakeupHub::new(host, &store),
            engine: Arc::new(CommandEngine::new(store)),
            scripts: ScriptCache::default(),
            clients: host.shared(),
            bus: Bus::of(host),
            started_at: Instant::now(),
        }
    }
}

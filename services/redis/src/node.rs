//! The state that all connections of a node share.

use crate::clients::Clients;
use crate::engine::Engine;
use crate::keys::DATABASES;
use crate::scripts::Scripts;
use crate::store::Store;
use crate::waiting::Waiting;
use service_bus::Bus;
use service_host::Host;
use std::sync::Arc;
use tokio::time::Instant;

/// A node's engine, scripts, clients and bus.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) host: Host,
    pub(crate) engine: Arc<Engine>,
    pub(crate) waiting: Waiting,
    pub(crate) scripts: Scripts,
    pub(crate) clients: Arc<Clients>,
    /// Channels are topics on the node's bus.
    pub(crate) bus: Arc<Bus>,
    pub(crate) since: Instant,
}

impl Node {
    pub(crate) fn new(host: &Host) -> Self {
        let store = Store::new(host, DATABASES);
        Self {
            host: host.clone(),
            waiting: Waiting::new(host, &store),
            engine: Arc::new(Engine::new(store)),
            scripts: Scripts::default(),
            clients: host.shared(),
            bus: Bus::of(host),
            since: Instant::now(),
        }
    }
}

//! The state that all lanes of a node share.

use super::clock::LaneClock;
use super::stamp::StampPool;
use crate::outage::OutageDetector;
use crate::script_host::SharedScriptState;
use crate::store::RedisStore;
use service_host::Host;
use std::sync::Arc;

/// See the [module](self).
pub(crate) struct LaneContext {
    pub(super) host: Host,
    pub(crate) store: RedisStore,
    pub(super) outage: Arc<OutageDetector>,
    pub(super) scripts: Arc<SharedScriptState>,
    pub(super) clock: LaneClock,
    pub(super) stamps: StampPool,
}

impl LaneContext {
    pub(crate) fn new(host: Host, store: RedisStore, outage: Arc<OutageDetector>) -> Self {
        let (clock, stamps) = Default::default();
        Self { scripts: SharedScriptState::for_host(&host), host, store, outage, clock, stamps }
    }
}

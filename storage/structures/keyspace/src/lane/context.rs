//! The state that all lanes of a node share.

use super::clock::LaneClock;
use super::stamp::StampPool;
use crate::key_monitor::KeyMonitor;
use crate::outage::OutageDetector;
use crate::script_host::SharedScriptState;
use crate::store::RedisStore;
use proto::FormatLevel;
use service_host::Host;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// See the [module](self).
pub(crate) struct LaneContext {
    pub(super) host: Host,
    pub(crate) store: RedisStore,
    pub(super) outage: Arc<OutageDetector>,
    pub(super) scripts: Arc<SharedScriptState>,
    pub(super) monitor: Arc<KeyMonitor>,
    pub(super) clock: LaneClock,
    pub(super) stamps: StampPool,
    /// Stays set, because the level only rises.
    has_large_layouts: AtomicBool,
}

impl LaneContext {
    pub(crate) fn new(
        host: Host,
        store: RedisStore,
        outage: Arc<OutageDetector>,
        monitor: Arc<KeyMonitor>,
    ) -> Self {
        let (clock, stamps, has_large_layouts) = Default::default();
        Self {
            scripts: SharedScriptState::for_host(&host),
            host,
            store,
            outage,
            monitor,
            clock,
            stamps,
            has_large_layouts,
        }
    }

    /// Whether the cluster is known to be at the level for data that exceeds one record.
    pub(super) fn has_large_layouts(&self) -> bool {
        let level = || self.host.chunks()?.format_level();
        if !self.has_large_layouts.load(Relaxed)
            && level().is_ok_and(|level| level >= FormatLevel::LARGE_REDIS_DATA)
        {
            self.has_large_layouts.store(true, Relaxed);
        }
        self.has_large_layouts.load(Relaxed)
    }
}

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
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

/// See the [module](self).
pub(crate) struct LaneContext {
    pub(super) host: Host,
    pub(crate) store: RedisStore,
    pub(super) outage: Arc<OutageDetector>,
    pub(super) scripts: Arc<SharedScriptState>,
    pub(super) monitor: Arc<KeyMonitor>,
    pub(super) clock: LaneClock,
    pub(super) stamps: StampPool,
    /// The highest format level seen so far. The level only rises.
    level: AtomicU16,
}

impl LaneContext {
    pub(crate) fn new(
        host: Host,
        store: RedisStore,
        outage: Arc<OutageDetector>,
        monitor: Arc<KeyMonitor>,
    ) -> Self {
        let (clock, stamps, level) = Default::default();
        Self {
            scripts: SharedScriptState::for_host(&host),
            host,
            store,
            outage,
            monitor,
            clock,
            stamps,
            level,
        }
    }

    /// The format level that the cluster is known to have reached.
    pub(super) fn format_level(&self) -> FormatLevel {
        if self.level.load(Relaxed) < FormatLevel::LATEST.0
            && let Some(level) = self.host.format_level()
        {
            self.level.fetch_max(level.0, Relaxed);
        }
        FormatLevel(self.level.load(Relaxed))
    }
}

//! A memory limit, and the kernel's figure of its use.

use std::fmt;

/// What imposes a memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LimitSource {
    Container,
    Machine,
    Setting,
}

impl LimitSource {
    /// Its name in messages.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::Machine => "machine",
            Self::Setting => "memory_bytes_max",
        }
    }
}

/// One memory limit on this process, with its usage, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemoryLimitUsage {
    pub(super) source: LimitSource,
    pub(super) limit: u64,
    /// The usage of everything under the limit, excluding reclaimable memory.
    pub(super) taken: u64,
}

impl MemoryLimitUsage {
    pub(super) fn free_bytes(&self) -> u64 {
        self.limit.saturating_sub(self.taken)
    }
}

impl fmt::Display for MemoryLimitUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { source, limit, taken } = self;
        write!(f, "{} MiB of {} MiB of memory are taken ({})", taken >> 20, limit >> 20, source.name())
    }
}

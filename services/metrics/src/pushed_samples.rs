//! What the body of a request that pushes samples decodes to.

use proto::Error;
use service_series::{MemoryCharge, MemoryMeter, SampleBatch};

/// How far the charge of a batch is ahead of it.
const CHARGE_STEP_BYTES: usize = 64 << 10;

/// The samples of a request, and the number of items that cannot be stored.
#[derive(Debug)]
pub(crate) struct PushedSamples {
    pub(crate) batch: SampleBatch,
    pub(crate) malformed: usize,
    /// The series or line of the first malformed sample, and what is wrong with it.
    pub(crate) first_malformed: Option<String>,
    pub(crate) native_histograms: u64,
    /// For the batch, and for the payloads that are made of it.
    pub(crate) charge: MemoryCharge,
}

impl PushedSamples {
    pub(crate) fn new(meter: &MemoryMeter) -> Self {
        Self {
            batch: SampleBatch::new(),
            malformed: 0,
            first_malformed: None,
            native_histograms: 0,
            charge: meter.empty(),
        }
    }

    /// Call it whenever the batch has grown.
    pub(crate) fn update_charge(&mut self) -> Result<(), Error> {
        self.charge_for(self.batch.memory_bytes())
    }

    /// Covers a batch of this size.
    pub(crate) fn charge_for(&mut self, batch_bytes: usize) -> Result<(), Error> {
        let bytes = 2 * batch_bytes;
        if bytes > self.charge.bytes() { self.charge.resize(bytes + CHARGE_STEP_BYTES) } else { Ok(()) }
    }

    pub(crate) fn add_malformed(&mut self, samples: usize, describe: impl FnOnce() -> String) {
        self.malformed += samples;
        self.first_malformed.get_or_insert_with(describe);
    }
}

/// A meter that gives three quarters of `capacity`.
#[cfg(any(test, debug_assertions, feature = "fuzzing"))]
pub(crate) fn test_meter(capacity: usize) -> MemoryMeter {
    use service_host::{MemoryClass, RequestMemory};
    MemoryMeter::new(&RequestMemory::with_capacity(capacity).account("test", MemoryClass::Write))
}

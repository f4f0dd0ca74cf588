//! Counts the parts of work whose size shows only while it runs. What the work does at a shortage is up to its [`Meter`].

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Sums the [charges](MeterCharge) of one piece of work, and [covers](super::Reservation::try_cover) the sum without waiting.
pub trait Meter {
    /// Why the sum cannot grow.
    type Error;

    /// Adds `bytes` to the sum.
    ///
    /// # Errors
    /// If there is no memory for them; the sum stays as it was.
    fn add_used(&self, bytes: usize) -> Result<(), Self::Error>;

    /// Subtracts `bytes` that were added.
    fn subtract_used(&self, bytes: usize);
}

/// Bytes that count in a [`Meter`] until this is dropped.
#[derive(Debug, Default)]
#[must_use = "dropping it releases the bytes"]
pub struct MeterCharge<M: Meter> {
    meter: M,
    bytes: AtomicUsize,
}

impl<M: Meter> MeterCharge<M> {
    /// A charge of no bytes.
    pub fn new(meter: M) -> Self {
        Self { meter, bytes: AtomicUsize::new(0) }
    }

    /// Where it counts.
    pub fn meter(&self) -> &M {
        &self.meter
    }

    /// Its size.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Adds `bytes`.
    ///
    /// # Errors
    /// As [`Meter::add_used`].
    pub fn add(&self, bytes: usize) -> Result<(), M::Error> {
        self.meter.add_used(bytes)?;
        self.bytes.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Makes it at least `bytes`.
    ///
    /// # Errors
    /// As [`Meter::add_used`].
    pub fn raise_to(&self, bytes: usize) -> Result<(), M::Error> {
        match bytes.saturating_sub(self.bytes()) {
            0 => Ok(()),
            more => self.add(more),
        }
    }

    /// Makes it exactly `bytes`.
    ///
    /// # Errors
    /// As [`Meter::add_used`].
    pub fn resize(&mut self, bytes: usize) -> Result<(), M::Error> {
        self.shrink(self.bytes().saturating_sub(bytes));
        self.raise_to(bytes)
    }

    /// Releases `bytes`, or all if it has fewer.
    pub fn shrink(&mut self, bytes: usize) {
        if let bytes @ 1.. = bytes.min(self.bytes()) {
            *self.bytes.get_mut() -= bytes;
            self.meter.subtract_used(bytes);
        }
    }

    /// Releases all its bytes.
    pub fn clear(&self) {
        if let bytes @ 1.. = self.bytes.swap(0, Relaxed) {
            self.meter.subtract_used(bytes);
        }
    }

    /// Ends the charge and returns its size, which the caller must subtract from the meter.
    pub fn into_bytes(self) -> usize {
        self.bytes.swap(0, Relaxed)
    }
}

impl<M: Meter> Drop for MeterCharge<M> {
    fn drop(&mut self) {
        self.clear();
    }
}

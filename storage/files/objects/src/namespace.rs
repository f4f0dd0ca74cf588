//! The handle to the namespace. Each operation is implemented in the file of its subject.

use crate::error::Error;
use crate::keys::SPACE;
use crate::usage_meter::UsageMeters;
use chunks::Chunks;
use client::Client;
use parking_lot::Mutex;
use rand::distr::{Distribution, StandardUniform};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use service_host::{BudgetHolder, Caller, Host};
use std::fmt;
use std::sync::Arc;

/// A handle to the namespace. It is cheap to create and to clone.
#[derive(Clone)]
pub struct Objects {
    /// In [`SPACE`].
    pub(crate) client: Client,
    pub(crate) chunks: Chunks,
    pub(crate) caller: Caller,
    pub(crate) holder: Option<BudgetHolder>,
    pub(crate) creates_buckets: bool,
    /// Shared by the handles of one host.
    pub(crate) meters: Arc<UsageMeters>,
    /// Only in a simulation.
    pub(crate) seeded: Option<Arc<Mutex<StdRng>>>,
}

impl Objects {
    /// The namespace as `client` and `chunks` reach it. The client must create missing spaces, or [`SPACE`] must exist.
    pub fn new(client: Client, chunks: Chunks) -> Self {
        Self::with_meters(&client, chunks, Arc::default())
    }

    fn with_meters(client: &Client, chunks: Chunks, meters: Arc<UsageMeters>) -> Self {
        Self {
            client: client.space(SPACE),
            chunks,
            caller: Caller::Anybody,
            holder: None,
            creates_buckets: false,
            meters,
            seeded: None,
        }
    }

    /// For simulations: `seed` determines ids, versions and pauses, so no two handles may be given the same one.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Self {
        Self { seeded: Some(Arc::new(Mutex::new(StdRng::seed_from_u64(seed)))), ..self }
    }

    /// The namespace of a service's cluster.
    ///
    /// # Errors
    /// [`Error::Store`] in a host without a disk.
    pub fn of(host: &Host) -> Result<Self, Error> {
        Ok(Self::with_meters(&host.space(), host.chunks()?.clone(), host.shared()))
    }

    /// As [`of`](Self::of), for background work: it creates no space, so a cluster without files gets none.
    ///
    /// # Errors
    /// As [`of`](Self::of).
    pub fn existing(host: &Host) -> Result<Self, Error> {
        Ok(Self::with_meters(host.client(), host.chunks()?.clone(), host.shared()))
    }

    pub(crate) fn random<T>(&self) -> T
    where
        StandardUniform: Distribution<T>,
    {
        self.seeded.as_ref().map_or_else(rand::random, |seeded| seeded.lock().random())
    }
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects").finish_non_exhaustive()
    }
}

//! Reads all rules, dashboards or targets for a request, within the node's memory budget.

use client::{Range, Record, Scan};
use proto::{Error, IntoError};
use service_host::{Host, MemoryAccount, MemoryClass, Reservation};
use service_recipes::missing_space_as_empty;

/// The space of targets, rules and dashboards.
pub const SPACE: &str = "flotilla-metrics";

const PAGE_BYTES: u32 = 256 << 10;

/// A record is held as stored, as parsed, and in the response.
const RECORD_COPIES: usize = 3;

/// The memory of one request's records, and of what it makes of them. Keep it until the response is complete.
pub struct RecordListing<'a> {
    host: &'a Host,
    reservation: Reservation,
}

impl<'a> RecordListing<'a> {
    /// Waits for memory in the share of reads.
    pub async fn start(host: &'a Host) -> Result<Self, Error> {
        Self::start_in(host, &host.memory().account("metrics listings", MemoryClass::Read)).await
    }

    /// Waits for memory in `account`.
    pub async fn start_in(host: &'a Host, account: &MemoryAccount) -> Result<Self, Error> {
        Ok(Self { host, reservation: account.reserve(RECORD_COPIES * PAGE_BYTES as usize).await? })
    }

    /// Passes on the records whose keys start with `prefix`, and holds one page of them.
    pub async fn visit(&self, prefix: &str, mut visit: impl FnMut(&Record)) -> Result<(), Error> {
        let mut scan = self.scan(prefix);
        while let Some(page) =
            missing_space_as_empty(scan.next_page().await).map_err(IntoError::into_error)?
        {
            page.records.iter().for_each(&mut visit);
        }
        Ok(())
    }

    /// The records whose keys start with `prefix`.
    pub async fn read(&mut self, prefix: &str) -> Result<Vec<Record>, Error> {
        let (mut scan, mut records) = (self.scan(prefix), Vec::new());
        while let Some(page) =
            missing_space_as_empty(scan.next_page().await).map_err(IntoError::into_error)?
        {
            self.add_bytes(page.records.iter().map(|record| record.key.len() + record.value.len()).sum())
                .await?;
            records.extend(page.records);
        }
        Ok(records)
    }

    /// Accounts for more text on its way into the response.
    pub async fn add_bytes(&mut self, bytes: usize) -> Result<(), Error> {
        Ok(self.reservation.grow(RECORD_COPIES * bytes).await?)
    }

    fn scan(&self, prefix: &str) -> Scan {
        self.host.client().space(SPACE).scan(Range { page_bytes: PAGE_BYTES, ..Range::prefix(prefix) })
    }
}

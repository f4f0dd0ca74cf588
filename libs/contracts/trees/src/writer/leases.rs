//! A tree's leases. In a serving tree, each has a record with its TTL and a timer.

use super::{Timer, TreeWriter};
use crate::key_range::KeyRange;
use crate::outcome::TreeRefusal;
use crate::store::TreeStore;

/// After an outage, a client has its lease's TTL to come back, but no more than this: rare elections must not keep a long lease for ever.
const OUTAGE_GRACE_MS_MAX: u64 = 60_000;

impl<S: TreeStore> TreeWriter<'_, S> {
    pub(super) fn grant_lease(&mut self, lease: i64, ttl_ms: u64) -> Result<u64, TreeRefusal> {
        if self.reader().lease_ttl_ms(lease).is_some() {
            return Err(TreeRefusal::LeaseExists);
        }
        self.write_lease(lease, ttl_ms);
        self.renew_lease(lease)
    }

    pub(super) fn write_lease(&mut self, lease: i64, ttl_ms: u64) {
        if !self.set_record(&self.root.lease_key(lease), Some(&ttl_ms.to_be_bytes())) {
            self.state.leases = self.state.leases.saturating_add(1);
        }
    }

    pub(super) fn renew_lease(&mut self, lease: i64) -> Result<u64, TreeRefusal> {
        let ttl_ms = self.reader().lease_ttl_ms(lease).ok_or(TreeRefusal::LeaseNotFound)?;
        self.set_timer(Timer::Lease(lease), Some(ttl_ms));
        Ok(ttl_ms)
    }

    pub(super) fn renew_all_leases(&mut self) {
        for (lease, ttl_ms) in Vec::from_iter(self.reader().leases()) {
            self.set_timer(Timer::Lease(lease), Some(ttl_ms));
        }
    }

    pub(super) fn extend_leases_after_outage(&mut self) {
        self.set_timer(Timer::Outage, None);
        for (lease, ttl_ms) in Vec::from_iter(self.reader().leases()) {
            let grace_ms = Some(ttl_ms.min(OUTAGE_GRACE_MS_MAX));
            if self.timer_left_ms(Timer::Lease(lease)) < grace_ms {
                self.set_timer(Timer::Lease(lease), grace_ms);
            }
        }
    }

    pub(super) fn lease_left_ms(&self, lease: i64) -> Result<u64, TreeRefusal> {
        self.timer_left_ms(Timer::Lease(lease)).ok_or(TreeRefusal::LeaseNotFound)
    }

    pub(super) fn attached_keys(&self, lease: i64) -> Vec<Vec<u8>> {
        let prefix = self.root.attachment_key(lease, &[]);
        self.reader()
            .records_under(prefix.clone())
            .map(|record| record.key[prefix.len()..].to_vec())
            .collect()
    }

    pub(super) fn end_lease(&mut self, lease: i64) {
        let keys = self.attached_keys(lease);
        self.delete_ephemerals(&keys);
        for key in keys {
            self.delete(KeyRange::Key(&key), 1);
        }
        self.set_record(&self.root.lease_key(lease), None);
        self.set_timer(Timer::Lease(lease), None);
        self.state.leases = self.state.leases.saturating_sub(1);
    }
}

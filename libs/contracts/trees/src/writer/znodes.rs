//! Writes to znodes, and their end by a timer or with their session.

use super::znode_plan::{PlannedWrites, ZnodePlan};
use super::{Timer, TreeWriter};
use crate::key_range::KeyRange;
use crate::store::TreeStore;
use crate::znodes::{
    AclIdentities, CONTAINER_GRACE_MS, EXPIRING_LEASE, FAILURES_KEY, FAILURES_RECORDED, FAILURES_STEP,
    ZnodeBatchOutcome, ZnodeKey, ZnodeKind, ZnodeOperation,
};

impl<S: TreeStore> TreeWriter<'_, S> {
    /// Returns the encoded [`ZnodeBatchOutcome`]. A request that changes nothing takes a revision too, so that each one's is known.
    pub(super) fn write_znodes(
        &mut self,
        session: i64,
        credentials: &AclIdentities,
        now_ms: i64,
        requests: &[Vec<ZnodeOperation<'_>>],
        runs_all: bool,
    ) -> u64 {
        let (mut outcome, mut failures, mut fits) = (ZnodeBatchOutcome::default(), Vec::new(), true);
        for (request, operations) in requests.iter().enumerate() {
            let mut plan = self.plan();
            let failure = operations.iter().enumerate().find_map(|(index, operation)| {
                plan.add(operation, index as u16 + 1, (session, credentials, now_ms))
                    .err()
                    .map(|error| (index, error))
            });
            if let Some((index, error)) = failure {
                fits = fits && outcome.try_push_failure(index, error);
                if !fits && !runs_all {
                    return outcome.packed;
                }
                failures.resize(requests.len(), None);
                failures[request] = failure;
                continue;
            }
            outcome.push_success();
            self.apply_plan(plan.finish());
            self.finish_revision();
            self.publish();
        }
        if fits {
            return outcome.packed;
        }
        self.put(FAILURES_KEY, (&proto::encode(&failures), None), None, FAILURES_STEP);
        self.delete(KeyRange::Key(FAILURES_KEY), FAILURES_STEP + 1);
        FAILURES_RECORDED
    }

    /// Deletes those of a lease's keys that are znodes.
    pub(super) fn delete_ephemerals(&mut self, keys: &[Vec<u8>]) {
        let mut plan = self.plan();
        for path in keys.iter().filter_map(|key| data_path(key)) {
            if let Some(znode) =
                plan.find(&path).filter(|it| it.znode.attributes.kind == ZnodeKind::Ephemeral)
            {
                plan.remove(&path, &znode);
            }
        }
        self.apply_plan(plan.finish());
    }

    /// If it has children, the deletion of the last one starts the timer again.
    pub(super) fn expire_znode(&mut self, path: &str) {
        let mut plan = self.plan();
        let Some(found) = plan.find(path).filter(|it| it.znode.directory.children == 0) else { return };
        match found.znode.attributes.kind {
            ZnodeKind::Container if found.znode.directory.children_revision == 0 => {}
            ZnodeKind::Container | ZnodeKind::Ttl(_) => plan.remove(path, &found),
            ZnodeKind::Persistent | ZnodeKind::Ephemeral => {}
        }
        self.apply_plan(plan.finish());
    }

    /// Timers are in no backup.
    pub(super) fn restart_znode_timers(&mut self) {
        let plan = self.plan();
        let timers = self.attached_keys(EXPIRING_LEASE).into_iter().filter_map(|key| {
            let path = data_path(&key)?;
            match plan.find(&path)?.znode.attributes.kind {
                ZnodeKind::Container => Some((path, CONTAINER_GRACE_MS)),
                ZnodeKind::Ttl(ttl_ms) => Some((path, ttl_ms)),
                ZnodeKind::Persistent | ZnodeKind::Ephemeral => None,
            }
        });
        for (path, after_ms) in Vec::from_iter(timers) {
            self.set_timer(Timer::Znode(&path), Some(after_ms));
        }
    }

    /// For a tree that is being cleared: stops the timer of the znode that `record` attaches, if it does.
    pub(super) fn stop_znode_timer(&mut self, record: &[u8]) {
        let prefix = self.root.attachment_key(EXPIRING_LEASE, &[]);
        if let Some(path) = record.strip_prefix(&prefix[..]).and_then(data_path) {
            self.set_timer(Timer::Znode(&path), None);
        }
    }

    pub(super) fn plan<'v>(&self) -> ZnodePlan<'_, '_, 'v, S::Records> {
        ZnodePlan::new(self.reader(), self.state.revision + 1)
    }

    pub(super) fn apply_plan(&mut self, PlannedWrites { versions, timers, emptied }: PlannedWrites<'_>) {
        for version in versions {
            let new = version
                .new
                .as_ref()
                .map(|(counters, attributes)| (*counters, &attributes[..], version.value));
            self.write_version(&version.key, version.step, version.old, new);
        }
        for path in emptied {
            // A TTL that still runs is not shortened.
            if self.timer_left_ms(Timer::Znode(&path)).is_none() {
                self.set_timer(Timer::Znode(&path), Some(0));
            }
        }
        for (path, after_ms) in timers {
            self.set_timer(Timer::Znode(&path), after_ms);
        }
    }
}

fn data_path(key: &[u8]) -> Option<String> {
    match ZnodeKey::parse(key)? {
        ZnodeKey::Data(path) => Some(path),
        ZnodeKey::Directory(_) => None,
    }
}

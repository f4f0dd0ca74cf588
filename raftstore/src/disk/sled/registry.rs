//! Tracks which tables are open and which names a thread has claimed.
//!
//! sled must never open one directory twice, and opening creates the directory if it is missing. So a name is claimed while
//! its directory is created, opened or renamed, and is listed from then until its database is closed. The lock protects only
//! these lists and is never held during disk I/O.

use super::super::NumberKeyedTable;
use crate::locks::lock_mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};

/// See the [module](self). `T` is an open table.
#[derive(Debug)]
pub(super) struct TableRegistry<T> {
    names: Mutex<TableRegistryState<T>>,
    changed: Condvar,
}

impl<T> Default for TableRegistry<T> {
    fn default() -> Self {
        let names = TableRegistryState { open: BTreeMap::new(), claimed: BTreeSet::new(), releasing: 0 };
        Self { names: Mutex::new(names), changed: Condvar::new() }
    }
}

#[derive(Debug)]
struct TableRegistryState<T> {
    /// A table is listed from before its first handle is returned until after its database is closed.
    open: BTreeMap<String, Weak<T>>,
    claimed: BTreeSet<String>,
    /// The number of tables that were released and are not closed yet.
    releasing: usize,
}

/// The exclusive right to create, open or rename a table's directory.
#[derive(Debug)]
pub(super) struct TableNameGuard<'a, T> {
    registry: &'a TableRegistry<T>,
    table: &'a str,
}

/// A released table that is waiting to be closed.
#[derive(Debug)]
pub(super) struct PendingTableCloseGuard<T> {
    registry: Arc<TableRegistry<T>>,
    table: Option<Arc<dyn NumberKeyedTable>>,
}

impl<T> TableRegistry<T> {
    fn wait_for_change<'a>(
        &self,
        names: MutexGuard<'a, TableRegistryState<T>>,
    ) -> MutexGuard<'a, TableRegistryState<T>> {
        self.changed.wait(names).unwrap_or_else(PoisonError::into_inner)
    }

    fn update_and_notify<R>(&self, change: impl FnOnce(&mut TableRegistryState<T>) -> R) -> R {
        let changed = change(&mut lock_mutex(&self.names));
        self.changed.notify_all();
        changed
    }

    /// Waits for the exclusive right to a table's directory, whether or not the table is open.
    pub(super) fn claim_table_name<'a>(&'a self, table: &'a str) -> TableNameGuard<'a, T> {
        let mut names = lock_mutex(&self.names);
        while names.claimed.contains(table) {
            names = self.wait_for_change(names);
        }
        names.claimed.insert(table.to_owned());
        TableNameGuard { registry: self, table }
    }

    /// Returns the table if it is open, otherwise the right to open it.
    pub(super) fn find_or_claim<'a>(&'a self, table: &'a str) -> Result<Arc<T>, TableNameGuard<'a, T>> {
        let mut names = lock_mutex(&self.names);
        loop {
            if !names.claimed.contains(table) {
                match names.open.get(table).map(Weak::upgrade) {
                    Some(Some(open)) => return Ok(open),
                    // Its last handle is being dropped at this moment.
                    Some(None) => {}
                    None => break,
                }
            }
            names = self.wait_for_change(names);
        }
        names.claimed.insert(table.to_owned());
        Err(TableNameGuard { registry: self, table })
    }

    /// Records that a table's database is closed.
    pub(super) fn mark_closed(&self, table: &str) {
        self.update_and_notify(|names| names.open.remove(table));
    }

    /// Counts a table as being released until the returned guard, and the table with it, is dropped.
    pub(super) fn begin_table_release(
        registry: &Arc<Self>,
        table: Arc<dyn NumberKeyedTable>,
    ) -> PendingTableCloseGuard<T> {
        registry.update_and_notify(|names| names.releasing += 1);
        PendingTableCloseGuard { registry: Arc::clone(registry), table: Some(table) }
    }

    /// Waits until every released table is closed, unless another handle keeps it open.
    pub(super) fn wait_for_releases(&self) {
        let mut names = lock_mutex(&self.names);
        while names.releasing > 0 {
            names = self.wait_for_change(names);
        }
    }

    /// The names of the tables that are open.
    #[cfg(test)]
    pub(super) fn open_table_names(&self) -> Vec<String> {
        lock_mutex(&self.names).open.keys().cloned().collect()
    }
}

impl<T> TableNameGuard<'_, T> {
    /// Lists the table as open, and ends the claim.
    pub(super) fn register_open(self, table: &Arc<T>) {
        let name = self.table.to_owned();
        self.registry.update_and_notify(|names| names.open.insert(name, Arc::downgrade(table)));
    }
}

impl<T> Drop for TableNameGuard<'_, T> {
    fn drop(&mut self) {
        self.registry.update_and_notify(|names| names.claimed.remove(self.table));
    }
}

impl<T> Drop for PendingTableCloseGuard<T> {
    fn drop(&mut self) {
        drop(self.table.take());
        self.registry.update_and_notify(|names| names.releasing -= 1);
    }
}

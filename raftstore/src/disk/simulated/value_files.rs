//! Simulated value files. Each is a hidden table of its writes by offset, so it shares the tables' faults, capacity and crashes.

use super::{SimulatedDisk, UnsyncedDirectoryChange};
use crate::disk::{Disk, DiskError, FileRange, ValueFolder};
use crate::locks::lock_mutex;
use futures_util::future::BoxFuture;

/// What sets these tables apart.
pub(super) const PREFIX: &str = "values/";

/// Reads take this fraction of a sync's time.
const READ_DELAY_SHARE: u32 = 2;

#[derive(Debug)]
pub(super) struct SimulatedValueFolder(pub(super) SimulatedDisk);

impl SimulatedDisk {
    /// Inverts one byte of a value file; returns whether the file has it.
    pub fn damage_value_file(&self, file: &str, offset: u64) -> bool {
        let mut state = lock_mutex(&self.state);
        let Some(&id) = state.names.get(&format!("{PREFIX}{file}")) else { return false };
        let table = state.table_contents_mut(id);
        let Some((&start, block)) = table.durable.range(..=offset).next_back() else { return false };
        let mut block = block.to_vec();
        let Some(byte) = block.get_mut((offset - start) as usize) else { return false };
        *byte = !*byte;
        table.durable.insert(start, block.clone().into());
        table.visible.insert(start, block.into());
        true
    }
}

impl ValueFolder for SimulatedValueFolder {
    fn list(&self) -> Result<Vec<(String, u64)>, DiskError> {
        let state = lock_mutex(&self.0.state);
        state.check_powered()?;
        let size = |id| {
            let last = state.contents.get(id).and_then(|table| table.visible.last_key_value());
            last.map_or(0, |(offset, block)| offset + block.len() as u64)
        };
        Ok(state
            .names
            .iter()
            .filter_map(|(name, id)| Some((name.strip_prefix(PREFIX)?.to_owned(), size(id))))
            .collect())
    }

    fn write<'a>(
        &'a self,
        file: &'a str,
        offset: u64,
        bytes: &'a [u8],
    ) -> BoxFuture<'a, Result<(), DiskError>> {
        Box::pin(async move {
            let name = format!("{PREFIX}{file}");
            let id = lock_mutex(&self.0.state).run_unless_power_lost(|state| {
                let id = *state.names.entry(name.clone()).or_insert(state.next_id);
                if id == state.next_id {
                    state.next_id += 1;
                    state.changes.push(UnsyncedDirectoryChange::Made(name.clone(), id));
                }
                state.put_value(id, offset, bytes).map(|()| id)
            })?;
            self.0.open_handle(id, &name).sync().await
        })
    }

    fn prefetch<'a>(&'a self, _: &'a [FileRange<'a>]) -> BoxFuture<'a, ()> {
        let delay = lock_mutex(&self.0.state).sync_delay / READ_DELAY_SHARE;
        Box::pin(async move {
            if delay.is_zero() { tokio::task::yield_now().await } else { tokio::time::sleep(delay).await }
        })
    }

    fn read(&self, file: &str, offset: u64, into: &mut [u8]) -> Result<(), DiskError> {
        let state = lock_mutex(&self.0.state);
        state.check_powered()?;
        let table = state.names.get(&format!("{PREFIX}{file}")).and_then(|id| state.contents.get(id));
        let table = table.ok_or_else(|| DiskError::Missing(file.to_owned()))?;
        let mut filled = 0;
        while filled < into.len() {
            let at = offset + filled as u64;
            let block = table.visible.range(..=at).next_back();
            let rest = block.and_then(|(start, block)| block.get((at - start) as usize..));
            let rest = rest
                .filter(|rest| !rest.is_empty())
                .ok_or_else(|| DiskError::damaged(file, "it ends early"))?;
            let length = rest.len().min(into.len() - filled);
            into[filled..filled + length].copy_from_slice(&rest[..length]);
            filled += length;
        }
        Ok(())
    }

    fn remove(&self, file: &str) -> Result<(), DiskError> {
        self.0.remove(&format!("{PREFIX}{file}"))
    }
}

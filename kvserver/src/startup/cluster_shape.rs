//! The settings fixed at bootstrap, stored on every node's disk: a node configured differently later would look for keys in
//! the wrong groups and find nothing. A node that joins learns them from the others instead of from its settings.
//!
//! ```text
//! cell "shard_map"   version u8 (1) · shards u32 · groups u32, 0 on a node that joined; little-endian
//! ```

use super::disk_cell::run_disk_task;
use crate::error::StartError;
use raftstore::{Disk, DiskError, FatalNodeError};
use std::sync::Arc;

const CELL: &str = "shard_map";
const VERSION: u8 = 1;

/// A cluster's shard and group counts at bootstrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BootstrapClusterShape {
    /// How many shards there are; from 1.
    pub(crate) shards: u32,
    /// The number of initial data groups, numbered from 1; at most one per shard. 0 on a node that joined, which takes no
    /// part in their bootstrap.
    pub(crate) groups: u32,
}

/// Checks `told` against the stored shape, or stores it on a new disk.
///
/// # Errors
/// [`StartError::Config`] naming the field that differs; [`StartError::Host`] if the disk fails.
pub(crate) async fn check_or_store_shape(
    disk: &Arc<dyn Disk>,
    configured: BootstrapClusterShape,
) -> Result<(), StartError> {
    check_shape_unchanged(
        run_disk_task(disk, move |disk| load_or_store_shape(disk, configured)).await?,
        configured,
    )
}

/// The stored shape, if any.
///
/// # Errors
/// [`FatalNodeError::Storage`] if the disk fails or its cell is damaged.
pub(crate) async fn load_shape(
    disk: &Arc<dyn Disk>,
) -> Result<Option<BootstrapClusterShape>, FatalNodeError> {
    run_disk_task(disk, |disk| disk.read_cell(CELL)?.map(|cell| parse_shape_cell(&cell)).transpose()).await
}

/// Returns the stored shape, or stores and returns `told` on a new disk. A disk also counts as new if its node was to be an
/// initial member but joins another cluster first: see `node::StartupClusterInfo`.
fn load_or_store_shape(
    disk: &dyn Disk,
    configured: BootstrapClusterShape,
) -> Result<BootstrapClusterShape, DiskError> {
    let known = disk.read_cell(CELL)?.map(|cell| parse_shape_cell(&cell)).transpose()?;
    match known.filter(|known| known.groups == 0 || configured.groups > 0) {
        None => disk.write_cell(CELL, &encode(configured)).map(|()| configured),
        Some(known) => Ok(known),
    }
}

fn parse_shape_cell(cell: &[u8]) -> Result<BootstrapClusterShape, DiskError> {
    let unread = |why: String| DiskError::Damaged { what: format!("cell {CELL}"), why };
    match cell.first() {
        Some(&version) if version > VERSION => {
            Err(unread(format!("it has format version {version}, this build reads {VERSION}")))
        }
        _ => decode(cell).ok_or_else(|| unread(format!("{cell:?}"))),
    }
}

fn check_shape_unchanged(
    stored: BootstrapClusterShape,
    configured: BootstrapClusterShape,
) -> Result<(), StartError> {
    for (field, stored, configured) in
        [("shards", stored.shards, configured.shards), ("groups", stored.groups, configured.groups)]
    {
        if stored != configured {
            let why = format!(
                "{field} was fixed at {stored} when the cluster was born and cannot become {configured}"
            );
            return Err(StartError::Config(why));
        }
    }
    Ok(())
}

fn encode(shape: BootstrapClusterShape) -> Vec<u8> {
    let (shards, groups) = (shape.shards.to_le_bytes(), shape.groups.to_le_bytes());
    [&[VERSION][..], &shards, &groups].concat()
}

fn decode(cell: &[u8]) -> Option<BootstrapClusterShape> {
    let (&[VERSION, a, b, c, d], groups) = cell.split_first_chunk()? else { return None };
    let groups = u32::from_le_bytes(groups.try_into().ok()?);
    Some(BootstrapClusterShape { shards: u32::from_le_bytes([a, b, c, d]), groups })
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftstore::SimulatedDisk;

    /// The cell's layout is stable, and decoding rejects any other bytes.
    #[test]
    fn golden_cell() {
        let shape = BootstrapClusterShape { shards: 256, groups: 3 };
        assert_eq!(encode(shape), [1, 0, 1, 0, 0, 3, 0, 0, 0]);
        assert_eq!(parse_shape_cell(&encode(shape)).unwrap(), shape);
        for bad in [&[][..], &[1, 0, 1, 0, 0, 3, 0, 0], &[0, 0, 1, 0, 0, 3, 0, 0, 0]] {
            assert_eq!(decode(bad), None);
        }
    }

    /// A cell from a later build is distinguished from a corrupt one.
    #[test]
    fn a_later_format_is_named() {
        let why = parse_shape_cell(&[2, 0, 1, 0, 0, 3, 0, 0, 0, 7]).unwrap_err().to_string();
        assert!(why.contains("format version 2, this build reads 1"), "{why}");
    }

    /// A disk rejects counts that differ from the stored ones.
    #[tokio::test]
    async fn a_disk_remembers() {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        let shape = BootstrapClusterShape { shards: 16, groups: 2 };
        check_or_store_shape(&disk, shape).await.unwrap();
        check_or_store_shape(&disk, shape).await.unwrap();
        for (configured, field) in [
            (BootstrapClusterShape { shards: 32, ..shape }, "shards"),
            (BootstrapClusterShape { groups: 3, ..shape }, "groups"),
        ] {
            let error = check_or_store_shape(&disk, configured).await.unwrap_err().to_string();
            assert!(error.contains(field), "{error}");
        }
    }
}

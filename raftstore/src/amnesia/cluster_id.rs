//! Stores which cluster a disk belongs to. A reset of the disk keeps it.
//!
//! ```text
//! cell "cluster_id", version 1   id u128 · whether the cluster's level requires it in handshakes u8 (0 or 1)
//! ```

use crate::amnesia::cell::MetadataCellDescriptor;
use crate::amnesia::formation::load_founded_cluster;
use crate::codec::{DecodeError, expect_end, take_u8, take_u128};
use crate::disk::Disk;
use crate::error::FatalNodeError;
use crate::transport::AdoptedCluster;
use bytes::Bytes;
use proto::ClusterId;
use std::sync::Arc;

const CELL: MetadataCellDescriptor = MetadataCellDescriptor { name: "cluster_id", version: 1 };

/// The id of the cluster that `disk` belongs to; `None` if the disk is new, or joined under an earlier release. Writes nothing.
///
/// # Errors
/// [`FatalNodeError::Storage`] if the disk fails or a cell is damaged.
pub async fn stored_cluster_id(disk: &Arc<dyn Disk>) -> Result<Option<ClusterId>, FatalNodeError> {
    match load_adopted_cluster(disk).await? {
        Some(cluster) => Ok(Some(cluster.id)),
        None => load_founded_cluster(disk).await,
    }
}

pub(crate) async fn load_adopted_cluster(
    disk: &Arc<dyn Disk>,
) -> Result<Option<AdoptedCluster>, FatalNodeError> {
    CELL.load_cell(disk, decode).await
}

pub(crate) async fn save_adopted_cluster(
    disk: &Arc<dyn Disk>,
    cluster: AdoptedCluster,
) -> Result<(), FatalNodeError> {
    CELL.save_cell(disk, encode(cluster)).await
}

fn encode(AdoptedCluster { id, requires_claims }: AdoptedCluster) -> Bytes {
    CELL.add_version_and_checksum(&[&id.0.to_le_bytes()[..], &[u8::from(requires_claims)]].concat())
}

fn decode(cell: Bytes) -> Result<AdoptedCluster, DecodeError> {
    let (what, mut rest) = (CELL.name, CELL.verify_and_unwrap(cell)?);
    let (id, requires_claims) = (ClusterId(take_u128(&mut rest, what)?), take_u8(&mut rest, what)? != 0);
    expect_end(&rest, what, AdoptedCluster { id, requires_claims })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cell's layout does not drift, and a damaged one passes for no cluster.
    #[test]
    fn golden_cell() {
        let cluster = AdoptedCluster { id: ClusterId(258), requires_claims: true };
        let cell = encode(cluster);
        assert_eq!((cell[0], &cell[5..]), (1, &[2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1][..]));
        assert_eq!(decode(cell.clone()), Ok(cluster));
        for at in 0..cell.len() {
            let mut flipped = cell.to_vec();
            flipped[at] ^= 1;
            assert!(decode(flipped.into()).is_err() && decode(cell.slice(..at)).is_err(), "{at}");
        }
    }
}

//! Cluster bootstrap, and how it prevents a node that lost its disk from voting as before.
//!
//! At its first start a node draws a random *incarnation*, which identifies its disk for the disk's lifetime. The initial
//! members learn each other's before any of them votes: the one with the lowest id collects and persists them, and the
//! others copy the list from it or from a node that already has it. So there is one list, every group's initial membership
//! is built from it, and a node that has it is *formed*.
//!
//! An initial member initializes its groups, and so starts voting, only once it has formed. A node that lost its disk
//! returns under a new incarnation, finds the old one in the list of any formed node, and knows that it is no longer an
//! initial member: its votes and acknowledged entries were lost with the disk. Its former replicas are gone for good; it may
//! join their groups with new ones (see the membership module).
//!
//! A node without the list answers only while it is forming itself. Otherwise the nodes that joined, or came back on new disks,
//! would look like the members of a cluster that has yet to form.
//!
//! ```text
//! cell "formation", version 2   acquaintance
//! question                      empty
//! answer                        acquaintance
//! acquaintance                  incarnation u128 · formed u8 (0 or 1) · members u16 ·
//!                               per member: node u64, incarnation u128
//! ```

use crate::amnesia::cell::MetadataCellDescriptor;
use crate::codec::{DecodeError, expect_end, take_u8, take_u16, take_u64, take_u128};
use crate::disk::Disk;
use crate::error::FatalNodeError;
use crate::runtime::random;
use bytes::{BufMut, Bytes, BytesMut};
use proto::{ClusterId, Incarnation, NodeId};
use rand::Rng;
use std::collections::BTreeMap;
use std::sync::Arc;

const CELL: MetadataCellDescriptor = MetadataCellDescriptor { name: "formation", version: 2 };

/// A disk's incarnation and the cluster's initial members, as persisted and as sent to other initial members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IncarnationAndInitialMembers {
    /// Drawn once, when the disk was new.
    pub(crate) incarnation: Incarnation,
    /// The initial members' incarnations, once settled; never changed after that, and the same on every node that has them.
    pub(crate) members: Option<BTreeMap<NodeId, Incarnation>>,
}

impl IncarnationAndInitialMembers {
    /// Loads the record, if the disk has one.
    pub(crate) async fn load(disk: &Arc<dyn Disk>) -> Result<Option<Self>, FatalNodeError> {
        CELL.load_cell(disk, Self::decode_cell).await
    }

    /// Loads the record, or creates a new incarnation on a disk that has none.
    pub(crate) async fn load_or_create(disk: &Arc<dyn Disk>) -> Result<Self, FatalNodeError> {
        if let Some(formation) = Self::load(disk).await? {
            return Ok(formation);
        }
        let formation = Self { incarnation: random_incarnation(), members: None };
        formation.save(disk).await?;
        Ok(formation)
    }

    /// Persists the record.
    pub(crate) async fn save(&self, disk: &Arc<dyn Disk>) -> Result<(), FatalNodeError> {
        CELL.save_cell(disk, self.encode()).await
    }

    /// The same record with a new incarnation.
    pub(crate) fn with_new_incarnation(self) -> Self {
        Self { incarnation: random_incarnation(), ..self }
    }

    fn encode(&self) -> Bytes {
        CELL.add_version_and_checksum(&self.encode_reply())
    }

    fn decode_cell(cell: Bytes) -> Result<Self, DecodeError> {
        Self::decode_reply(CELL.verify_and_unwrap(cell)?)
    }

    /// Encodes the reply to another initial member's request.
    pub(crate) fn encode_reply(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u128_le(self.incarnation.0);
        bytes.put_u8(u8::from(self.members.is_some()));
        let count = self.members.as_ref().map_or(0, BTreeMap::len);
        bytes.put_u16_le(u16::try_from(count).expect("a cluster is born with fewer than 65,536 nodes"));
        for (node, incarnation) in self.members.iter().flatten() {
            bytes.put_u64_le(node.0);
            bytes.put_u128_le(incarnation.0);
        }
        bytes.freeze()
    }

    /// Decodes such a reply.
    pub(crate) fn decode_reply(mut answer: Bytes) -> Result<Self, DecodeError> {
        let what = "formation";
        let incarnation = Incarnation(take_u128(&mut answer, what)?);
        let formed = match take_u8(&mut answer, what)? {
            0 => false,
            1 => true,
            _ => return Err(DecodeError { what, why: "the formed flag is neither 0 nor 1" }),
        };
        let mut members = BTreeMap::new();
        for _ in 0..take_u16(&mut answer, what)? {
            let node = NodeId(take_u64(&mut answer, what)?);
            members.insert(node, Incarnation(take_u128(&mut answer, what)?));
        }
        expect_end(&answer, what, Self { incarnation, members: formed.then_some(members) })
    }
}

/// Whether the node of `disk` has completed bootstrap with its cluster's other initial members. Until then it has cast no
/// vote and holds no data, so it may still join another cluster.
///
/// # Errors
/// [`FatalNodeError::Storage`] if the disk fails or its cell is damaged.
pub async fn has_formed(disk: &Arc<dyn Disk>) -> Result<bool, FatalNodeError> {
    Ok(load_founded_cluster(disk).await?.is_some())
}

/// The cluster that `disk` has founded, if any.
pub(crate) async fn load_founded_cluster(disk: &Arc<dyn Disk>) -> Result<Option<ClusterId>, FatalNodeError> {
    let formation = IncarnationAndInitialMembers::load(disk).await?;
    Ok(formation
        .and_then(|formation| formation.members)
        .map(|members| ClusterId::from_founders(members.values())))
}

fn random_incarnation() -> Incarnation {
    let half = || u128::from(random().next_u64());
    Incarnation(half() << 64 | half())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;

    fn formed() -> IncarnationAndInitialMembers {
        let members = BTreeMap::from([(NodeId(1), Incarnation(11)), (NodeId(2), Incarnation(22 << 100))]);
        IncarnationAndInitialMembers { incarnation: Incarnation(11), members: Some(members) }
    }

    /// The cell's layout does not drift, and comes back as it was.
    #[test]
    fn golden_cell() {
        let members = BTreeMap::from([(NodeId(1), Incarnation(7))]);
        let cell =
            IncarnationAndInitialMembers { incarnation: Incarnation(258 | 3 << 120), members: Some(members) }
                .encode();
        let own = [2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 3, 1, 1, 0];
        let member = [1, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(cell[0], 2);
        assert_eq!(cell[1..5], [0x8a, 0xe5, 0x04, 0x20]);
        assert_eq!(cell[5..], [&own[..], &member[..]].concat());
        for formation in
            [formed(), IncarnationAndInitialMembers { incarnation: Incarnation(5), members: None }]
        {
            assert_eq!(IncarnationAndInitialMembers::decode_cell(formation.encode()), Ok(formation.clone()));
            assert_eq!(IncarnationAndInitialMembers::decode_reply(formation.encode_reply()), Ok(formation));
        }
        assert!(IncarnationAndInitialMembers::decode_reply(Bytes::from_static(b"short")).is_err());
    }

    /// A corrupt cell prevents startup, with the reason: no bit flip or truncation is mistaken for another incarnation,
    /// another initial member, or a node that has not bootstrapped yet.
    #[tokio::test]
    async fn a_damaged_cell_stops_the_node() {
        let whole = formed().encode();
        let flipped = (0..whole.len() * 8).map(|bit| {
            let mut cell = whole.to_vec();
            cell[bit / 8] ^= 1 << (bit % 8);
            cell
        });
        let cut = (0..whole.len()).map(|length| whole[..length].to_vec());
        let stray = std::iter::once([&whole[..], &[0]].concat());
        for cell in flipped.chain(cut).chain(stray) {
            let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
            disk.write_cell(CELL.name, &cell).unwrap();
            let fatal = IncarnationAndInitialMembers::load_or_create(&disk).await.unwrap_err();
            assert!(
                matches!(&fatal, FatalNodeError::Storage(why) if why.contains("cell formation is damaged")),
                "{cell:?}: {fatal}"
            );
        }
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        disk.write_cell(CELL.name, &whole).unwrap();
        assert_eq!(IncarnationAndInitialMembers::load_or_create(&disk).await.unwrap(), formed());
    }
}

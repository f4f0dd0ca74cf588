//! What belongs to a space beside its keys: its existence and its sequences.

use crate::cluster::connector::Context;
use crate::datasets::cluster_view::ClusterView;
use crate::datasets::compare::Comparison;
use crate::datasets::expansion::DatasetPair;
use crate::datasets::space_kind::SpaceKind;
use crate::datasets::space_roles::SpaceRole;
use crate::error::Result;
use crate::format::manifest::{BackupManifest, StoredBackup};
use crate::restore::sequences::raise_placed_sequences;
use client::{Client, Range};
use kvserver::service::SpaceJson;
use proto::DEFAULT_SPACE;
use service_host::dataset::ItemFilter;

/// The spaces among the datasets of a restore.
pub(super) struct PlainSpaceChanges<'a> {
    /// Each with the backup's id and rules, and the destination's name.
    restored: Vec<(&'a DatasetPair, SpaceJson)>,
    /// Users' spaces that were created after the backup.
    later: Vec<&'a str>,
}

impl<'a> PlainSpaceChanges<'a> {
    pub(super) fn new(
        comparison: &'a Comparison,
        manifest: &BackupManifest,
        cluster: &ClusterView,
        replaces: bool,
    ) -> Self {
        let (mut restored, mut later) = (Vec::new(), Vec::new());
        let pairs = comparison.datasets.iter().map(|dataset| &dataset.pair);
        for pair in pairs.filter(|pair| pair.kind.name() == SpaceKind::NAME) {
            let name = &pair.destination.dataset;
            let is_deletable = pair.destination.items == ItemFilter::All
                && name != DEFAULT_SPACE
                && matches!(cluster.roles.role_of(name), SpaceRole::User)
                && cluster.spaces.iter().any(|space| space.name == *name);
            match manifest.spaces.iter().find(|space| space.name == pair.source.dataset) {
                Some(space) => restored.push((pair, SpaceJson { name: name.clone(), ..space.clone() })),
                None if replaces && is_deletable => later.push(name.as_str()),
                None => {}
            }
        }
        Self { restored, later }
    }

    /// The spaces that must exist.
    pub(super) fn destinations(&self) -> Vec<SpaceJson> {
        self.restored.iter().map(|(_, space)| space.clone()).collect()
    }

    /// Raises each sequence that numbers selected keys.
    pub(super) async fn raise_sequences(&self, chain: &[StoredBackup], client: &Client) -> Result<()> {
        if self.restored.is_empty() {
            return Ok(());
        }
        raise_placed_sequences(chain, &|id, sequence| {
            self.restored.iter().filter(|(_, space)| space.id == id).find_map(|(pair, space)| {
                let name = sequence_at_destination(sequence, &pair.source.items, &pair.destination.items)?;
                Some((client.space(&space.name), name))
            })
        })
        .await
    }

    /// Deletes the later spaces, whose keys are gone by now. `context` must be fenced.
    pub(super) async fn delete_later_spaces(&self, client: &Client, context: &Context) -> Result<()> {
        for name in &self.later {
            if client.space(name).scan(Range::default()).collect(1).await?.is_empty() {
                context.delete_space(name).await?;
            } else {
                context
                    .observer
                    .warn(&format!("the space {name} stays, because clients still hold or write keys in it"));
            }
        }
        Ok(())
    }
}

/// The sequence that must not repeat the numbers of the backup's `sequence`; `None` if no selected key has one.
fn sequence_at_destination(
    sequence: &[u8],
    source: &ItemFilter,
    destination: &ItemFilter,
) -> Option<Vec<u8>> {
    match sequence.strip_prefix(source.prefix()) {
        Some(_) if matches!(source, ItemFilter::Exact(_)) => None,
        Some(rest) => Some([destination.prefix(), rest].concat()),
        None => {
            let digits =
                source.prefix().strip_prefix(sequence).filter(|rest| rest.iter().all(u8::is_ascii_digit))?;
            destination.prefix().strip_suffix(digits).map(<[u8]>::to_vec)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sequence follows its keys to a new prefix, also if only some are selected. Others stay.
    #[test]
    fn sequences_follow_their_keys() {
        for (source, destination, raised) in [
            ("", "", Some("jobs/")),
            ("jo", "old/jo", Some("old/jobs/")),
            ("jobs/00", "jobs/00", Some("jobs/")),
            ("jobs/00", "first", None),
            ("jobs/done/", "jobs/done/", None),
            ("carts/", "carts/", None),
        ] {
            let [from, to] = [source, destination].map(|prefix| ItemFilter::Prefix(prefix.into()));
            assert_eq!(
                sequence_at_destination(b"jobs/", &from, &to).as_deref(),
                raised.map(str::as_bytes),
                "{source}"
            );
        }
    }
}

//! What backup and restore know about spaces: all of it comes from the services' [`DataKind`]s and [`RestorePlan`]s.
//!
//! *Bulk* spaces are those that name blobs, the space of the blobs' records, and those attached to either. They are useless
//! without each other and without the chunks. The commands call all bulk data files.

use crate::error::{Error, Result};
use common::btree::CollectBTree;
use kvserver::service::SpaceJson;
use service_catalog::{all_data_kinds, all_services};
use service_host::{DataKind, RestorePlan, SettingsRestorePlan, chunks};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

static KINDS: LazyLock<Vec<Box<dyn DataKind>>> = LazyLock::new(all_data_kinds);

/// The kinds whose keys own blobs, by the space of these keys.
static BLOB_OWNERS: LazyLock<BTreeMap<&str, Vec<&dyn DataKind>>> = LazyLock::new(|| {
    let mut owners = BTreeMap::<_, Vec<_>>::new();
    for kind in KINDS.iter() {
        for space in kind.spaces().into_iter().filter(|space| space.names_blobs) {
            owners.entry(space.name).or_default().push(&**kind);
        }
    }
    owners
});

/// The space that names blobs for each space that is attached to one.
static ATTACHED: LazyLock<BTreeMap<&str, &str>> = LazyLock::new(|| {
    let plans = new_restore_plans();
    let attached = |space| {
        let covering = plans.iter().filter(move |plan| plan.covers(space));
        covering.flat_map(move |plan| plan.attached_spaces(space)).map(move |attached| (*attached, space))
    };
    spaces_naming_blobs().flat_map(attached).collect()
});

/// The spaces all of whose keys a plan merges.
static MERGED: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    let plans = new_restore_plans();
    let declared = KINDS.iter().flat_map(|kind| kind.spaces()).map(|space| space.name);
    declared.filter(|name| plans.iter().any(|plan| plan.covers(name) && plan.merges_all_keys())).collect_set()
});

/// Refuses the spaces of services that are not built in: a restore would lack their plans.
pub(crate) fn check_features(spaces: &[SpaceJson]) -> Result<()> {
    spaces.iter().try_for_each(|SpaceJson { name, .. }| match service_catalog::missing_feature(name) {
        Some(feature) => Err(Error::Failed(format!(
            "the space {name} needs a flotilla that is built with the feature {feature}"
        ))),
        None => Ok(()),
    })
}

/// The plans of all kinds and services, for one restore. Retention comes before the data that it protects.
pub(crate) fn new_restore_plans() -> Vec<Box<dyn RestorePlan>> {
    let of_kinds = KINDS.iter().filter_map(|kind| kind.restore_plan());
    let services = all_services();
    let settings: Box<dyn RestorePlan> = Box::new(SettingsRestorePlan::new(&services));
    [settings]
        .into_iter()
        .chain(of_kinds)
        .chain(services.iter().filter_map(|service| service.restore_plan()))
        .collect()
}

pub(crate) fn spaces_naming_blobs() -> impl Iterator<Item = &'static str> {
    BLOB_OWNERS.keys().copied()
}

/// The kinds whose keys in `space` may own blobs.
pub(crate) fn blob_owners(space: &str) -> &'static [&'static dyn DataKind] {
    BLOB_OWNERS.get(space).map_or(&[], Vec::as_slice)
}

pub(crate) fn names_blobs(space: &str) -> bool {
    BLOB_OWNERS.contains_key(space)
}

/// Whether a load adds to the cluster's keys in this space, whatever these are, instead of copying the backup's one by one.
pub(crate) fn is_merged_space(name: &str) -> bool {
    name == chunks::SPACE || MERGED.contains(name)
}

/// An attached space is an ordinary one if `all` spaces lack the one that it refers to.
pub(crate) fn is_bulk_space(all: &[SpaceJson], name: &str) -> bool {
    let is_attached = ATTACHED.get(name).is_some_and(|space| find_space_id(all, space).is_some());
    name == chunks::SPACE || names_blobs(name) || is_attached
}

/// The id of the space called `name`.
pub fn find_space_id(spaces: &[SpaceJson], name: &str) -> Option<u32> {
    spaces.iter().find(|space| space.name == name).map(|space| space.id)
}

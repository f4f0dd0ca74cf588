//! What the bulk writer takes from a backup. It takes only what has an empty destination.
//!
//! A *standalone* space belongs to no dataset, and so cannot be compared: those of logs and metrics, settings, certificates and the
//! list of applications. The first two are merged with the cluster's own keys, and so always count as empty.

use super::options::{RestoreOptions, TREE_KIND};
use crate::cluster::connector::Context;
use crate::cluster::space_list::fetch_latest_spaces;
use crate::datasets::backup_view::BackupView;
use crate::datasets::expansion::DatasetPair;
use crate::datasets::selector::{Selector, SelectorSet};
use crate::datasets::space_kind::SpaceKind;
use crate::datasets::space_roles::{SpaceRole, SpaceRoles};
use crate::error::{Error, Result};
use crate::kinds::{is_bulk_space, is_merged_space};
use crate::node_keys::NodeKeyFilter;
use client::{Client, Consistency, Range};
use futures_util::{StreamExt, stream};
use kvserver::service::SpaceJson;
use proto::{DEFAULT_SPACE, is_space_name};
use serde::{Deserialize, Serialize};
use service_host::dataset::{DatasetKind, ItemFilter};
use service_host::{RESTORE_SPACE, chunks};
use service_recipes::missing_space_as_empty;
use std::collections::BTreeSet;
use tree_restore::TreeDatasetKind;
use trees::layout::TreeRoot;

/// How many spaces are checked for keys at once.
const SCANS_IN_FLIGHT_MAX: usize = 16;

/// The spaces whose keys lie under the roots of trees, and so are loaded tree by tree.
const TREE_SPACES: [&str; 2] = [trees::SPACE, access::ETCD_USERS_SPACE];

/// Which part of a restore is loaded. The checkpoint stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum LoadScope {
    /// All that the options select.
    Everything,
    /// These standalone spaces and these trees. The rest is compared.
    Parts { spaces: BTreeSet<String>, trees: BTreeSet<String> },
}

impl Default for LoadScope {
    fn default() -> Self {
        Self::Parts { spaces: BTreeSet::new(), trees: BTreeSet::new() }
    }
}

impl LoadScope {
    /// The empty destinations that a comparison would not fill: it knows no standalone space, and no users of a tree.
    pub(super) async fn find_empty_parts(
        options: &RestoreOptions,
        pairs: &[DatasetPair],
        backup: &BackupView,
        client: &Client,
        context: &Context,
    ) -> Result<Self> {
        if options.replaces {
            return Ok(Self::default());
        }
        let whole_names = |kind: &'static str| {
            let pairs = pairs.iter().filter(move |pair| is_whole_in_place(pair, kind));
            pairs.map(|pair| &pair.source.dataset)
        };
        let mut spaces = BTreeSet::new();
        let all = &backup.manifest().spaces;
        for space in all.iter().filter(|space| is_standalone(&space.name)) {
            let is_selected = match options.is_whole() {
                true => !(options.without_files && is_bulk_space(all, &space.name)),
                false => whole_names(SpaceKind::NAME).any(|name| *name == space.name),
            };
            let alone = LoadSelection::new(vec![space.clone()], BTreeSet::new(), all);
            if is_selected && alone.find_data(client, context).await?.is_none() {
                spaces.insert(space.name.clone());
            }
        }
        let mut trees = BTreeSet::new();
        let available = TreeDatasetKind.list_datasets(backup).await?;
        for name in whole_names(TREE_KIND).filter(|name| available.contains(*name)) {
            if is_tree_unused(client, name).await? {
                trees.insert(name.clone());
            }
        }
        Ok(Self::Parts { spaces, trees })
    }

    /// Whether the load writes this pair.
    pub(super) fn includes(&self, pair: &DatasetPair) -> bool {
        let Self::Parts { spaces, trees } = self else { return true };
        let names = [(SpaceKind::NAME, spaces), (TREE_KIND, trees)];
        names
            .iter()
            .any(|(kind, names)| is_whole_in_place(pair, kind) && names.contains(&pair.source.dataset))
    }

    /// Whether the backup's list of applications returns.
    pub(super) fn includes_applications(&self) -> bool {
        matches!(self, Self::Parts { spaces, .. } if spaces.contains(access::APPLICATIONS_SPACE))
    }

    /// `None` if nothing is loaded from a backup with these spaces.
    pub(super) fn to_selection(&self, options: &RestoreOptions, all: &[SpaceJson]) -> Option<LoadSelection> {
        match self {
            Self::Everything => LoadSelection::of_request(options, all),
            Self::Parts { spaces, trees } if spaces.is_empty() && trees.is_empty() => None,
            Self::Parts { spaces, trees } => {
                let spaces = all.iter().filter(|space| spaces.contains(&space.name)).cloned().collect();
                Some(LoadSelection::new(spaces, trees.clone(), all))
            }
        }
    }
}

/// The spaces and trees of one load.
#[derive(Debug)]
pub(super) struct LoadSelection {
    /// Each with the backup's id and rules, and with the name that it gets in the cluster.
    pub(super) spaces: Vec<SpaceJson>,
    /// Empty if it is whole.
    pub(super) trees: BTreeSet<String>,
    /// Whether it is the whole backup, for an empty cluster.
    pub(super) is_whole: bool,
}

impl LoadSelection {
    /// All that `options` select from a backup with these spaces; `None` if some of it needs a comparison.
    pub(super) fn of_request(options: &RestoreOptions, all: &[SpaceJson]) -> Option<Self> {
        if !options.selects_whole_datasets() {
            return None;
        }
        if options.is_whole() {
            let is_wanted = |space: &&SpaceJson| match space.name.as_str() {
                // A backup has the space of the signing key, but never the key.
                RESTORE_SPACE | access::SIGNING_SPACE => false,
                // An existing cluster keeps its own tokens: the backup may hold revoked ones.
                access::SPACE => !options.into_existing,
                name => !(options.without_files && is_bulk_space(all, name)),
            };
            let spaces = all.iter().filter(is_wanted).cloned().collect();
            return Some(Self { spaces, trees: BTreeSet::new(), is_whole: true });
        }
        let roles = SpaceRoles::all();
        // A space is closed while it is loaded, which `default` cannot be.
        let is_users = |name: &str| {
            name != DEFAULT_SPACE && is_space_name(name) && matches!(roles.role_of(name), SpaceRole::User)
        };
        let mut spaces = Vec::new();
        for name in options.whole_datasets(SpaceKind::NAME) {
            let space = all.iter().find(|space| space.name == name)?;
            let name = match &options.selectors.new_name {
                None if is_users(&name) || is_standalone(&name) => name,
                Some(new_name) if is_users(&name) && is_users(new_name) && spaces.is_empty() => {
                    new_name.clone()
                }
                _ => return None,
            };
            spaces.push(SpaceJson { name, ..space.clone() });
        }
        Some(Self::new(spaces, options.whole_datasets(TREE_KIND), all))
    }

    /// Trees bring their etcd users, or they would be open to all.
    fn new(mut spaces: Vec<SpaceJson>, trees: BTreeSet<String>, all: &[SpaceJson]) -> Self {
        if !trees.is_empty() {
            spaces.extend(all.iter().filter(|space| TREE_SPACES.contains(&space.name.as_str())).cloned());
        }
        Self { spaces, trees, is_whole: false }
    }

    /// Whether the load takes this key of one of its spaces.
    pub(super) fn includes_key(&self, space: &str, key: &[u8]) -> bool {
        self.is_whole
            || !TREE_SPACES.contains(&space)
            || TreeRoot::split(key).is_some_and(|(root, _)| self.trees.contains(root.name()))
    }

    /// Whole lines for the plan.
    pub(super) fn describe(&self) -> String {
        if self.is_whole {
            return "  the cluster is empty, and is offline until it has the whole backup\n".to_owned();
        }
        let spaces = self.spaces.iter().filter(|space| !TREE_SPACES.contains(&space.name.as_str()));
        let spaces = spaces.map(|SpaceJson { name, .. }| match is_merged_space(name) {
            true => {
                format!("  space {name}: gets the backup's data, unless it has some of the same origin\n")
            }
            false => format!("  space {name}: empty, and gets all of the backup's keys\n"),
        });
        let trees = self.trees.iter();
        let trees = trees.map(|name| format!("  tree {name}: empty, and gets all of the backup's keys\n"));
        spaces.chain(trees).collect()
    }

    /// Names a destination that is not empty. It scans each, because the nodes' key counts omit groups that do not respond.
    pub(super) async fn find_data(&self, client: &Client, context: &Context) -> Result<Option<String>> {
        for name in &self.trees {
            if !is_tree_unused(client, name).await? {
                return Ok(Some(format!("the tree {name}")));
            }
        }
        let must_be_empty = |space: &&SpaceJson| match space.name.as_str() {
            // Every cluster has tokens, logs and metrics from the start. Files and topics show in the spaces that name their chunks.
            access::SPACE | access::SIGNING_SPACE | RESTORE_SPACE => false,
            name if is_merged_space(name) => false,
            _ if self.is_whole => true,
            name => !TREE_SPACES.contains(&name) && self.spaces.iter().any(|it| it.name == name),
        };
        let existing = fetch_latest_spaces(client, context).await?;
        let node_keys = &NodeKeyFilter::new();
        let scans = existing.iter().filter(must_be_empty).map(|SpaceJson { name, .. }| async move {
            (name, node_keys.has_only_node_keys(client, name).await)
        });
        let mut scans = stream::iter(scans).buffered(SCANS_IN_FLIGHT_MAX);
        while let Some((name, is_empty)) = scans.next().await {
            if !is_empty? {
                return Ok(Some(format!("the space {name}")));
            }
        }
        Ok(None)
    }
}

/// Refuses a selected space that only stores other datasets, or describes the running cluster.
pub(super) fn require_datasets(set: &SelectorSet) -> Result<()> {
    let roles = SpaceRoles::all();
    for selector in &set.selectors {
        let Selector::Dataset { kind: SpaceKind::NAME, selection } = selector else { continue };
        let name = selection.dataset.as_str();
        // A service with a kind of its own, such as chat, gives its one dataset the name of its space.
        if !is_standalone(name) && roles.find_owner(name) != Some(name) {
            roles.require_plain(name).map_err(Error::Invalid)?;
        }
    }
    Ok(())
}

/// The refusal of a destination that was to be empty, and has keys in `place`.
pub(super) fn occupied_error(place: &str) -> Error {
    Error::Failed(format!(
        "the cluster holds keys, as in {place}: --into-existing writes the backup's data among the cluster's, and --replace also \
         deletes what the backup lacks"
    ))
}

/// See the module.
pub(super) fn is_standalone(space: &str) -> bool {
    [access::CERTIFICATES_SPACE, access::APPLICATIONS_SPACE].contains(&space)
        || (is_merged_space(space) && space != chunks::SPACE)
}

fn is_whole_in_place(pair: &DatasetPair, kind: &str) -> bool {
    pair.kind.name() == kind && pair.source.items == ItemFilter::All && pair.source == pair.destination
}

/// Whether a tree is missing or has nothing but its root. A load clears its tree, so that must have no history and no lease either.
async fn is_tree_unused(client: &Client, name: &str) -> Result<bool> {
    let tree = client.tree(name)?;
    let records = client.space(trees::SPACE).with_consistency(Consistency::Linearizable);
    let first = missing_space_as_empty(records.scan(Range::prefix(tree.routing_key())).collect(2).await)?;
    Ok(first.len() < 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_host::dataset::Selection;

    /// The spaces that store datasets, and the cluster's own, are refused with the flag that helps. Others can be selected.
    #[test]
    fn only_datasets_are_selected() {
        let refusal = |space: &str| {
            let selection = Selection { dataset: space.to_owned(), items: ItemFilter::All };
            let selectors = vec![Selector::Dataset { kind: SpaceKind::NAME, selection }];
            require_datasets(&SelectorSet { selectors, new_name: None }).err().map(|error| error.to_string())
        };
        for (space, advice) in [
            ("flotilla-trees", "--tree"),
            ("flotilla-files", "--bucket"),
            ("flotilla-log", "--topic"),
            ("redis.3", "--redis-db"),
            ("flotilla-chunks", "running cluster"),
            ("access", "running cluster"),
        ] {
            assert!(refusal(space).is_some_and(|why| why.contains(advice)), "{space}");
        }
        for space in ["billing", "schedule", "chat", "flotilla-telemetry", "flotilla-certificates"] {
            assert_eq!(refusal(space), None);
        }
    }
}

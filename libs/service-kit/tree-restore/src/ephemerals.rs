//! Finds the changes that live ephemeral znodes prevent: such a znode needs its ancestors, and can have no children.

use crate::item::{EPHEMERAL, TreeModel};
use crate::stored_tree::StoredTree;
use proto::Error;
use service_host::dataset::{DataView, Item, Selection};
use std::collections::BTreeSet;
use trees::znodes::BUILT_IN_PATHS;

/// Further paths are forgotten. The changes that they prevent are then attempted, and the writer warns of them.
const PATH_BYTES_MAX: usize = 32 << 20;
const PATH_OVERHEAD_BYTES: usize = 64;

const NAMED_PATHS_MAX: usize = 10;

/// The ephemeral znodes of a destination, and what was skipped for them.
#[derive(Debug, Default)]
pub struct EphemeralZnodes {
    paths: BTreeSet<Vec<u8>>,
    path_bytes: usize,
    skipped: usize,
    first_skipped: Vec<String>,
}

impl EphemeralZnodes {
    /// Begins with those above a selection of a tree, which its listing lacks.
    ///
    /// # Errors
    /// If the view cannot be read.
    pub async fn find_above(view: &dyn DataView, selection: &Selection) -> Result<Self, Error> {
        let (tree, mut found) = (StoredTree::open(view, &selection.dataset).await?, Self::default());
        if tree.model == TreeModel::Znodes {
            for path in paths_above(selection.items.prefix()) {
                if tree.read_item(path).await?.is_some_and(|it| it.is_ephemeral()) {
                    found.insert(path);
                }
            }
        }
        Ok(found)
    }

    /// Takes any item of the destination's listing.
    pub fn note_item(&mut self, item: &Item) {
        if item.summary == EPHEMERAL {
            self.insert(&item.name);
        }
    }

    pub(crate) fn insert(&mut self, path: &[u8]) {
        if self.path_bytes < PATH_BYTES_MAX && self.paths.insert(path.to_vec()) {
            self.path_bytes += path.len() + PATH_OVERHEAD_BYTES;
        }
    }

    /// Whether the deletion or the write of `path` must be skipped. If so, that is recorded.
    pub fn skip_if_prevented(&mut self, path: &[u8], is_deletion: bool) -> bool {
        let is_prevented = !self.paths.is_empty() && self.prevents(path, is_deletion);
        self.skipped += usize::from(is_prevented);
        if is_prevented && self.skipped <= NAMED_PATHS_MAX {
            self.first_skipped.push(path.escape_ascii().to_string());
        }
        is_prevented
    }

    /// A warning that names the first skipped paths.
    pub fn describe_skipped(&self, tree: &str) -> Option<String> {
        let (count, paths) = (self.skipped, self.first_skipped.join(", "));
        let rest = if count > NAMED_PATHS_MAX { " and others" } else { "" };
        (count > 0).then(|| {
            format!("tree {tree}: {count} skipped, above or below a live ephemeral znode: {paths}{rest}")
        })
    }

    fn prevents(&self, path: &[u8], is_deletion: bool) -> bool {
        if !is_deletion {
            return paths_above(path).any(|ancestor| self.paths.contains(ancestor));
        }
        let below = [path, &b"/"[..]].concat();
        // A built-in znode is only reset.
        !BUILT_IN_PATHS.iter().any(|it| it.as_bytes() == path)
            && self.paths.range(below.clone()..).next().is_some_and(|it| it.starts_with(&below))
    }
}

/// The ancestors of a path or a prefix, without the root.
pub(crate) fn paths_above(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (1..path.len()).filter(move |end| path[*end] == b'/').map(move |end| &path[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only deletions above an ephemeral znode and writes below it are skipped, and the warning names them.
    #[test]
    fn prevented_changes_are_named() {
        let mut ephemerals = EphemeralZnodes::default();
        ephemerals.insert(b"/app/n/e");
        for path in ["/", "/ap", "/app", "/app/n", "/app/n/e/k", "/app/n/e2/k"] {
            assert_eq!(
                ephemerals.skip_if_prevented(path.as_bytes(), true),
                ["/app", "/app/n"].contains(&path)
            );
            assert_eq!(ephemerals.skip_if_prevented(path.as_bytes(), false), path == "/app/n/e/k");
        }
        assert!(ephemerals.describe_skipped("t").unwrap().ends_with(": /app, /app/n, /app/n/e/k"));
    }
}

//! Trees as a kind of data. They belong to the state machine, so every build knows them.

use crate::data_kind::{DataFinding, DataKind, DataSpace};
use crate::host::Host;
use crate::lost_shards::LostShards;
use client::Client;
use client::tree::{Instruction, KeyCounterField, KeyRange, SPACE, TreeCommand, TreeError, TreePhase};
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use proto::{Error, IntoError};
use trees::layout::{TreeRoot, VersionKey};

pub(crate) struct TreeData;

impl DataKind for TreeData {
    fn name(&self) -> &'static str {
        "trees"
    }

    fn spaces(&self) -> Vec<DataSpace> {
        vec![DataSpace::new(SPACE).required("it holds all trees; `flotilla tree delete` removes one")]
    }

    fn repair_lost_shards<'a>(
        &'a self,
        client: &'a Client,
        lost: &'a LostShards,
    ) -> BoxFuture<'a, Result<Vec<String>, Error>> {
        Box::pin(open_recreated_trees(client, lost).map_err(IntoError::into_error))
    }

    fn findings<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, Result<Vec<DataFinding>, Error>> {
        Box::pin(find_closed_trees(host.client()).map_err(IntoError::into_error))
    }

    fn describe_lost_value(&self, space: &str, key: &[u8]) -> Option<String> {
        let (root, version) = parse_version(key).filter(|_| space == SPACE)?;
        Some(format!(
            "tree {}, key {} at revision {}",
            root.name(),
            version.key().escape_ascii(),
            version.counters().modified
        ))
    }

    fn discard_lost_value<'a>(
        &'a self,
        client: &'a Client,
        key: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(discard_version(client, key).map_err(IntoError::into_error))
    }
}

async fn find_closed_trees(client: &Client) -> Result<Vec<DataFinding>, TreeError> {
    let mut findings = Vec::new();
    for (tree, state) in client.tree_states().await? {
        let name = tree.name();
        if matches!(state.phase, TreePhase::Clearing | TreePhase::Loading) {
            findings.push(DataFinding::warning(
                format!("the tree {name} is being imported or restored, so it serves no client, and holds up backups"),
                "if the command has ended, run it again, or `flotilla tree delete` the tree",
            ));
        } else if state.write_blocks > 0 {
            findings.push(DataFinding::warning(
                format!("the tree {name} refuses new data, because an operator has raised an alarm"),
                "`etcdctl alarm disarm` ends it",
            ));
        }
    }
    Ok(findings)
}

/// A backup has a tree's records but not its state, so readers would not find it.
async fn open_recreated_trees(client: &Client, lost: &LostShards) -> Result<Vec<String>, TreeError> {
    let mut damage = Vec::new();
    for tree in client.trees().await? {
        if lost.contain(tree.routing_key()) {
            let revision = tree.execute(&TreeCommand::Open).await?.revision;
            damage.push(format!(
                "the tree {} is as the backup has it, and continues at revision {revision}",
                tree.name()
            ));
        }
    }
    Ok(damage)
}

/// Removing the record would bring an older version back. So this deletes the key if the version is current, and compacts it away.
/// A znode only loses its data, since its parent and its children need it.
async fn discard_version(client: &Client, record: &[u8]) -> Result<bool, TreeError> {
    let Some((root, version)) = parse_version(record) else { return Ok(false) };
    let (tree, key) = (client.tree(root.name())?, version.key());
    let discard = if version.attributes().is_empty() {
        Instruction::Delete(KeyRange::Key(&key[..]))
    } else {
        Instruction::Put { key: &key, value: &[], lease: None }
    };
    tree.execute_if(&key, (KeyCounterField::Modified, version.counters().modified), discard).await?;
    tree.execute(&TreeCommand::CompactAll).await.map(|_| true)
}

fn parse_version(record: &[u8]) -> Option<(TreeRoot<'_>, VersionKey<'_>)> {
    let (root, _) = TreeRoot::split(record)?;
    Some((root, root.parse_version_or_tail(record)?))
}

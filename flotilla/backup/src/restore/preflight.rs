//! What a bulk load reads and refuses before its first write. A dry run does the same, so nothing here may write.

use super::contents::RestoreContents;
use super::options::RestoreOptions;
use super::selection::SpaceSelection;
use super::{checkpoint, files, rate_limits};
use crate::automation::pauses::PauseClient;
use crate::check::verify_backups;
use crate::cluster::connector::Context;
use crate::cluster::space_list::fetch_latest_spaces;
use crate::error::Error;
use crate::format::manifest::StoredBackup;
use crate::kinds::{check_features, find_space_id, is_bulk_space, spaces_naming_blobs};
use crate::points::lookup::open_named_backup;
use crate::store::path::BackupPath;
use client::Client;
use futures_util::{StreamExt, stream};
use kvserver::RecoveryKey;
use kvserver::service::SpaceJson;
use service_host::PauseReason;

/// How many spaces are checked for keys at once.
const SCANS_IN_FLIGHT_MAX: usize = 16;

/// A verified backup, and what a bulk load takes from it.
pub(super) struct BulkLoad {
    pub(super) chain: Vec<StoredBackup>,
    pub(super) selection: Option<SpaceSelection>,
    /// The backup's id and the options, for the checkpoint.
    pub(super) id: String,
    pub(super) recovery: Option<RecoveryKey>,
    pub(super) wants_files: bool,
    /// The spaces to write.
    pub(super) wanted: Vec<SpaceJson>,
    pub(super) contents: RestoreContents,
    pub(super) client: Client,
    pub(super) pauses: PauseClient,
}

impl BulkLoad {
    pub(super) async fn prepare(
        context: &Context,
        options: &RestoreOptions,
        folder: &BackupPath,
        load_key: &dyn Fn() -> Result<Option<RecoveryKey>, Error>,
    ) -> Result<Self, Error> {
        let chain = open_named_backup(folder, &*context.observer)?.lock_with_ancestors()?;
        let manifest = &chain[0].manifest;
        if let Some(missing) = manifest.describe_missing_keys() {
            context.observer.warn(&missing);
        }
        let mut names = options.spaces();
        if !options.trees().is_empty() && find_space_id(&manifest.spaces, access::ETCD_USERS_SPACE).is_some()
        {
            names.push(access::ETCD_USERS_SPACE.to_owned());
        }
        let owned_selection = SpaceSelection::new(
            &manifest.spaces,
            &names,
            options.selectors.new_name.as_deref(),
            &*context.observer,
        )?;
        let selection = owned_selection.as_ref();
        let mut id = match selection {
            Some(selection) => format!("{} {}", manifest.id, selection.options),
            None if options.without_files => format!("{} --without-files", manifest.id),
            None => manifest.id.clone(),
        };
        let recovery = load_key()?;
        let wants_files = selection.map_or(!options.without_files, |selection| {
            spaces_naming_blobs().any(|name| selection.writes_to(name))
        });
        verify_backups(&chain, wants_files && manifest.needs_packs(), &*context.observer).await?;
        let is_wanted = |space: &&SpaceJson| match space.name.as_str() {
            // A backup has the space of the signing key, but never the key.
            checkpoint::SPACE | access::SIGNING_SPACE => false,
            name => wants_files || !is_bulk_space(&manifest.spaces, name),
        };
        let selected = selection.map_or(&manifest.spaces, |selection| &selection.spaces);
        let wanted: Vec<&SpaceJson> = selected.iter().filter(is_wanted).collect();
        check_features(&wanted)?;
        let mut contents = RestoreContents::read(&chain, &wanted, context.observer.clone()).await?;
        let client = rate_limits::connect_unlimited(context, options.timeout).await?;
        let pauses = PauseClient::connect(context, PauseReason::Restore, options.paused).await?;
        // The level that has pauses also has the floors of trees.
        id.push_str(&contents.tree_plan.select(&options.trees(), pauses.is_supported)?);
        if options.tree_revisions_above > options.revisions_above && !pauses.is_supported {
            return Err(Error::Failed(
                "--tree-revisions-above needs `flotilla upgrade finish`: pass --revisions-above".to_owned(),
            ));
        }
        contents.compare_with_cluster(&client).await?;
        let wanted = wanted.into_iter().cloned().collect();
        Ok(Self {
            chain,
            selection: owned_selection,
            id,
            recovery,
            wants_files,
            wanted,
            contents,
            client,
            pauses,
        })
    }

    /// Fails if the load could neither begin nor resume.
    pub(super) async fn check(mut self, context: &Context, options: &RestoreOptions) -> Result<(), Error> {
        let spaces = fetch_latest_spaces(&self.client, context).await?;
        match checkpoint::read_checkpoint(&self.client, &spaces).await? {
            Some((note, before, _)) => note.check_same_backup(&self.id, &before),
            None => {
                check_destination(
                    options,
                    &mut self.contents,
                    self.selection.as_ref(),
                    (&self.client, context),
                    &spaces,
                )
                .await
            }
        }
    }
}

/// Fails unless a load can begin in a cluster with these `spaces`.
pub(super) async fn check_destination(
    options: &RestoreOptions,
    contents: &mut RestoreContents,
    selection: Option<&SpaceSelection>,
    (client, context): (&Client, &Context),
    spaces: &[SpaceJson],
) -> Result<(), Error> {
    if options.into_existing {
        // The backup's tokens will be left out.
        contents.scoped_spaces.remove(access::SPACE);
        if contents.tree_space().is_some() && find_space_id(spaces, trees::SPACE).is_some() {
            contents.tree_plan.warn_of_replacement(&*context.observer);
        }
    } else {
        require_empty(client, contents, spaces, selection).await?;
    }
    files::check_cluster_takes_layouts(contents, context).await?;
    files::check_cluster_takes_files(contents, (client, context), spaces).await
}

/// Fails if the cluster, or the `selection`, holds keys. Scans each space, because the nodes' key counts omit groups that do
/// not respond.
pub(super) async fn require_empty(
    client: &Client,
    contents: &RestoreContents,
    spaces: &[SpaceJson],
    selection: Option<&SpaceSelection>,
) -> Result<(), Error> {
    if contents.tree_plan.is_selective() {
        return contents.tree_plan.require_empty(client).await;
    }
    let is_selected = |space: &&SpaceJson| match selection {
        // Every cluster records its own logs and metrics. Files and topics show in the spaces that name their chunks.
        _ if contents.is_merged(&space.name) => false,
        Some(selection) => selection.writes_to(&space.name),
        // A cluster has tokens from the start.
        None => ![access::SPACE, access::SIGNING_SPACE, checkpoint::SPACE].contains(&space.name.as_str()),
    };
    let scans = spaces.iter().filter(is_selected).map(|SpaceJson { name, .. }| async move {
        (name, contents.node_keys.has_only_node_keys(client, name).await)
    });
    let mut scans = stream::iter(scans).buffered(SCANS_IN_FLIGHT_MAX);
    while let Some((name, is_empty)) = scans.next().await {
        if !is_empty? {
            return Err(Error::Failed(match selection {
                Some(_) if name == trees::SPACE => {
                    "the cluster has trees: --into-existing replaces those that the backup has, and deletes their newer keys \
                     and history; --tree NAME --replace asks first and keeps the history".to_owned()
                }
                Some(_) => format!(
                    "the space {name} holds keys: --into-existing writes the backup's keys among them, --as NAME into another space"
                ),
                None => format!(
                    "the cluster holds keys, as in the space {name}: --into-existing writes the backup's keys among them, \
                     but replaces trees whole; --replace puts all data back as it was"
                ),
            }));
        }
    }
    Ok(())
}

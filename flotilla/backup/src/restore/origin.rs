//! Tells whether a backup comes from the cluster that it is restored into.

use crate::cluster::admin::fetch_cluster_id;
use crate::cluster::connector::Context;
use crate::error::Error;
use crate::format::manifest::StoredBackup;
use client::Client;

/// The name and id of the backup's cluster, unless it is this one.
pub(super) async fn find_foreign_origin(
    StoredBackup { manifest, .. }: &StoredBackup,
    client: &Client,
    context: &Context,
) -> Result<Option<String>, Error> {
    Ok(match manifest.cluster_id.as_ref().zip(fetch_cluster_id(context).await?) {
        Some((origin, own)) => (*origin != own).then(|| format!("{} with the id {origin}", manifest.cluster)),
        None => (manifest.cluster != client.cluster().await?.name).then(|| manifest.cluster.clone()),
    })
}

//! Verifies every key through every node. It uses HTTP, because the client would go to the leaders.

use super::known::Known;
use super::troubles::Troubles;
use crate::cluster::Cluster;
use anyhow::{Context, Result};
use futures_util::future::join_all;
use reqwest::StatusCode;

/// Reads every key once through each node.
///
/// # Errors
/// The HTTP client cannot be built. Failed and wrong reads are part of the result.
pub(super) async fn through_all_nodes(cluster: &Cluster, keys: &[(String, Known)]) -> Result<Troubles> {
    let pages = cluster.pages()?;
    let readings = cluster.http.iter().map(async |node| {
        let mut wrong = Troubles::default();
        for (key, known) in keys {
            let url = cluster.credentials.url(node, &format!("/v1/kv/{key}"));
            if let Err(why) = read(&pages, &url, known).await {
                wrong.add(format!("{key}: {why:#}"));
            }
        }
        wrong
    });
    let mut all = Troubles::default();
    for (wrong, node) in join_all(readings).await.into_iter().zip(&cluster.http) {
        all.take(wrong, &format!("through {node}"));
    }
    Ok(all)
}

async fn read(pages: &reqwest::Client, url: &str, known: &Known) -> Result<()> {
    let answer = pages.get(url).send().await.context("no answer")?;
    let found = match answer.status() {
        StatusCode::NOT_FOUND => None,
        _ => Some(answer.error_for_status()?.bytes().await?),
    };
    known.check(found.as_deref()).map_err(anyhow::Error::msg)
}

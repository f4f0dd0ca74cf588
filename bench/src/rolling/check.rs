//! Verifies every key through every node. It uses HTTP, because the client would go to the leaders.

use super::expected_value::ExpectedValue;
use super::failures::FailureLog;
use crate::cluster::LocalCluster;
use anyhow::{Context, Result};
use futures_util::future::join_all;
use reqwest::StatusCode;

/// Reads every key once through each node.
///
/// # Errors
/// The HTTP client cannot be built. Failed and wrong reads are part of the result.
pub(super) async fn verify_keys_on_all_nodes(
    cluster: &LocalCluster,
    keys: &[(String, ExpectedValue)],
) -> Result<FailureLog> {
    let pages = cluster.http_client()?;
    let readings = cluster.http.iter().map(async |node| {
        let mut wrong = FailureLog::default();
        for (key, known) in keys {
            let url = cluster.credentials.url(node, &format!("/v1/kv/{key}"));
            if let Err(why) = verify_key(&pages, &url, known).await {
                wrong.add(format!("{key}: {why:#}"));
            }
        }
        wrong
    });
    let mut all = FailureLog::default();
    for (wrong, node) in join_all(readings).await.into_iter().zip(&cluster.http) {
        all.merge(wrong, &format!("through {node}"));
    }
    Ok(all)
}

async fn verify_key(pages: &reqwest::Client, url: &str, known: &ExpectedValue) -> Result<()> {
    let answer = pages.get(url).send().await.context("no answer")?;
    let found = match answer.status() {
        StatusCode::NOT_FOUND => None,
        _ => Some(answer.error_for_status()?.bytes().await?),
    };
    known.check(found.as_deref()).map_err(anyhow::Error::msg)
}

//! `flotilla web show`.

use crate::error::SiteError;
use crate::publish::normalize_host;
use crate::reports::SiteVersion;
use crate::traffic::{ClusterSiteTraffic, SiteTraffic};
use crate::versions::SiteVersionStore;
use client::Client;
use serde::Serialize;
use service_cli::escape::escape_line;
use service_cli::terminal::format_table;
use std::fmt;

#[derive(Serialize)]
pub(super) struct SiteDetails {
    host: String,
    /// The current one first.
    versions: Vec<SiteVersion>,
    #[serde(flatten)]
    traffic: SiteTraffic,
    omitted_nodes: Vec<String>,
}

pub(super) async fn read_details(client: &Client, host: &str) -> Result<SiteDetails, SiteError> {
    let host = normalize_host(host)?;
    let versions = SiteVersionStore::new(client).history(&host).await?;
    let traffic = ClusterSiteTraffic::collect(client, &client.cluster().await?.nodes, Some(&host)).await;
    Ok(SiteDetails { traffic: traffic.of_site(&host), omitted_nodes: traffic.omitted_nodes, host, versions })
}

impl fmt::Display for SiteDetails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, versions, traffic, omitted_nodes } = self;
        writeln!(f, "{host} shows version {}", versions[0].version)?;
        writeln!(
            f,
            "{} requests since the nodes started, {} of them 404",
            traffic.requests, traffic.not_found
        )?;
        omitted_nodes.iter().try_for_each(|node| writeln!(f, "not counted: {}", escape_line(node)))?;
        let rows = versions
            .iter()
            .map(|site| vec![site.version.to_string(), site.published_time(), site.describe_content()]);
        write!(f, "\n{}", format_table(&["VERSION", "PUBLISHED (UTC)", "CONTENT"], rows))?;
        if !traffic.missing_paths.is_empty() {
            let rows = traffic
                .top_missing_paths()
                .into_iter()
                .map(|(path, count)| vec![path.to_owned(), count.to_string()]);
            write!(
                f,
                "\n{}",
                format_table(&["MISSING PATH", &traffic.path_count_heading().to_uppercase()], rows)
            )?;
        }
        Ok(())
    }
}

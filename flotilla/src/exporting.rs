//! What becomes of a node's traces: they go to the collector that its settings name, until the node has stopped.

use bytes::Bytes;
use kvserver::NodeConfig;
use raftstore::{Clock, SystemClock, random};
use rand::Rng;
use reqwest::Url;
use reqwest::redirect::Policy;
use service_cli::Failure;
use std::sync::Arc;
use std::time::Duration;
use traces::Tracer;
use traces::export::{Collector, Exporter, HttpCollector, Resource};

/// How long a node that has stopped waits for its last traces to be taken.
const LAST_TRACES_TIME: Duration = Duration::from_secs(1);

/// Where traces go, and of which requests there are some.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Destination {
    /// Where the collector takes them.
    pub(crate) url: Url,
    /// What it calls the cluster.
    pub(crate) service: String,
    /// The part of the requests without a context that are traced, from 0 to 1.
    pub(crate) share: f64,
}

/// The way to a collector; nothing where none is named.
pub(crate) struct Exporting(Option<Exporter>);

impl Exporting {
    /// What traces the requests of the node of `config`, and what sends that away.
    ///
    /// # Errors
    /// Where this process cannot send anything by HTTP.
    pub(crate) fn start(
        destination: Option<Destination>,
        config: &NodeConfig,
    ) -> Result<(Tracer, Self), Failure> {
        let Some(Destination { url, service, share }) = destination else {
            return Ok((Tracer::default(), Self(None)));
        };
        tracing::info!(node = %config.node, collector = url.host_str(), "requests are traced");
        let refused = |error| Failure::Failed(format!("{} cannot send traces: {error}", config.node));
        let collector = Arc::new(collector(url).map_err(refused)?);
        let (tracer, ended) = Tracer::new(share, || SystemClock.now_ns(), || random().next_u64());
        let exporter = Exporter::start(ended, resource(service, config), collector);
        Ok((tracer, Self(Some(exporter))))
    }

    /// Sends the last traces, where that is soon done.
    pub(crate) async fn stop(self) {
        if let Some(exporter) = self.0 {
            exporter.stop(LAST_TRACES_TIME).await;
        }
    }
}

fn collector(url: Url) -> Result<HttpCollector, reqwest::Error> {
    let client = service_host::web().redirect(Policy::none()).build()?;
    Ok(HttpCollector::new(client, url))
}

/// Asks the collector at `url` whether it would take traces: it is handed none, which it answers all the same.
///
/// # Errors
/// Why it would not.
pub(crate) async fn try_out(url: Url) -> Result<(), String> {
    let collector = collector(url).map_err(|error| error.to_string())?;
    let answer = collector.take(Bytes::new()).await?;
    if (200..300).contains(&answer.status) { Ok(()) } else { Err(format!("it answers {}", answer.status)) }
}

/// How a collector tells nodes and clusters apart.
fn resource(service: String, config: &NodeConfig) -> Resource {
    vec![
        ("service.name", service),
        ("service.namespace", config.cluster.clone()),
        ("service.instance.id", config.node.to_string()),
        ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
    ]
}

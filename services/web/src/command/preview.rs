//! `flotilla web serve`: serves a local folder without a cluster.

use crate::body::ConnectionMemory;
use crate::egress::{EgressPolicy, PrivateOriginAllowlist};
use crate::folder::FolderSite;
use crate::proxy::Proxy;
use crate::serve::{ConnectionPeer, SiteSource, WebConnection};
use crate::warnings::BoundedWarnings;
use serde_json::{Value, json};
use service_host::{Failure, OperationMetrics};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

pub(super) const DEFAULT_ADDRESS: &str = "127.0.0.1:8000";

/// The connection limit and connection lifetime when serving a folder.
const CONNECTIONS_MAX: usize = 1_024;
const CONNECTION_LIFETIME: Duration = Duration::from_secs(3_600);

/// Once it listens, it calls `announce` with its address and warnings, as text and as JSON.
pub(super) async fn serve(
    folder: &Path,
    listen: &str,
    announce: impl FnOnce(String, Value),
) -> Result<(), Failure> {
    let mut warnings = BoundedWarnings::default();
    let source = SiteSource::Folder(Arc::new(FolderSite::open(folder, &mut warnings)?));
    let listener =
        TcpListener::bind(listen).await.map_err(|error| format!("cannot listen on {listen}: {error}"))?;
    let url = format!("http://{}/", listener.local_addr()?);
    let text = format!("{warnings}{} is at {url}\n", folder.display());
    announce(text, json!({ "url": url, "warnings": warnings.to_string() }));
    // On loopback only local users can connect, and they can reach this machine's other ports anyway.
    let is_local = listener.local_addr()?.ip().is_loopback();
    let allow = if is_local {
        PrivateOriginAllowlist::loopback_allowlist()
    } else {
        PrivateOriginAllowlist::default()
    };
    let proxy = Arc::new(Proxy::new(EgressPolicy::new(allow, None), &service_host::RequestMemory::default()));
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let place = places.clone().acquire_owned().await?;
        let Ok((stream, address)) = listener.accept().await else {
            // The system cannot accept another connection.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let (source, proxy) = (source.clone(), proxy.clone());
        let peer = ConnectionPeer { address: address.ip(), is_encrypted: false };
        common::task::spawn(async move {
            let answered = OperationMetrics::default();
            // Limit the lifetime, because browsers keep idle connections open.
            match timeout(
                CONNECTION_LIFETIME,
                WebConnection::new(&source, &proxy, &answered, stream, peer, ConnectionMemory::default())
                    .run(),
            )
            .await
            {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%error, "client disconnected"),
                Err(_) => tracing::debug!("connection reached its maximum lifetime"),
            }
            drop(place);
        });
    }
}

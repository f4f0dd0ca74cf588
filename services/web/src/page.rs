//! The console page and the `flotilla web` command.

use crate::body::ConnectionMemory;
use crate::egress::{EgressPolicy, PrivateOriginAllowlist};
use crate::folder::FolderSite;
use crate::proxy::Proxy;
use crate::publish::{SitePublisher, SiteSummary};
use crate::serve::{ConnectionPeer, SiteSource, WebConnection};
use crate::sites::{ANY, SiteCache, SiteRecord};
use crate::warnings::BoundedWarnings;
use client::Client;
use futures_util::future::BoxFuture;
use maud::html;
use service_host::{Failure, LinePrinter, Markup, ensure_service_space};
use service_host::{OperationMetrics, html::render_table};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

pub(crate) const ABOUT: &str = "Publish and list web sites\n\n`publish FOLDER`, `back HOST` and `remove HOST` change a site; \
                                `serve FOLDER` serves it from this machine. `publish files://BUCKET/FOLDER` shows \
                                a folder of the cluster's files and follows its changes.";

/// The default address for serving a folder.
const LISTEN: &str = "127.0.0.1:8000";

/// The connection limit and connection lifetime when serving a folder.
const CONNECTIONS_MAX: usize = 1_024;
const CONNECTION_LIFETIME: Duration = Duration::from_secs(3_600);

/// `flotilla web`, `flotilla web publish ./site --host example.test`, and so on.
pub(crate) async fn run_command(client: Client, words: Vec<String>) -> Result<String, Failure> {
    let (hosts, words): (Vec<&str>, Vec<&str>) =
        words.iter().map(String::as_str).partition(|word| word.starts_with("--host="));
    let mut hosts: Vec<String> = hosts.iter().map(|host| host["--host=".len()..].to_owned()).collect();
    if hosts.is_empty() {
        hosts.push(ANY.to_owned());
    }
    let publisher = SitePublisher::new(client.space(crate::SPACE));
    match *words {
        [] => {
            let line = |SiteSummary { host, version, files, bytes, folder }| {
                let content = folder.unwrap_or_else(|| format!("{files} files  {bytes} bytes"));
                format!("{host}  version {version}  {content}\n")
            };
            Ok(publisher.list_sites().await?.into_iter().map(line).collect())
        }
        ["publish", folder] => {
            ensure_service_space(&client, crate::SPACE).await?;
            publisher.publish(Path::new(folder), &hosts).await
        }
        ["back"] => publisher.roll_back(&hosts[0], None).await,
        ["back", host] => publisher.roll_back(host, None).await,
        ["back", host, version] => {
            let version = version.parse().map_err(|_| format!("a version is a number, not {version}"))?;
            publisher.roll_back(host, Some(version)).await
        }
        ["remove", host] => publisher.remove_site(host).await,
        _ => {
            Err("say nothing, publish FOLDER, back HOST [VERSION], remove HOST, or serve FOLDER [ADDRESS]"
                .into())
        }
    }
}

/// `flotilla web serve ./site` needs no cluster.
pub(crate) fn serve_folder(
    words: &[String],
    print_line: LinePrinter,
) -> Option<BoxFuture<'static, Result<String, Failure>>> {
    let (folder, listen) = match words {
        [word, folder] if word == "serve" => (folder.clone(), LISTEN.to_owned()),
        [word, folder, listen] if word == "serve" => (folder.clone(), listen.clone()),
        _ => return None,
    };
    Some(Box::pin(async move {
        let mut warnings = BoundedWarnings::default();
        let source = SiteSource::Folder(Arc::new(FolderSite::open(Path::new(&folder), &mut warnings)?));
        warnings.to_string().lines().for_each(|warning| print_line(warning));
        let listener = TcpListener::bind(&listen)
            .await
            .map_err(|error| format!("cannot listen on {listen}: {error}"))?;
        print_line(&format!("{folder} is at http://{}/", listener.local_addr()?));
        // On loopback only local users can connect, and they can reach this machine's other ports anyway.
        let is_local = listener.local_addr()?.ip().is_loopback();
        let allow = if is_local {
            PrivateOriginAllowlist::loopback_allowlist()
        } else {
            PrivateOriginAllowlist::default()
        };
        let proxy = Arc::new(Proxy::new(EgressPolicy::new(allow, None)));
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
            tokio::spawn(async move {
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
    }))
}

/// `/web` in the console.
pub(crate) async fn render_page(
    sites: Arc<SiteCache>,
    answered: OperationMetrics,
) -> Result<Markup, Failure> {
    let hosts = sites.hosts_with_versions();
    Ok(html! {
        @if hosts.is_empty() {
            p.soft { "No site is published. " code { "flotilla web publish ./site" } " publishes one." }
        } @else {
            (render_table("Published sites", &["host", "version", "files", "bytes"], html! {
                @for (host, (version, SiteRecord { files, bytes, folder, .. })) in &hosts {
                    tr {
                        td { (host) } td { (version) }
                        @if let Some(folder) = folder { td colspan="2" { (folder) } }
                        @else { td { (files) } td { (bytes) } }
                    }
                }
            }))
            p.soft { "This node has answered " (answered.requests()) " requests since it started." }
        }
    })
}

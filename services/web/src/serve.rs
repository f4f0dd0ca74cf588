//! Serves the requests of one HTTP connection.

use crate::body::{BodyWriter, ConnectionMemory};
use crate::cluster_folder::ClusterFolderSite;
use crate::folder::FolderSite;
use crate::proxy::{OriginRequestHead, Proxy};
use crate::response::{ResponseBodyRange, write_challenge_answer, write_head, write_rejection};
use crate::routing::{ResponseSource, RoutingDecision};
use crate::site_request::SiteRequest;
use crate::sites::{SiteCache, SiteResolution};
use crate::traffic::TrafficCounters;
use common::task::spawn_blocking;
use futures_util::future::BoxFuture;
use service_host::{Host, OperationMetrics};
use service_http1::{BufferedStream, Framing, HttpRejection, Request, empty_header_slots};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::time::Instant;

/// The buffers of a proxied request, in both directions and for TLS.
const PROXY_BYTES: usize = 128 << 10;

const NO_MEMORY: HttpRejection =
    HttpRejection { status: 503, why: "this node has no memory free; try again" };

/// Where sites come from.
#[derive(Clone, Debug)]
pub(crate) enum SiteSource {
    Cluster(Arc<SiteCache>),
    Folder(Arc<FolderSite>),
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionPeer {
    pub(crate) address: IpAddr,
    pub(crate) is_encrypted: bool,
}

/// What the connection does next.
enum NextConnectionStep {
    /// The head is in the buffer; a part of a file may follow, and then another request.
    Respond(Option<ResponseBodyRange>, bool),
    /// The request with this head must be resolved in the folder first.
    ResolveInFolder(Arc<FolderSite>, Vec<u8>),
    /// The same for a folder of the cluster's files.
    ResolveInClusterFolder(Arc<ClusterFolderSite>, Arc<TrafficCounters>, Vec<u8>),
    /// Another origin answers. The request's body is still to be read.
    Proxy(Box<OriginRequestHead>),
    /// The request may be for one of the cluster's ACME challenges.
    LookUpChallenge(BoxFuture<'static, Option<String>>),
    ReadMore,
}

/// The `Date` header, formatted once a second.
struct DateHeaderCache {
    text: String,
    at: Option<Instant>,
}

impl DateHeaderCache {
    #[expect(
        clippy::disallowed_methods,
        reason = "browsers compare the date with their own; nothing here depends on it"
    )]
    fn date(&mut self) -> &str {
        let now = Instant::now();
        if self.at.is_none_or(|at| now - at >= Duration::from_secs(1)) {
            self.text = httpdate::fmt_http_date(std::time::SystemTime::now());
            self.at = Some(now);
        }
        &self.text
    }
}

/// The status of a response head that this server wrote.
fn status_of_head(head: &[u8]) -> u16 {
    head.iter().skip("HTTP/1.1 ".len()).take(3).fold(0, |status, digit| 10 * status + u16::from(digit - b'0'))
}

/// One client connection.
pub(crate) struct WebConnection<'a, S> {
    source: &'a SiteSource,
    proxy: &'a Proxy,
    answered: &'a OperationMetrics,
    peer: ConnectionPeer,
    memory: ConnectionMemory,
    reader: BufferedStream<ReadHalf<S>>,
    writer: WriteHalf<S>,
    out: Vec<u8>,
    clock: DateHeaderCache,
    /// Answers ACME challenges; a preview has none.
    host: Option<&'a Host>,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin + Send> WebConnection<'a, S> {
    pub(crate) fn new(
        source: &'a SiteSource,
        proxy: &'a Proxy,
        answered: &'a OperationMetrics,
        stream: S,
        peer: ConnectionPeer,
        memory: ConnectionMemory,
    ) -> Self {
        let clock = DateHeaderCache { text: String::new(), at: None };
        let (reader, writer) = split(stream);
        Self {
            source,
            proxy,
            answered,
            peer,
            memory,
            reader: BufferedStream::new(reader),
            writer,
            out: Vec::new(),
            clock,
            host: None,
        }
    }

    pub(crate) fn with_host(self, host: &'a Host) -> Self {
        Self { host: Some(host), ..self }
    }

    /// Serves requests until the client closes the connection.
    pub(crate) async fn run(mut self) -> io::Result<()> {
        let mut challenge_host = self.host;
        let (mut resolved, mut since, mut began) = (None, None, Instant::now());
        loop {
            if resolved.is_none() {
                began = Instant::now();
            }
            let goes_on = match self.next_action(resolved.take(), challenge_host) {
                NextConnectionStep::LookUpChallenge(lookup) => {
                    let Some(answer) = lookup.await else {
                        challenge_host = None;
                        continue;
                    };
                    write_challenge_answer(&answer, &mut self.out);
                    return self.send_buffer(began).await;
                }
                NextConnectionStep::ReadMore if self.reader.read_head(&mut since).await? => continue,
                NextConnectionStep::ReadMore => return Ok(()),
                NextConnectionStep::ResolveInFolder(folder, head) => {
                    resolved = Some(resolve_in_folder(folder, head, self.peer).await?);
                    continue;
                }
                NextConnectionStep::ResolveInClusterFolder(folder, traffic, head) => {
                    resolved =
                        Some(Box::pin(resolve_in_cluster_folder(&folder, &traffic, &head, self.peer)).await?);
                    continue;
                }
                NextConnectionStep::Respond(part, goes_on) => {
                    self.send_response(part, began).await? && goes_on
                }
                NextConnectionStep::Proxy(request) => {
                    let Ok(_memory) = self.memory.responses.reserve(PROXY_BYTES).await else {
                        return self.refuse_for_memory(began).await;
                    };
                    // Boxed, or its state would enlarge the task of every connection.
                    let forwarded =
                        Box::pin(self.proxy.forward(&request, &mut self.reader, &mut self.writer)).await;
                    // The origin decides how long it takes.
                    self.answered.record(!matches!(forwarded, Ok(Some(_))), None);
                    forwarded?.unwrap_or(false)
                }
            };
            (since, challenge_host) = (None, self.host);
            self.memory.holder.download().restart();
            if !goes_on {
                return Ok(());
            }
        }
    }

    /// Parses buffered input and, for a complete request, writes the response head. `resolved` is the folder's result for
    /// it. `challenge_host` is `None` once it is known to be no challenge.
    fn next_action(
        &mut self,
        resolved: Option<RoutingDecision>,
        challenge_host: Option<&Host>,
    ) -> NextConnectionStep {
        self.out.clear();
        let mut room = empty_header_slots();
        let (request, end) = match Request::read(self.reader.arrived(), &mut room) {
            Ok(Some(read)) => read,
            Ok(None) => return NextConnectionStep::ReadMore,
            Err(refusal) => return reject_request(&mut self.out, refusal),
        };
        if let Some(lookup) = challenge_host
            .and_then(|host| host.look_up_acme_challenge(request.method, request.host, request.target))
        {
            return NextConnectionStep::LookUpChallenge(lookup);
        }
        let visitor = match SiteRequest::new(&request, self.peer.is_encrypted) {
            Ok(visitor) => visitor,
            Err(refusal) => {
                return reject_request(&mut self.out, require_get_or_head(&request).err().unwrap_or(refusal));
            }
        };
        let resolved = match (resolved, self.source) {
            (Some(resolved), _) => resolved,
            (None, SiteSource::Cluster(sites)) => match sites.resolve_request(&visitor) {
                SiteResolution::Decided(resolved) => resolved,
                SiteResolution::InFolder(folder, traffic) => {
                    return NextConnectionStep::ResolveInClusterFolder(
                        folder,
                        traffic,
                        self.reader.arrived()[..end].to_vec(),
                    );
                }
            },
            (None, SiteSource::Folder(folder)) => {
                return NextConnectionStep::ResolveInFolder(
                    folder.clone(),
                    self.reader.arrived()[..end].to_vec(),
                );
            }
        };
        let step = match (&resolved.found, require_get_or_head(&request)) {
            (ResponseSource::Proxy(url), _) => {
                match OriginRequestHead::new(&visitor, self.peer.address, url, resolved.vary) {
                    Ok(request) => NextConnectionStep::Proxy(Box::new(request)),
                    Err(refusal) => reject_request(&mut self.out, refusal),
                }
            }
            (ResponseSource::File(..) | ResponseSource::StatusOnly(_), Err(refusal)) => {
                reject_request(&mut self.out, refusal)
            }
            _ => {
                // An unread body is indistinguishable from the next request.
                let goes_on = request.keeps_alive && request.framing == Framing::Empty;
                NextConnectionStep::Respond(
                    write_head(&request, &resolved, self.clock.date(), goes_on, &mut self.out),
                    goes_on,
                )
            }
        };
        self.reader.take(end);
        step
    }

    /// Returns `false` if it has sent a refusal instead, which ends the connection.
    async fn send_response(&mut self, part: Option<ResponseBodyRange>, began: Instant) -> io::Result<bool> {
        let Some(part) = part.filter(|part| part.bytes > 0) else {
            return self.send_buffer(began).await.map(|()| true);
        };
        let Ok(body) = self.memory.admit(part).await else {
            return self.refuse_for_memory(began).await.map(|()| false);
        };
        self.answered.record_status(status_of_head(&self.out), Some(began.elapsed()));
        let blobs = match self.source {
            SiteSource::Cluster(sites) => Some(&*sites.blobs),
            SiteSource::Folder(_) => None,
        };
        BodyWriter { writer: &mut self.writer, head: &mut self.out }.send(body, blobs).await.map(|()| true)
    }

    async fn refuse_for_memory(&mut self, began: Instant) -> io::Result<()> {
        self.out.clear();
        write_rejection(NO_MEMORY, true, &mut self.out);
        self.send_buffer(began).await
    }

    async fn send_buffer(&mut self, began: Instant) -> io::Result<()> {
        self.answered.record_status(status_of_head(&self.out), Some(began.elapsed()));
        self.writer.write_all(&self.out).await
    }
}

/// Resolves the request with this head in a folder. The blocking thread parses the head again, since a request borrows its
/// buffer.
async fn resolve_in_folder(
    folder: Arc<FolderSite>,
    head: Vec<u8>,
    peer: ConnectionPeer,
) -> io::Result<RoutingDecision> {
    let find = move || {
        let mut room = empty_header_slots();
        let read = Request::read(&head, &mut room).map_err(io::Error::other)?;
        let (request, _) = read.ok_or(io::ErrorKind::UnexpectedEof)?;
        let visitor = SiteRequest::new(&request, peer.is_encrypted).map_err(io::Error::other)?;
        Ok(folder.resolve_request(&visitor))
    };
    spawn_blocking(find).await?
}

/// Resolves the request with this head in a folder of the cluster's files.
async fn resolve_in_cluster_folder(
    folder: &ClusterFolderSite,
    traffic: &TrafficCounters,
    head: &[u8],
    peer: ConnectionPeer,
) -> io::Result<RoutingDecision> {
    let mut room = empty_header_slots();
    let read = Request::read(head, &mut room).map_err(io::Error::other)?;
    let (request, _) = read.ok_or(io::ErrorKind::UnexpectedEof)?;
    let visitor = SiteRequest::new(&request, peer.is_encrypted).map_err(io::Error::other)?;
    let decision = folder.resolve_request(&visitor).await;
    traffic.record(&visitor.path.decoded, &decision);
    Ok(decision)
}

/// Refuses a request that a file cannot answer.
fn require_get_or_head(request: &Request<'_, '_>) -> Result<(), HttpRejection> {
    match (request.framing, request.method) {
        (Framing::Empty, "GET" | "HEAD") => Ok(()),
        (Framing::Empty, _) => Err(HttpRejection { status: 405, why: "files can only be read" }),
        _ => Err(HttpRejection { status: 413, why: "request bodies are not accepted" }),
    }
}

/// Rejects a request and closes the connection, since the next request's start is unknown.
fn reject_request(out: &mut Vec<u8>, refusal: HttpRejection) -> NextConnectionStep {
    write_rejection(refusal, true, out);
    NextConnectionStep::Respond(None, false)
}

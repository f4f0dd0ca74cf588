//! `/v1/services/chunks`: chunk storage for operators and for `flotilla backup`, `restore`, `verify` and `node drain`.
//!
//! Every node serves these routes, whichever services are enabled. Chunks bypass the permissions of files, so only the roles
//! `backup` and `admin` may reach them. The handlers check that themselves: `backup` is not a [`Right`](proto::Right), and
//! `Admin` on a route would put every chunk into the audit log.

use crate::host::Host;
use crate::routes::Routes;
use crate::stored_data::StoredData;
use access::{BudgetHolder, Caller, MemoryClass, PermissionTarget};
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, NoContent, Response};
use axum::{Extension, Json};
use bytes::{Bytes, BytesMut};
use chunks::{Blob, BlobId, CHUNK_BYTES, ChunkStatus, ChunkVerificationList, ReleasedBlobs};
use futures_util::StreamExt;
use http_routes::{BodyContentDoc, Problem, ReservedBody};
use proto::NodeId;
use proto::Right::{Admin, Read, Write};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The default and the longest hold. A holder that dies must not keep deleted files on the disks for long.
const HOLD_MS_DEFAULT: u64 = 60_000;
const HOLD_MS_MAX: u64 = 3_600_000;

/// How long a removal check waits for other nodes by default.
const REMOVAL_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest name of a holder.
const HOLDER_BYTES_MAX: usize = 64;

/// The routes, below `/v1/services`.
pub(crate) fn chunk_routes(data: &Arc<StoredData>) -> Routes {
    const CHUNK: &str = "/chunks/blobs/{blob}/{number}";
    const FOR_BACKUPS: &str = "For `flotilla backup`. It needs the role `backup` or `admin`.";
    Routes::new()
        .route("GET /chunks", Read, cluster_status, "listChunkStorage", "List every node's chunk storage")
        .route("GET /chunks/local", Read, local_status, "getChunkStorage", "Read this node's chunk storage")
        .route(
            "GET /chunks/released",
            Read,
            released,
            "getReleasedChunks",
            "Read what deleted data will free",
        )
        .route("GET /chunks/nodes/{id}", Read, removal, "getChunkRemoval", "Check whether chunks need a node")
        .with_handler_extension(data)
        .route(&format!("GET {CHUNK}"), Read, read_chunk, "getChunk", "Read one chunk of a blob")
        .with_response_doc(BodyContentDoc::BYTES)
        .extend_route_doc(|doc| doc.with_details(FOR_BACKUPS))
        .route(&format!("PUT {CHUNK}"), Write, restore_chunk, "restoreChunk", "Restore one chunk of a blob")
        .extend_route_doc(|doc| doc.with_details("For `flotilla restore`. It needs the role `admin`."))
        .body_bytes_max(CHUNK_BYTES)
        .route("PUT /chunks/holds/{holder}", Read, hold, "holdChunks", "Keep the chunks of deleted files")
        .extend_route_doc(|doc| doc.with_details(FOR_BACKUPS))
        .route("PUT /chunks/verifications/{id}", Write, verify, "verifyChunks", "Read and repair all chunks")
        .extend_route_doc(|doc| {
            doc.with_details(
                "Choose a random id, and repeat the request for the progress. It needs the role `admin`.",
            )
        })
}

#[derive(Serialize, JsonSchema)]
struct ChunkStorageList {
    nodes: Vec<NodeChunkStorage>,
}

#[derive(Serialize, JsonSchema)]
struct NodeChunkStorage {
    id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<ChunkStatus>,
    /// Why there is no status.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

async fn cluster_status(State(host): State<Host>) -> Result<Json<ChunkStorageList>, Problem> {
    let nodes = host.chunks()?.cluster_status().await.into_iter().map(|(NodeId(id), status)| match status {
        Ok(status) => NodeChunkStorage { id, status: Some(status), error: None },
        Err(error) => NodeChunkStorage { id, status: None, error: Some(error.message) },
    });
    Ok(Json(ChunkStorageList { nodes: nodes.collect() }))
}

#[derive(Serialize, JsonSchema)]
struct LocalChunkStorage {
    #[serde(flatten)]
    status: ChunkStatus,
    /// The chunks that its file system's inodes still allow, if it limits them.
    #[serde(skip_serializing_if = "Option::is_none")]
    spare_inodes: Option<u64>,
    /// The chunks of the whole cluster that are listed as lost.
    lost_chunks: u64,
}

async fn local_status(State(host): State<Host>) -> Result<Json<LocalChunkStorage>, Problem> {
    let chunks = host.chunks()?;
    let (spare_inodes, lost_chunks) = (chunks.spare_inodes(), chunks.cached_census().lost_chunks);
    Ok(Json(LocalChunkStorage { status: chunks.status(), spare_inodes, lost_chunks }))
}

async fn released(State(host): State<Host>) -> Result<Json<ReleasedBlobs>, Problem> {
    let chunks = host.chunks()?;
    Ok(Json(if chunks.is_in_use() { chunks.released().await? } else { ReleasedBlobs::default() }))
}

#[derive(Serialize, JsonSchema)]
struct NodeRemovability {
    /// Whether every chunk keeps its copies without the node.
    removable: bool,
    /// What is still to be done.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RemovalQuery {
    /// How long to wait for the other nodes, in milliseconds; default 10000.
    timeout: Option<u32>,
}

async fn removal(
    Extension(data): Extension<Arc<StoredData>>,
    Path(id): Path<u64>,
    Query(query): Query<RemovalQuery>,
) -> Result<Json<NodeRemovability>, Problem> {
    let time_max = query.timeout.map_or(REMOVAL_CHECK_TIMEOUT, |ms| Duration::from_millis(ms.into()));
    let reason = match timeout(time_max, data.check_node_removable(NodeId(id))).await {
        Ok(checked) => checked.err().map(|error| error.message),
        Err(_) => Some("the nodes did not report their chunks in time".to_owned()),
    };
    Ok(Json(NodeRemovability { removable: reason.is_none(), reason }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReadChunkQuery {
    /// The length of the whole blob in bytes. Required.
    length: Option<u64>,
}

async fn read_chunk(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path((blob, number)): Path<(String, u32)>,
    Query(query): Query<ReadChunkQuery>,
    Extension(holder): Extension<BudgetHolder>,
) -> Result<Response, Problem> {
    caller.check_may_back_up()?;
    let length = query.length.ok_or_else(|| Problem::bad_request("query parameter length is missing"))?;
    let blob = Blob { id: parse_blob_id(&blob)?, length };
    if number >= blob.chunk_count() {
        return Err(Problem::bad_request(format!("a blob of {length} bytes has no chunk {number}")));
    }
    let account = host.memory().account("backup chunks", MemoryClass::Read).with_holder(&holder);
    let memory = account.reserve(2 * CHUNK_BYTES).await.map_err(proto::Error::from)?;
    // Read whole, so that a failure is a status and not a truncated body.
    let (mut pieces, mut chunk) = (host.chunks()?.read(blob, blob.chunk_range(number)), BytesMut::new());
    while let Some(piece) = pieces.next().await {
        chunk.extend_from_slice(&piece?);
    }
    Ok(ReservedBody::attach(chunk.freeze().into_response(), memory))
}

async fn restore_chunk(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path((blob, number)): Path<(String, u32)>,
    data: Bytes,
) -> Result<NoContent, Problem> {
    caller.may(Admin, PermissionTarget::Cluster)?;
    let blob = parse_blob_id(&blob)?;
    if data.is_empty() {
        return Err(Problem::bad_request("the body is empty: send the chunk's bytes"));
    }
    host.chunks()?.restore_chunk(blob, number, data).await?;
    Ok(NoContent)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct HoldQuery {
    /// How long the hold lasts unless it is renewed, in milliseconds; default 60000. 0 ends it.
    #[schemars(range(max = HOLD_MS_MAX))]
    ttl: Option<u64>,
}

async fn hold(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(holder): Path<String>,
    Query(query): Query<HoldQuery>,
) -> Result<NoContent, Problem> {
    caller.check_may_back_up()?;
    let ttl_ms = query.ttl.unwrap_or(HOLD_MS_DEFAULT);
    if ttl_ms > HOLD_MS_MAX {
        return Err(Problem::bad_request(format!("ttl must be at most {HOLD_MS_MAX}, not {ttl_ms}")));
    }
    let is_name = holder.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if !is_name || holder.len() > HOLDER_BYTES_MAX {
        let why = format!("a holder's name has at most {HOLDER_BYTES_MAX} letters, digits and hyphens");
        return Err(Problem::bad_request(why));
    }
    host.chunks()?.hold_collection(&holder, Duration::from_millis(ttl_ms)).await?;
    Ok(NoContent)
}

async fn verify(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
) -> Result<Json<ChunkVerificationList>, Problem> {
    caller.may(Admin, PermissionTarget::Cluster)?;
    Ok(Json(host.chunks()?.verify(id).await?.into()))
}

fn parse_blob_id(text: &str) -> Result<BlobId, Problem> {
    text.parse().map_err(|error| Problem::bad_request(format!("{error}: {text}")))
}

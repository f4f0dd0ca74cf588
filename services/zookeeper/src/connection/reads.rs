//! Answers a run of reads from this node's replica, at its present revision or at their pinned ones, and sets their watches there.

use super::pipeline::RevisionPinnedReply;
use super::read_kinds::{is_linearizable, joins_batch, read_path};
use super::{ClientConnection, QueuedRequest};
use crate::credentials::display_acl;
use crate::endpoint::ZooKeeperEndpoint;
use crate::listing::{ChildListing, ListingCursor, ListingSize, ephemeral_path, frame_around};
use crate::watch_table::WatchKinds;
use crate::znode_reader::{
    ReadFloor, StoredZnode, ZnodeLookup, count_descendants, pause_if_overloaded, read_znodes,
};
use access::{MemoryAccount, Reservation};
use client::tree::{HistoryPosition, TreeError, TreeRefusal, TreeState};
use service_host::{Failure, count_scans_times};
use trees::znodes::{AclIdentities, Permissions};
use zookeeper_wire::{ErrorCode, Request, Response};

const BATCH_REQUESTS_MAX: usize = 128;

/// A run of reads ends once it has listed so many children.
const BATCH_NAMES_MAX: usize = 1_024;

/// Data exists as read, and in the socket's buffer.
const RESPONSE_COPIES: usize = 2;

/// A longer `multiRead` reads its data while it sends it, in pages of this size or of one znode.
const WHOLE_OPERATIONS_MAX: usize = 8;
const DATA_PAGE_BYTES: usize = 256 << 10;

/// What a znode takes in such a page beside its data, with a long path and ACL.
const ZNODE_BYTES: usize = 8 << 10;

/// A field that is empty in a result, and is read while the reply is sent.
enum StreamedField<'a> {
    Names(ChildListing<'a>),
    Data { path: &'a str, bytes: usize },
}

type ReadResult = Result<Response, ErrorCode>;

/// What a connection's reads depend on.
struct SessionReader<'a> {
    endpoint: &'a ZooKeeperEndpoint,
    session: i64,
    floor: ReadFloor,
    pinned: &'a [RevisionPinnedReply],
    credentials: &'a AclIdentities,
}

struct ReadBatch {
    state: TreeState,
    znodes: Vec<Option<StoredZnode>>,
    /// Those of the first requests, each with the number of its znodes. The lists of children are left empty.
    results: Vec<(ReadResult, usize)>,
    /// Whether a `getEphemerals` is left empty too.
    has_many_ephemerals: bool,
}

impl ClientConnection<'_> {
    /// Answers the first request, and as many behind it as come with the same page. `pinned` is empty, or as long as `queue`.
    pub(super) async fn answer_reads(
        &mut self,
        queue: &[QueuedRequest],
        pinned: &mut [RevisionPinnedReply],
    ) -> Result<(), Failure> {
        let requests = select_run(queue, !pinned.is_empty());
        if self.link.socket.is_client_gone() {
            self.answered.extend(requests.iter().map(|request| (request.opcode(), None)));
            return Ok(());
        }
        let (session, floor) = (self.link.session.id, self.link.session.read_floor());
        let reader = SessionReader {
            endpoint: self.endpoint,
            session,
            floor,
            pinned: &*pinned,
            credentials: &self.credentials,
        };
        let reading = Box::pin(reader.read_within(&self.response_memory, &requests));
        let read = self.link.wait(reading).await?;
        let (ReadBatch { mut state, znodes, results, has_many_ephemerals }, _memory) =
            read.map_err(|error| self.endpoint.history_failure(error, self.peer))?;
        floor.check(&state)?;
        let (mut znodes, mut names, mut pinned) = (&znodes[..], 0, pinned.iter_mut());
        for ((queued, request), (mut result, count)) in queue.iter().zip(requests).zip(results) {
            if let Some(pin) = pinned.next() {
                state.revision = pin.revision;
                result = pin.result.take().unwrap_or(result);
            }
            self.deliver_events(Some(state.revision)).await?;
            let own = znodes.split_off(..count).expect("each result has its znodes");
            let result = self.update_watches(request, own, result)?;
            let fields = match request {
                Request::GetEphemerals { prefix } if has_many_ephemerals => {
                    let all = ChildListing {
                        path: prefix,
                        incarnation: state.incarnation,
                        revision: state.revision,
                        children_revision: state.revision,
                        children: u32::MAX,
                        owner: Some(session),
                    };
                    vec![StreamedField::Names(all)]
                }
                _ => streamed_fields(request, own, &state, &self.credentials),
            };
            match fields.iter().map(StreamedField::count_znodes).sum::<usize>() {
                0 => self.send_reply(queued, state.revision, result).await?,
                count => {
                    Box::pin(self.stream_reply(queued, &state, result, &fields)).await?;
                    names += count;
                }
            }
            if names > BATCH_NAMES_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Sends `result` with its empty `fields` filled in.
    async fn stream_reply(
        &mut self,
        queued: &QueuedRequest,
        state: &TreeState,
        result: ReadResult,
        fields: &[StreamedField<'_>],
    ) -> Result<(), Failure> {
        let (endpoint, peer, revision, mut sizes) = (self.endpoint, self.peer, state.revision, Vec::new());
        let failure = |error: TreeError| endpoint.history_failure(error, peer);
        for field in fields {
            sizes.push(match field {
                StreamedField::Names(listing) => {
                    self.link.wait(Box::pin(endpoint.listings.measure(listing))).await?.map_err(failure)?
                }
                StreamedField::Data { bytes, .. } => ListingSize::of_data(*bytes),
            });
        }
        let Some(parts) = frame_around(queued.xid, revision.cast_signed(), &result, &sizes) else {
            return self.send_reply(queued, revision, Err(ErrorCode::MARSHALLING_ERROR)).await;
        };
        self.link.is_within_frame = true;
        self.link.socket.begin_frame();
        self.link.socket.send_part(&parts[0]).await?;
        let mut sent = 0;
        while let Some(field) = fields.get(sent) {
            let StreamedField::Names(listing) = field else {
                let reading =
                    Box::pin(read_data_page(endpoint, &self.response_memory, state, &fields[sent..]));
                let (znodes, _memory) = self.link.wait(reading).await?.map_err(failure)?;
                for znode in znodes {
                    let znode = znode
                        .filter(|it| it.data.len() == sizes[sent].bytes)
                        .ok_or("data has changed its size")?;
                    sent += 1;
                    self.link.socket.send_part(&znode.data).await?;
                    self.link.socket.send_part(&parts[sent]).await?;
                }
                continue;
            };
            let (mut cursor, mut left) = (ListingCursor::default(), sizes[sent].bytes);
            while left > 0 {
                let reading = Box::pin(endpoint.listings.next_piece(listing, &mut cursor));
                let piece = self.link.wait(reading).await?.map_err(failure)?;
                let piece = piece.filter(|it| it.len() <= left).ok_or("a listing has changed its size")?;
                left -= piece.len();
                self.link.socket.send_part(&piece).await?;
            }
            sent += 1;
            self.link.socket.send_part(&parts[sent]).await?;
        }
        self.link.is_within_frame = false;
        self.answered.push((queued.request.as_ref().map_or(0, Request::opcode), None));
        Ok(())
    }

    /// Does what `request` asks of the watches. All events up to the revision of `znodes` have been sent.
    fn update_watches(
        &mut self,
        request: &Request,
        znodes: &[Option<StoredZnode>],
        result: ReadResult,
    ) -> Result<ReadResult, Failure> {
        match request {
            Request::AddWatch { path, mode } => {
                let Some(kinds) = WatchKinds::of_mode(*mode) else {
                    return Ok(Err(ErrorCode::MARSHALLING_ERROR));
                };
                return self.watches.add(path, kinds).map(|()| Ok(Response::Number(0)));
            }
            Request::CheckWatches { path, kind } | Request::RemoveWatches { path, kind } => {
                let Some(kinds) = WatchKinds::of_type(*kind) else {
                    return Ok(Err(ErrorCode::MARSHALLING_ERROR));
                };
                if !self.watches.contains(path, kinds) {
                    return Ok(Err(ErrorCode::NO_WATCHER));
                }
                if matches!(request, Request::RemoveWatches { .. }) {
                    self.watches.remove(path, kinds);
                }
            }
            _ => {
                for (operation, found) in request.operations().iter().zip(znodes) {
                    let is_readable =
                        found.as_ref().map(|it| it.znode.grants(&self.credentials, Permissions::READ));
                    if let Some((path, kinds)) =
                        read_path(operation).zip(requested_watch(operation, is_readable))
                    {
                        self.watches.add(path, kinds)?;
                    }
                }
            }
        }
        Ok(result)
    }
}

impl SessionReader<'_> {
    /// Waits for `memory` for as long as the client stays.
    async fn read_within(
        &self,
        memory: &MemoryAccount,
        requests: &[&Request],
    ) -> Result<(ReadBatch, Reservation), TreeError> {
        loop {
            let (read, reservation) = count_scans_times(RESPONSE_COPIES, memory, self.read(requests)).await;
            match read {
                Ok(batch) => return Ok((batch, reservation)),
                Err(error) => {
                    drop(reservation);
                    pause_if_overloaded(error).await?;
                }
            }
        }
    }

    async fn read(&self, requests: &[&Request]) -> Result<ReadBatch, TreeError> {
        // These come first, so that the reply's zxid covers them.
        let mut ephemerals = match requests[0] {
            Request::GetEphemerals { prefix } => Some(Box::pin(self.read_ephemerals(prefix)).await?),
            _ => None,
        };
        let has_many_ephemerals = matches!(ephemerals, Some(None));
        let (mut lookups, mut counts) = (Vec::new(), Vec::new());
        for (index, request) in requests.iter().enumerate() {
            let before = lookups.len();
            add_lookups(
                request,
                self.pinned.get(index).map(|it| HistoryPosition::end_of(it.revision)),
                &mut lookups,
            );
            counts.push(lookups.len() - before);
        }
        let asks_leader = self.pinned.is_empty() && is_linearizable(requests[0]);
        let (state, znodes) =
            self.endpoint.read_current(self.floor, &lookups, counts[0], asks_leader).await?;
        let (mut rest, mut results) = (&znodes[..], Vec::new());
        for (request, count) in requests.iter().zip(counts) {
            let Some(own) = rest.split_off(..count) else { break };
            let revision = self.pinned.get(results.len()).map_or(state.revision, |it| it.revision);
            let result = match ephemerals.take() {
                Some(paths) => Ok(Response::Names(paths.unwrap_or_default())),
                None => self.answer_read(request, own, revision).await?,
            };
            results.push((result, count));
        }
        Ok(ReadBatch { state, znodes, results, has_many_ephemerals })
    }

    /// `None` if they have to be streamed.
    async fn read_ephemerals(&self, prefix: &str) -> Result<Option<Vec<String>>, TreeError> {
        let keys = self.endpoint.tree.few_lease_keys(self.session).await?;
        Ok(keys.map(|keys| keys.iter().filter_map(|key| ephemeral_path(key, prefix)).collect()))
    }

    async fn answer_read(
        &self,
        request: &Request,
        znodes: &[Option<StoredZnode>],
        revision: u64,
    ) -> Result<ReadResult, TreeError> {
        Ok(match (request, read_path(request)) {
            (Request::MultiRead { operations }, _) => {
                let mut results = Vec::with_capacity(znodes.len());
                for (operation, found) in operations.0.iter().zip(znodes) {
                    let path = read_path(operation).unwrap_or_default();
                    let result = self.answer_for_znode(operation, (path, found.as_ref()), revision).await?;
                    results.push(result.map(|response| (operation.opcode(), response)));
                }
                Ok(Response::Multi(results))
            }
            (Request::Sync { path }, _) => Ok(Response::Path(path.clone())),
            (_, Some(path)) => self.answer_for_znode(request, (path, znodes[0].as_ref()), revision).await?,
            (_, None) => Ok(Response::Empty),
        })
    }

    async fn answer_for_znode(
        &self,
        request: &Request,
        (path, found): (&str, Option<&StoredZnode>),
        revision: u64,
    ) -> Result<ReadResult, TreeError> {
        let Some(found) = found else { return Ok(Err(ErrorCode::NO_NODE)) };
        let (znode, stat, tree) = (&found.znode, found.stat(), &self.endpoint.stale_tree);
        let may = |permissions| znode.grants(self.credentials, permissions);
        Ok(Ok(match request {
            Request::GetAcl { .. } if may(Permissions::READ | Permissions::ADMIN) => {
                Response::Acl(display_acl(&znode.directory.acl, may(Permissions::ADMIN)), stat)
            }
            _ if !may(Permissions::READ) => return Ok(Err(ErrorCode::NO_AUTH)),
            Request::GetData { .. } => {
                Response::Data((!found.has_null_data()).then(|| found.data.clone()), stat)
            }
            Request::GetChildren { .. } => Response::Names(Vec::new()),
            Request::GetChildren2 { .. } => Response::Children(Vec::new(), stat),
            Request::GetAllChildrenNumber { .. } => {
                Response::Number(Box::pin(count_descendants(tree, path, revision)).await? as i32)
            }
            _ => Response::Stat(stat),
        }))
    }
}

impl StreamedField<'_> {
    fn count_znodes(&self) -> usize {
        match self {
            Self::Names(listing) => listing.children as usize,
            Self::Data { bytes, .. } => usize::from(*bytes > 0),
        }
    }
}

/// The first requests that can share a read. A linearizable one confirms the leader for each `sync` behind it.
fn select_run(queue: &[QueuedRequest], is_pinned: bool) -> Vec<&Request> {
    let mut run = Vec::<&Request>::new();
    for request in queue.iter().take(BATCH_REQUESTS_MAX).map_while(|it| it.request.as_ref()) {
        let joins =
            |first: &&Request| joins_batch(request) && (is_linearizable(first) || !is_linearizable(request));
        if !is_pinned && !run.first().is_none_or(joins) {
            break;
        }
        run.push(request);
    }
    run
}

/// The znodes of the first `fields`, which start with data, and the memory for them.
async fn read_data_page(
    endpoint: &ZooKeeperEndpoint,
    account: &MemoryAccount,
    state: &TreeState,
    fields: &[StreamedField<'_>],
) -> Result<(Vec<Option<StoredZnode>>, Reservation), TreeError> {
    let (mut lookups, mut page_bytes) = (Vec::new(), 0);
    while page_bytes < DATA_PAGE_BYTES
        && let Some(&StreamedField::Data { path, bytes }) = fields.get(lookups.len())
    {
        page_bytes += ZNODE_BYTES + bytes;
        lookups.push(ZnodeLookup { path, at: Some(HistoryPosition::end_of(state.revision)), has_data: true });
    }
    let memory = account.reserve_without_deadline(page_bytes..=page_bytes).await;
    loop {
        match read_znodes(&endpoint.stale_tree, &lookups, lookups.len()).await {
            Ok((read, znodes)) if read.incarnation == state.incarnation => return Ok((znodes, memory)),
            Ok(_) => return Err(TreeRefusal::Compacted.into()),
            Err(error) => pause_if_overloaded(error).await?,
        }
    }
}

/// Each list of children in the reply to `request`, and all empty data.
fn streamed_fields<'a>(
    request: &'a Request,
    znodes: &[Option<StoredZnode>],
    state: &TreeState,
    credentials: &AclIdentities,
) -> Vec<StreamedField<'a>> {
    let mut fields = Vec::new();
    for (operation, found) in request.operations().iter().zip(znodes) {
        let Some((path, found)) = read_path(operation).zip(found.as_ref()) else { continue };
        let field = match operation {
            Request::GetChildren { .. } | Request::GetChildren2 { .. } => {
                StreamedField::Names(ChildListing {
                    path,
                    incarnation: state.incarnation,
                    revision: state.revision,
                    children_revision: found.znode.children_revision(),
                    children: found.znode.directory.children,
                    owner: None,
                })
            }
            Request::GetData { .. } if found.data.is_empty() && !found.has_null_data() => {
                StreamedField::Data { path, bytes: found.data_bytes }
            }
            _ => continue,
        };
        if found.znode.grants(credentials, Permissions::READ) {
            fields.push(field);
        }
    }
    fields
}

fn add_lookups<'a>(request: &'a Request, at: Option<HistoryPosition>, lookups: &mut Vec<ZnodeLookup<'a>>) {
    lookups.extend(request.operations().iter().filter_map(|operation| {
        let has_data = matches!(operation, Request::GetData { .. })
            && request.operations().len() <= WHOLE_OPERATIONS_MAX;
        Some(ZnodeLookup { path: read_path(operation)?, at, has_data })
    }));
}

/// `is_readable` is `None` for an absent znode, which only `exists` watches.
fn requested_watch(request: &Request, is_readable: Option<bool>) -> Option<WatchKinds> {
    match (request, is_readable) {
        (Request::Exists { watch: true, .. }, None | Some(true))
        | (Request::GetData { watch: true, .. }, Some(true)) => Some(WatchKinds::DATA),
        (
            Request::GetChildren { watch: true, .. } | Request::GetChildren2 { watch: true, .. },
            Some(true),
        ) => Some(WatchKinds::CHILDREN),
        _ => None,
    }
}

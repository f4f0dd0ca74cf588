//! Answers a run of reads at one revision, from this node's replica, and sets their watches there.

use super::read_kinds::{is_linearizable, is_read, read_path};
use super::{ClientConnection, QueuedRequest};
use crate::credentials::display_acl;
use crate::endpoint::ZooKeeperEndpoint;
use crate::session::Session;
use crate::watches::WatchKinds;
use crate::znode_reader::{StoredZnode, ZnodeLookup, count_descendants, read_children, read_znodes};
use client::tree::{TreeError, TreeRefusal, TreeState};
use service_host::{Failure, count_scans_times};
use trees::znodes::{Credentials, Permissions, ZnodeKey};
use zookeeper_wire::{ErrorCode, EventKind, Request, Response, WatchEvent};

const BATCH_REQUESTS_MAX: usize = 128;

/// A run of reads ends once it has listed so many children.
const BATCH_NAMES_MAX: usize = 1_024;

/// Data exists as read, and in the socket's buffer.
const RESPONSE_COPIES: usize = 2;

type ReadResult = Result<Response, ErrorCode>;

/// What a connection's reads depend on.
struct SessionReader<'a> {
    endpoint: &'a ZooKeeperEndpoint,
    session: &'a Session,
    credentials: &'a Credentials,
}

struct ReadBatch {
    state: TreeState,
    znodes: Vec<Option<StoredZnode>>,
    /// Those of the first requests, each with the number of its znodes.
    results: Vec<(ReadResult, usize)>,
}

impl ClientConnection<'_> {
    /// Answers the first request, and as many reads behind it as come with the same page.
    pub(super) async fn answer_reads(&mut self, queue: &[QueuedRequest]) -> Result<(), Failure> {
        let reads = queue.iter().map_while(|it| it.request.as_ref().filter(|request| is_read(request)));
        // A linearizable read may lead a run, whose other reads gain from it.
        let run = reads.enumerate().take_while(|(index, it)| *index == 0 || !is_linearizable(it));
        let requests = Vec::from_iter(run.map(|(_, request)| request).take(BATCH_REQUESTS_MAX));
        let reader =
            SessionReader { endpoint: self.endpoint, session: &self.session, credentials: &self.credentials };
        let (read, _memory) =
            count_scans_times(RESPONSE_COPIES, &self.response_memory, reader.read(&requests)).await;
        let ReadBatch { state, znodes, results } = read?;
        let mut znodes = &znodes[..];
        self.deliver_events(Some(state.revision)).await?;
        for ((queued, request), (result, count)) in queue.iter().zip(requests).zip(results) {
            let own = znodes.split_off(..count).expect("each result has its znodes");
            let result = self.update_watches(request, own, &state, result).await?;
            // A client sends its watches in several requests. If it loses this connection between two, it must name the same zxid.
            let zxid = match *request {
                Request::SetWatches { relative_zxid, .. } | Request::SetWatches2 { relative_zxid, .. } => {
                    relative_zxid.cast_unsigned()
                }
                _ => state.revision,
            };
            self.send_reply(queued, zxid, result).await?;
        }
        Ok(())
    }

    /// Does what `request` asks of the watches. All events up to the revision of `state` have been sent.
    async fn update_watches(
        &mut self,
        request: &Request,
        znodes: &[Option<StoredZnode>],
        state: &TreeState,
        result: ReadResult,
    ) -> Result<ReadResult, Failure> {
        match request {
            Request::AddWatch { path, mode } => {
                let Some(kinds) = WatchKinds::of_mode(*mode) else {
                    return Ok(Err(ErrorCode::MARSHALLING_ERROR));
                };
                return self.watches.add(path, kinds, state).map(|()| Ok(Response::Number(0)));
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
            Request::SetWatches { relative_zxid, data, exist, child } => {
                self.restore_watches(*relative_zxid, [data, exist, child], znodes, state).await?;
            }
            Request::SetWatches2 { relative_zxid, data, exist, child, persistent, recursive } => {
                self.restore_watches(*relative_zxid, [data, exist, child], znodes, state).await?;
                persistent
                    .iter()
                    .try_for_each(|path| self.watches.add(path, WatchKinds::PERSISTENT, state))?;
                recursive.iter().try_for_each(|path| self.watches.add(path, WatchKinds::RECURSIVE, state))?;
            }
            _ => {
                for (operation, found) in request.operations().iter().zip(znodes) {
                    let is_readable =
                        found.as_ref().map(|it| it.znode.permits(&self.credentials, Permissions::READ));
                    if let Some((path, kinds)) =
                        read_path(operation).zip(requested_watch(operation, is_readable))
                    {
                        self.watches.add(path, kinds, state)?;
                    }
                }
            }
        }
        Ok(result)
    }

    /// Fires those one-shot watches of an earlier connection whose znodes have changed since `seen`, and sets the others.
    async fn restore_watches(
        &mut self,
        seen: i64,
        [data, exist, child]: [&Vec<String>; 3],
        znodes: &[Option<StoredZnode>],
        state: &TreeState,
    ) -> Result<(), Failure> {
        let lists = [
            (data, EventKind::DataChanged),
            (exist, EventKind::Created),
            (child, EventKind::ChildrenChanged),
        ];
        let watches = lists.map(|(paths, awaited)| paths.iter().zip(std::iter::repeat(awaited)));
        for ((path, awaited), found) in watches.into_iter().flatten().zip(znodes) {
            if found.as_ref().is_some_and(|it| !it.znode.permits(&self.credentials, Permissions::READ)) {
                continue;
            }
            let missed = match (awaited, found.as_ref().map(StoredZnode::stat)) {
                (EventKind::Created, stat) => stat.map(|_| awaited),
                (_, None) => Some(EventKind::Deleted),
                (EventKind::ChildrenChanged, Some(stat)) => (stat.pzxid > seen).then_some(awaited),
                (_, Some(stat)) => (stat.mzxid > seen).then_some(awaited),
            };
            match missed.map(|kind| WatchEvent { kind, path: path.clone() }) {
                Some(event) => self.socket.send(|output| event.encode(output)).await?,
                None => self.watches.add(path, WatchKinds::fired_by(awaited), state)?,
            }
        }
        Ok(())
    }
}

impl SessionReader<'_> {
    async fn read(&self, requests: &[&Request]) -> Result<ReadBatch, Failure> {
        // These come first, so that the reply's zxid covers them.
        let mut ephemerals = match requests[0] {
            Request::GetEphemerals { prefix } => Some(Box::pin(self.read_ephemerals(prefix)).await?),
            _ => None,
        };
        let (mut lookups, mut counts) = (Vec::new(), Vec::new());
        for request in requests {
            let before = lookups.len();
            add_lookups(request, &mut lookups);
            counts.push(lookups.len() - before);
        }
        let (state, znodes) = self.read_current(&lookups, counts[0], is_linearizable(requests[0])).await?;
        let (mut rest, mut results) = (&znodes[..], Vec::new());
        let mut names = 0;
        for (request, count) in requests.iter().zip(counts) {
            let Some(own) = rest.split_off(..count) else { break };
            let result = match ephemerals.take() {
                Some(paths) => Ok(Response::Names(paths)),
                None => self.answer_read(request, own, state.revision).await?,
            };
            names += result.as_ref().map_or(0, count_names);
            results.push((result, count));
            if names > BATCH_NAMES_MAX {
                break;
            }
        }
        Ok(ReadBatch { state, znodes, results })
    }

    /// Reads nothing older than the client has seen. A replica that is behind must first catch up with the leader.
    async fn read_current(
        &self,
        lookups: &[ZnodeLookup<'_>],
        required: usize,
        is_linearizable: bool,
    ) -> Result<(TreeState, Vec<Option<StoredZnode>>), Failure> {
        let is_current = |state: &TreeState| {
            state.incarnation == self.session.incarnation && state.revision >= self.session.floor
        };
        if !is_linearizable {
            match read_znodes(&self.endpoint.stale_tree, lookups, required).await {
                Ok(read) if is_current(&read.0) => return Ok(read),
                Ok(_) | Err(TreeError::Refused(TreeRefusal::NoTree | TreeRefusal::NotServing)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let read = Box::pin(read_znodes(&self.endpoint.tree, lookups, required)).await?;
        if is_current(&read.0) { Ok(read) } else { Err("the tree was restored or imported".into()) }
    }

    async fn read_ephemerals(&self, prefix: &str) -> Result<Vec<String>, TreeError> {
        let keys = self.endpoint.tree.lease_keys(self.session.id).await?;
        let paths = keys.iter().filter_map(|key| match ZnodeKey::parse(key)? {
            ZnodeKey::Data(path) => {
                Some(path).filter(|path| prefix.trim().is_empty() || path.starts_with(prefix))
            }
            ZnodeKey::Directory(_) => None,
        });
        Ok(paths.collect())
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
        let may = |permissions| znode.permits(self.credentials, permissions);
        let children = async || match znode.directory.children {
            0 => Ok(Vec::new()),
            count => Box::pin(read_children(tree, (path, revision), "", count as usize)).await,
        };
        Ok(Ok(match request {
            Request::GetAcl { .. } if may(Permissions::READ | Permissions::ADMIN) => {
                Response::Acl(display_acl(&znode.directory.acl, may(Permissions::ADMIN)), stat)
            }
            _ if !may(Permissions::READ) => return Ok(Err(ErrorCode::NO_AUTH)),
            Request::GetData { .. } => {
                let is_null = znode.attributes.is_null && found.data.is_empty();
                Response::Data((!is_null).then(|| found.data.clone()), stat)
            }
            Request::GetChildren { .. } => Response::Names(children().await?),
            Request::GetChildren2 { .. } => Response::Children(children().await?, stat),
            Request::GetAllChildrenNumber { .. } => {
                Response::Number(Box::pin(count_descendants(tree, path, revision)).await? as i32)
            }
            _ => Response::Stat(stat),
        }))
    }
}

fn count_names(response: &Response) -> usize {
    match response {
        Response::Names(names) | Response::Children(names, _) => names.len(),
        Response::Multi(results) => results.iter().flatten().map(|(_, response)| count_names(response)).sum(),
        _ => 0,
    }
}

fn add_lookups<'a>(request: &'a Request, lookups: &mut Vec<ZnodeLookup<'a>>) {
    if let Request::SetWatches { data, exist, child, .. } | Request::SetWatches2 { data, exist, child, .. } =
        request
    {
        let paths = data.iter().chain(exist).chain(child);
        lookups.extend(paths.map(|path| ZnodeLookup { path, at: None, has_data: false }));
    }
    lookups.extend(request.operations().iter().filter_map(|operation| {
        let has_data = matches!(operation, Request::GetData { .. });
        Some(ZnodeLookup { path: read_path(operation)?, at: None, has_data })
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

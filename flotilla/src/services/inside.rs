//! The client's way into the cluster from within a node: batches go straight to the node's own service, bytes in and bytes
//! out, and the node sends on what others lead, as it does for every caller. So do transactions. So a service shares its node's fate:
//! what cuts the node off cuts the service off. Leases and watches are HTTP, to this node first; so are looks at other nodes.
//!
//! `tests/simulation` compiles this file, too, so it must not use other modules of this crate.

use client::{
    Client, Cluster, Config, Group, Listening, Node, Principal, Request, Response, TraceContext, Transport,
    TransportError,
};
use futures_util::future::BoxFuture;
use kvserver::{Service, send_from_service};
use proto::request::{self, Operation, Reply, Transaction};
use proto::{Code, ControllerChange, DEFAULT_SPACE, GroupId, NodeId, Space};
use serde::Deserialize;
use serde_json::json;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use traces::Tracer;

const BATCH_PATH: &str = "/v1/batch";
const TRANSACTION_PATH: &str = "/v1/txn";
const SPACES_PATH: &str = "/v1/spaces/";
const CLUSTER_PATH: &str = "/v1/cluster";

/// How long the controller may take to create a space.
const CREATION_TIME: Duration = Duration::from_secs(5);

/// See the module.
pub(super) struct Inside {
    node: Arc<dyn Service>,
    tracer: Tracer,
    address: String,
    http: Arc<dyn Transport>,
    /// Whether a space that is not there is created when it is first used.
    founds: bool,
    /// The name under which the write audit records what a service does on its own account.
    own_name: Arc<str>,
}

impl Inside {
    /// The client of `node`, which answers at the seed of `config`. It can be used at once: until the node knows the
    /// cluster's map, its calls wait for that. Where it `founds`, a space that is not there is created when it is first
    /// used: for services' own, and not for those that a caller names.
    pub(super) fn client(
        id: NodeId,
        (node, tracer): (Arc<dyn Service>, Tracer),
        http: Arc<dyn Transport>,
        config: Config,
        founds: bool,
    ) -> Client {
        let address = config.seeds.first().cloned().expect("a node has an address");
        // Any node takes anything, so this view is as good as any until the first that the node tells.
        let group = GroupId(1);
        let cluster = Cluster {
            name: node.cluster().cluster,
            epoch: 0,
            shards: node.shards(),
            limits: node.limits(),
            nodes: vec![Node { id, http: address.clone() }],
            groups: vec![Group { id: group, leader: Some(id), term: 0, replicas: vec![id] }],
            shard_groups: vec![group; node.shards() as usize],
        };
        let own_name = format!("{}{}", access::NODE_PREFIX, id.0).into();
        let inside = Self { node, tracer, address, http, founds, own_name };
        let client = Client::builder().config(config).transport(Arc::new(inside)).start(cluster);
        client.expect("the settings are the defaults, and the view has a group for each shard")
    }

    /// Sends an operation to the node, for the caller whom the service is serving, or else for this node.
    async fn execute(&self, request: request::Request<'_>) -> Response {
        let writer =
            Principal::current().map_or_else(|| self.own_name.clone(), |caller| caller.name().clone());
        let send = |request| send_from_service(&*self.node, &self.tracer, writer.clone(), request, &|| {});
        let mut reply = send(request.clone()).await;
        if self.founds && matches!(&reply, Err(error) if error.code == Code::UnknownSpace) {
            self.found(request.space).await;
            reply = send(request).await;
        }
        let (body, epoch) = match reply {
            Ok(Reply::Batch(answer)) => (answer.reply, answer.epoch.map(|epoch| epoch.0)),
            Ok(Reply::Transaction(transacted)) => (transacted.message().into(), None),
            Ok(Reply::Extended(reply)) => (proto::encode(&reply).into(), None),
            Ok(other) => unreachable!("a batch or a transaction has its own reply, not {other:?}"),
            Err(error) => return refusal(&error),
        };
        Response { status: 200, epoch, body, ..Response::default() }
    }

    /// Creates a space.
    async fn found(&self, space: &str) {
        let change = ControllerChange::SpaceAdd(Space { name: space.to_owned(), ..Space::default() });
        if let Err(error) = self.node.change(None, change, Instant::now() + CREATION_TIME).await {
            // Another node may have been faster; what the space then answers is the answer.
            tracing::debug!(space, %error, "the service's space was not created here");
        }
    }

    /// Sends by HTTP what concerns a space; again where that was not there.
    async fn send_in(
        &self,
        space: &str,
        request: Request<'_>,
        trace: Option<TraceContext>,
    ) -> Result<Response, TransportError> {
        let answer = self.pass_on(request.clone(), trace.clone()).await?;
        if !is_unknown_space(&answer) {
            return Ok(answer);
        }
        self.found(space).await;
        self.pass_on(request, trace).await
    }

    /// The space that `path` names, where this client creates missing ones.
    fn space_to_found<'a>(&self, path: &'a str) -> Option<&'a str> {
        let (space, _) = path.strip_prefix(SPACES_PATH)?.split_once('/')?;
        self.founds.then_some(space)
    }

    /// Sends by HTTP what the node's own service does not answer.
    fn pass_on<'a>(
        &'a self,
        request: Request<'a>,
        trace: Option<TraceContext>,
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        match trace {
            Some(trace) => self.http.send_traced(request, trace),
            None => self.http.send(request),
        }
    }

    /// The cluster as this node sees it, read on a thread that may block: the node's locks may be held for long.
    async fn cluster(&self) -> Result<Response, TransportError> {
        let (node, (sender, receiver)) = (self.node.clone(), oneshot::channel());
        // The receiver is gone only if the caller has given up.
        let read = async move { drop(sender.send(serde_json::to_vec(&node.cluster()))) };
        self.node.offload(Box::pin(read)).await;
        let seen = receiver.await;
        let failed = |error: &dyn fmt::Display| TransportError::NotSent(error.to_string());
        let body = seen.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        Ok(Response { status: 200, body: body.into(), ..Response::default() })
    }
}

impl Transport for Inside {
    fn local_address(&self) -> Option<&str> {
        Some(&self.address)
    }

    fn long_poll<'a>(
        &'a self,
        request: Request<'a>,
        on_keep_alive: &'a (dyn Fn() + Sync),
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        Box::pin(async move {
            let answer = self.http.long_poll(request.clone(), on_keep_alive).await?;
            match self.space_to_found(request.path) {
                Some(space) if is_unknown_space(&answer) => {
                    self.found(space).await;
                    self.http.long_poll(request, on_keep_alive).await
                }
                _ => Ok(answer),
            }
        })
    }

    fn listen<'a>(
        &'a self,
        address: &'a str,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Listening, TransportError>> {
        self.http.listen(address, path)
    }

    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        self.answer(request, None)
    }

    fn send_traced<'a>(
        &'a self,
        request: Request<'a>,
        trace: TraceContext,
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        self.answer(request, Some(trace))
    }
}

impl Inside {
    fn answer<'a>(
        &'a self,
        request: Request<'a>,
        trace: Option<TraceContext>,
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        match (space_of(request.path), request) {
            (Some(space), Request { body: Some(message), timeout, request_id, .. }) => {
                let batch = Operation::Batch { message, after: Vec::new() };
                let request = request::Request::new(space, Instant::now() + timeout, request_id, batch);
                Box::pin(async move { Ok(self.execute(request::Request { trace, ..request }).await) })
            }
            (None, Request { body: Some(message), path, .. }) if let Some(space) = transacted_in(path) => {
                Box::pin(async move {
                    let (transaction, time_ms, request_id) = match Transaction::decode(&message) {
                        Ok(decoded) => decoded,
                        Err(error) => return Ok(refusal(&error)),
                    };
                    let deadline = Instant::now() + Duration::from_millis(time_ms.into());
                    let request = request::Request::new(
                        space,
                        deadline,
                        request_id,
                        Operation::Transaction(transaction),
                    );
                    Ok(self.execute(request::Request { trace, ..request }).await)
                })
            }
            (_, Request { body: None, path: CLUSTER_PATH, address, .. }) if address == self.address => {
                Box::pin(self.cluster())
            }
            (_, request) => match self.space_to_found(request.path) {
                Some(space) => Box::pin(self.send_in(space, request, trace)),
                None => self.pass_on(request, trace),
            },
        }
    }
}

fn is_unknown_space(answer: &Response) -> bool {
    let is_missing = |Refusal { code }| code == Code::UnknownSpace.to_string();
    answer.status == Code::UnknownSpace.http_status()
        && serde_json::from_slice(&answer.body).is_ok_and(is_missing)
}

/// What is read of a refusal by HTTP.
#[derive(Deserialize)]
struct Refusal {
    code: String,
}

/// The space whose batches go to this path.
fn space_of(path: &str) -> Option<&str> {
    match path {
        BATCH_PATH => Some(DEFAULT_SPACE),
        _ => path.strip_prefix(SPACES_PATH)?.strip_suffix("/batch"),
    }
}

impl fmt::Debug for Inside {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "inside {}", self.address)
    }
}

/// The space whose transactions go to this path.
fn transacted_in(path: &str) -> Option<&str> {
    match path {
        TRANSACTION_PATH => Some(DEFAULT_SPACE),
        _ => path.strip_prefix(SPACES_PATH)?.strip_suffix("/txn"),
    }
}

/// What HTTP would say of a batch that was refused as a whole.
fn refusal(error: &proto::Error) -> Response {
    let problem = json!({
        "code": error.code.to_string(),
        "detail": error.message,
        "retryable": error.retryable(),
        "outcome": error.outcome.name(),
    });
    Response { status: error.code.http_status(), body: problem.to_string().into(), ..Response::default() }
}

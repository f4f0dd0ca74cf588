//! `CLIENT`: a connection's own attributes, and the connections of all nodes.
//!
//! Job queues find their workers by `CLIENT LIST`, so it asks every node, and so does `CLIENT KILL`. A node that does not answer in
//! time is left out.

use crate::caller::Caller;
use crate::clients::{Client, Clients};
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::stop::{Done, Stop, refused, syntax, unknown_subcommand};
use axum::Json;
use axum::extract::State;
use bytes::Bytes;
use client::Request;
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::Right::Write;
use service_host::{Failure, Host, JsonBody, Routes};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long the other nodes may take to answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// Selects connections, which must meet all conditions that are set. Nodes send it to each other as JSON.
#[derive(Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct ClientQuery {
    ids: Option<Vec<u64>>,
    skipped_id: Option<u64>,
    address: Option<String>,
    local_address: Option<String>,
    kind: Option<String>,
    /// Whether the selected connections are closed.
    kill: bool,
}

/// `POST /v1/redis/clients`, by which nodes query each other. It needs the same permission as the Redis port.
pub(crate) fn routes() -> Routes {
    Routes::new().route("POST /clients", Write, answer_peer, "queryClients", "Between nodes: run CLIENT")
}

async fn answer_peer(State(host): State<Host>, JsonBody(query): JsonBody<ClientQuery>) -> Json<Vec<String>> {
    Json(query.run(&host.shared::<Clients>()))
}

pub(crate) async fn execute(caller: &Caller, subcommand: &[u8], arguments: &[Bytes]) -> Done {
    let (own, host) = (&caller.registered.client, &caller.node.host);
    match (subcommand.to_ascii_lowercase().as_slice(), arguments) {
        (b"id", []) => Ok(Reply::Integer(i64::try_from(own.id).unwrap_or(i64::MAX))),
        (b"getname", []) => {
            let name = own.known().name.clone();
            Ok(if name.is_empty() { Reply::Nothing } else { Reply::text(name) })
        }
        (b"setname", [name]) => set_name(caller, name),
        (b"setinfo", [attribute, value]) => {
            match attribute.to_ascii_lowercase().as_slice() {
                b"lib-name" => own.known().library = printable(value, "lib-name")?,
                b"lib-ver" => own.known().library_version = printable(value, "lib-ver")?,
                _ => return refused(format!("ERR Unrecognized option '{}'", text(attribute))),
            }
            Ok(Reply::OK)
        }
        (b"info", []) => Ok(Reply::Text(own.line() + "\n")),
        (b"list", _) => {
            let lines = ClientQuery::of_list(arguments)?.run_everywhere(host).await;
            Ok(Reply::Text(lines.into_iter().map(|line| line + "\n").collect()))
        }
        (b"kill", [address]) => {
            let query = ClientQuery { address: Some(text(address)), kill: true, ..ClientQuery::default() };
            match query.run_everywhere(host).await.is_empty() {
                true => refused("ERR No such client"),
                false => Ok(Reply::OK),
            }
        }
        (b"kill", [_, ..]) => {
            Ok(Reply::count(ClientQuery::of_kill(arguments, own.id)?.run_everywhere(host).await.len()))
        }
        (b"no-evict" | b"no-touch", [state]) if is(state, "ON") || is(state, "OFF") => Ok(Reply::OK),
        _ => unknown_subcommand("CLIENT", subcommand),
    }
}

pub(crate) fn set_name(caller: &Caller, name: &[u8]) -> Done {
    let name = printable(name, "Client names")?;
    caller.registered.client.known().name = name;
    Ok(Reply::OK)
}

impl ClientQuery {
    fn of_list(arguments: &[Bytes]) -> Result<Self, Stop> {
        match arguments {
            [] => Ok(Self::default()),
            [word, kind] if is(word, "TYPE") => {
                Ok(Self { kind: Some(client_kind(kind)?), ..Self::default() })
            }
            [word, ids @ ..] if is(word, "ID") && !ids.is_empty() => {
                let ids = ids.iter().map(|id| client_id(id)).collect::<Result<_, _>>()?;
                Ok(Self { ids: Some(ids), ..Self::default() })
            }
            _ => syntax(),
        }
    }

    fn of_kill(arguments: &[Bytes], own_id: u64) -> Result<Self, Stop> {
        let (filters, []) = arguments.as_chunks::<2>() else { return syntax() };
        let mut query = Self { skipped_id: Some(own_id), kill: true, ..Self::default() };
        for [filter, value] in filters {
            match filter.to_ascii_lowercase().as_slice() {
                b"id" => query.ids = Some(vec![client_id(value)?]),
                b"addr" => query.address = Some(text(value)),
                b"laddr" => query.local_address = Some(text(value)),
                b"type" => query.kind = Some(client_kind(value)?),
                b"skipme" if is(value, "yes") => query.skipped_id = Some(own_id),
                b"skipme" if is(value, "no") => query.skipped_id = None,
                b"user" if value == "default" => {}
                b"user" => return refused(format!("ERR No such user '{}'", text(value))),
                _ => return syntax(),
            }
        }
        Ok(query)
    }

    fn selects(&self, client: &Client) -> bool {
        let kind = if client.known().channels == (0, 0) { "normal" } else { "pubsub" };
        self.ids.as_ref().is_none_or(|ids| ids.contains(&client.id))
            && self.skipped_id != Some(client.id)
            && self.address.as_ref().is_none_or(|address| *address == client.peer.to_string())
            && self.local_address.as_ref().is_none_or(|address| *address == client.local_address())
            && self.kind.as_ref().is_none_or(|wanted| wanted == kind)
    }

    /// The lines of `CLIENT LIST` for this node's selected connections.
    fn run(&self, clients: &Clients) -> Vec<String> {
        let mut selected = clients.all();
        selected.retain(|client| self.selects(client));
        if self.kill {
            selected.iter().for_each(|client| client.ending.notify_one());
        }
        selected.iter().map(|client| client.line()).collect()
    }

    /// [`run`](Self::run) at all nodes that answer.
    async fn run_everywhere(&self, host: &Host) -> Vec<String> {
        let deadline = Instant::now() + PEER_TIMEOUT;
        let nodes = timeout_at(deadline, host.nodes()).await.ok().and_then(Result::ok).unwrap_or_default();
        let peers = nodes.iter().filter(|node| node.id != host.node()).map(|node| async move {
            self.run_at(host, &node.http, deadline).await.unwrap_or_else(|error| {
                tracing::debug!(node = %node.id, %error, "another node does not list its Redis connections");
                Vec::new()
            })
        });
        let remote = join_all(peers).await.concat();
        [self.run(&host.shared::<Clients>()), remote].concat()
    }

    async fn run_at(&self, host: &Host, address: &str, deadline: Instant) -> Result<Vec<String>, Failure> {
        let body = Some(serde_json::to_vec(self)?.into());
        let path = "/v1/redis/clients";
        let request = Request { address, path, body, request_id: rand::random(), timeout: PEER_TIMEOUT };
        let response = timeout_at(deadline, host.transport().send(request)).await??;
        match response.status {
            200 => Ok(serde_json::from_slice(&response.body)?),
            status => Err(format!("the node answered with HTTP status {status}").into()),
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Validates text for use in a line of `CLIENT LIST`.
fn printable(bytes: &[u8], what: &str) -> Result<String, Stop> {
    match bytes.iter().all(u8::is_ascii_graphic) {
        true => Ok(text(bytes)),
        false => refused(format!("ERR {what} cannot contain spaces, newlines or special characters.")),
    }
}

fn client_id(argument: &[u8]) -> Result<u64, Stop> {
    let id = integer(argument).ok().and_then(|id| u64::try_from(id).ok());
    id.map_or_else(|| refused("ERR client-id should be greater than 0"), Ok)
}

fn client_kind(argument: &[u8]) -> Result<String, Stop> {
    let kind = ["normal", "master", "replica", "slave", "pubsub"].into_iter().find(|kind| is(argument, kind));
    kind.map_or_else(
        || refused(format!("ERR Unknown client type '{}'", text(argument))),
        |kind| Ok(kind.into()),
    )
}

//! What a node's Redis endpoint is doing: its clients, its command rate and its slow commands.

use crate::clients::ConnectedClient;
use crate::node::RedisNodeState;
use crate::slow_log::SlowLogEntry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_cli::escape::escape_line;
use service_host::html::ROWS_PER_PAGE;
use std::net::SocketAddr;
use tokio::time::Instant;

/// The most clients that a node lists.
pub(crate) const LISTED_CLIENTS_MAX: usize = 1_000;

/// How many characters of a client's name and library are listed.
const NAME_LETTERS_MAX: usize = 100;

const COMMAND_LETTERS_MAX: usize = 160;

/// The activity of one node.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct NodeActivity {
    /// The address that the endpoint listens on.
    pub(crate) listen: String,
    /// The open connections.
    pub(crate) client_count: usize,
    /// The oldest 1,000 connections that match the filter.
    pub(crate) clients: Vec<ClientSummary>,
    /// The commands in each of the last 60 seconds, the latest first.
    pub(crate) commands_per_second: Vec<u64>,
    /// From how many microseconds on a command is slow; negative if the slow log is off.
    pub(crate) slow_threshold_us: i64,
    /// The latest 50 entries of the slow log.
    pub(crate) slow_commands: Vec<SlowCommand>,
}

/// A connection.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ClientSummary {
    /// As `CLIENT ID` replies.
    pub(crate) id: u64,
    /// Its address, followed by its name and library if it has set them.
    pub(crate) label: String,
    pub(crate) state: ClientState,
    pub(crate) db: u16,
    /// The name of its last command; empty before the first.
    pub(crate) command: String,
    pub(crate) age_seconds: u64,
    pub(crate) idle_seconds: u64,
}

/// What a connection is doing.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ClientState {
    Connected,
    Blocked,
    InTransaction,
    Subscribed,
}

/// An entry of the slow log.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct SlowCommand {
    /// Its words, shortened and escaped.
    pub(crate) command: String,
    /// How many pipelined commands ran together, beginning with this one.
    pub(crate) batch_commands: usize,
    pub(crate) duration_us: i64,
    pub(crate) age_ms: u64,
    /// The client's address and name.
    pub(crate) client: String,
}

impl NodeActivity {
    /// Lists the clients whose label contains `filter`, in any letter case.
    pub(crate) fn of(node: &RedisNodeState, filter: &str) -> Self {
        let (clients, filter) = (node.clients.all_clients(), filter.to_lowercase());
        let summaries = clients.iter().map(|client| summarize_client(client));
        Self {
            listen: node.host.door_address("redis").unwrap_or_default().to_owned(),
            client_count: clients.len(),
            clients: summaries
                .filter(|client| client.label.to_lowercase().contains(&filter))
                .take(LISTED_CLIENTS_MAX)
                .collect(),
            commands_per_second: node.command_rate.history(Instant::now()).into(),
            slow_threshold_us: node.slow_log.threshold_us(),
            slow_commands: node
                .slow_log
                .latest(None, ROWS_PER_PAGE)
                .iter()
                .map(|entry| summarize_entry(entry))
                .collect(),
        }
    }
}

/// At most `letters_max` characters of `bytes`, with control characters and invalid UTF-8 escaped.
pub(crate) fn preview(bytes: &[u8], letters_max: usize) -> String {
    let mut text = escape_line(&bytes[..bytes.len().min(4 * (letters_max + 1))]);
    if let Some((end, _)) = text.char_indices().nth(letters_max) {
        text.replace_range(end.., "…");
    }
    text
}

fn summarize_client(client: &ConnectedClient) -> ClientSummary {
    let attributes = client.lock_attributes();
    let state = match (attributes.is_blocked, attributes.queued, attributes.channels) {
        (true, ..) => ClientState::Blocked,
        (_, Some(_), _) => ClientState::InTransaction,
        (_, _, (0, 0)) => ClientState::Connected,
        _ => ClientState::Subscribed,
    };
    ClientSummary {
        id: client.id,
        label: client_label(client.peer, &[&attributes.name, &attributes.library]),
        state,
        db: attributes.db,
        command: attributes.last.map(|_| attributes.command.clone()).unwrap_or_default(),
        age_seconds: client.since.elapsed().as_secs(),
        idle_seconds: attributes.last.unwrap_or(client.since).elapsed().as_secs(),
    }
}

fn client_label(peer: SocketAddr, names: &[&str]) -> String {
    let names = names.iter().filter(|name| !name.is_empty());
    names.fold(peer.to_string(), |label, name| label + " " + &preview(name.as_bytes(), NAME_LETTERS_MAX))
}

fn summarize_entry(entry: &SlowLogEntry) -> SlowCommand {
    SlowCommand {
        command: preview(&entry.words.join(&b' '), COMMAND_LETTERS_MAX),
        batch_commands: entry.batch_commands,
        duration_us: entry.duration_us,
        age_ms: u64::try_from(entry.ended_at.elapsed().as_millis()).unwrap_or(u64::MAX),
        client: client_label(entry.peer, &[&entry.client_name]),
    }
}

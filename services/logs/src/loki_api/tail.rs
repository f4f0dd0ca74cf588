//! Follows a query over a WebSocket: first its latest entries, then each line that arrives, whatever its time.
//!
//! The node reads from the log only as fast as the client takes messages, so it drops no entry.

use super::admission::{query_memory, run_request};
use super::parameters::{self, HOUR_MS, parse_query, range_ns};
use super::response::{ApiError, JsonWriter};
use axum::Extension;
use axum::body::Bytes;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::extract::{Query, State};
use axum::response::Response;
use common::sort::SortIndirect;
use schemars::JsonSchema;
use serde::Deserialize;
use service_host::{
    BudgetHolder, Host, MemoryAccount, close_for_cut_off, close_for_shutdown, close_websocket,
};
use service_lines::{Direction, LinePosition, LineStore};
use service_logql::{EntryRange, EntryStreams, LogQuery, LogqlQuery};
use service_promql::QueryError;
use service_series::{Labels, MemoryMeter};
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{interval, sleep};

/// How often the client is pinged, so that both sides notice a disconnect.
const HEARTBEAT: Duration = Duration::from_secs(20);

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The pause after a read without a match, so that a busy log is not scanned for each append.
const NO_MATCH_DELAY: Duration = Duration::from_millis(50);

const READ_LINES_MAX: usize = 500;

/// A message ends with the entry that reaches this size. A socket's buffer keeps the size of its largest, outside the budget.
const MESSAGE_BYTES: usize = 16 << 10;

/// One permit for each follower that reads. The rest wait, without memory.
static READ_SLOTS: Semaphore = Semaphore::const_new(4);

/// The client has only control frames to send.
const INPUT_BYTES_MAX: usize = 4 << 10;

/// What a close frame has room for.
const REASON_BYTES_MAX: usize = 123;

const DELAY_SECONDS_MAX: u8 = 5;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LokiTailQuery")]
pub(crate) struct TailQuery {
    /// A LogQL query for entries.
    query: String,
    /// The earliest time of the entries that are sent first; by default an hour ago.
    start: Option<String>,
    /// How many of those at most: 1 to 50,000, default 100.
    limit: Option<String>,
    /// 0 to 5 seconds to wait for late lines. No wait is needed: they are sent when they arrive.
    delay_for: Option<u8>,
}

pub(super) async fn upgrade(
    State(host): State<Host>,
    Extension(holder): Extension<BudgetHolder>,
    Query(request): Query<TailQuery>,
    upgrade: WebSocketUpgrade,
) -> Result<Response, ApiError> {
    if request.delay_for > Some(DELAY_SECONDS_MAX) {
        return Err(ApiError::invalid_parameter("delay_for", &format!("it is at most {DELAY_SECONDS_MAX}")));
    }
    let start_ns = match parameters::time_ns("start", &request.start)? {
        Some(start_ns) => start_ns,
        None => range_ns(&host, [&None; 3], HOUR_MS).await?.start,
    };
    let store = LineStore::of(&host);
    let cursor = store.end_position().await?;
    let mut latest =
        EntryRange::new(start_ns..i64::MAX, Direction::Backward, parameters::limit(&request.limit)?);
    latest.end = Some(cursor);
    let (lines, text, latest) = (&store, &request.query, &latest);
    let (query, first) = run_request(&host, &holder, |meter| async move {
        let LogqlQuery::Log(query) = parse_query(text).await? else {
            return Err(ApiError::invalid_parameter("query", "only a query for entries can be followed"));
        };
        let first = encode(query.entries(lines, &meter, latest).await?, &meter).await?;
        Ok((query, first))
    })
    .await?;
    let follower = QueryFollower {
        store,
        memory: query_memory(&host, &holder),
        query,
        query_text: text.clone(),
        cursor,
    };
    let upgrade = upgrade
        .read_buffer_size(INPUT_BYTES_MAX)
        .max_message_size(INPUT_BYTES_MAX)
        .max_frame_size(INPUT_BYTES_MAX);
    Ok(upgrade.on_upgrade(move |mut socket| async move {
        tokio::select! {
            last = follower.send_entries(first, &mut socket) => close_websocket(socket, last).await,
            () = host.stopping() => close_for_shutdown(socket).await,
            () = host.cut_off() => close_for_cut_off(socket).await,
        }
    }))
}

type StreamEntries<'a> = (&'a Labels, &'a [(i64, String)]);

struct QueryFollower {
    store: LineStore,
    memory: MemoryAccount,
    query: LogQuery,
    query_text: String,
    cursor: LinePosition,
}

impl QueryFollower {
    /// Returns what the client sent last, if that ended the connection.
    async fn send_entries(
        mut self,
        mut messages: Option<Bytes>,
        socket: &mut WebSocket,
    ) -> Option<Result<Message, axum::Error>> {
        let mut heartbeats = interval(HEARTBEAT);
        loop {
            if let Some(all) = messages {
                for json in all.split(|byte| *byte == b'\n') {
                    let text = all.slice_ref(json).try_into().expect("JSON is UTF-8");
                    socket.send(Message::Text(text)).await.ok()?;
                }
            }
            let mut next = pin!(self.next_messages());
            let read = loop {
                tokio::select! {
                    read = &mut next => break read,
                    frame = socket.recv() => match frame {
                        Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                        Some(Ok(Message::Text(_) | Message::Binary(_))) => {
                            return send_close(socket, close_code::UNSUPPORTED, "this socket only sends entries").await;
                        }
                        frame => return frame,
                    },
                    _ = heartbeats.tick() => socket.send(Message::Ping(Bytes::new())).await.ok()?,
                }
            };
            messages = match read {
                Ok(messages) => messages,
                Err(error) => return send_close(socket, close_code::ERROR, &error.to_string()).await,
            };
        }
    }

    /// Outlasts an election or a shortage of memory, since a client that connects again could not say where it was.
    async fn next_messages(&mut self) -> Result<Option<Bytes>, QueryError> {
        let Self { store, memory, query, query_text, cursor } = &*self;
        let read = |meter: MemoryMeter| async move {
            let (found, cursor) =
                query.entries_after(query_text, store, &meter, *cursor, READ_LINES_MAX).await?;
            Ok::<_, QueryError>((encode(found, &meter).await?, cursor))
        };
        let reading = async {
            store.wait_for_lines(*cursor).await?;
            let _slot = READ_SLOTS.acquire().await.expect("the semaphore is never closed");
            MemoryMeter::run_with_spare(memory, LineStore::READ_BYTES_MIN, read).await
        };
        let result = reading.await;
        match result {
            Ok((messages, cursor)) => {
                self.cursor = cursor;
                if messages.is_none() {
                    sleep(NO_MATCH_DELAY).await;
                }
                Ok(messages)
            }
            Err(QueryError::Store(error)) if error.retryable() => {
                sleep(RETRY_DELAY).await;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// Each entry is a stream of its own, oldest first, because clients print them in the message's order.
async fn encode(found: EntryStreams, meter: &MemoryMeter) -> Result<Option<Bytes>, QueryError> {
    if found.len == 0 {
        return Ok(None);
    }
    let write = move |out: &mut JsonWriter| {
        let entries = found
            .streams
            .iter()
            .flat_map(|(labels, entries)| entries.chunks(1).map(move |entry| (labels, entry)));
        let mut entries = Vec::from_iter(entries);
        entries.sort_indirect_by_key(|(_, entry)| entry[0].0);
        write_messages(out, &entries)
    };
    Ok(Some(JsonWriter::fill(meter, write).await?))
}

/// Writes one message per line.
fn write_messages(out: &mut JsonWriter, streams: &[StreamEntries<'_>]) -> io::Result<()> {
    let mut message_start = 0;
    out.raw(r#"{"streams":["#)?;
    for (index, (labels, entries)) in streams.iter().enumerate() {
        if out.written_bytes() - message_start >= MESSAGE_BYTES {
            message_start = out.written_bytes();
            out.raw("]}\n{\"streams\":[")?;
        } else if index > 0 {
            out.raw(",")?;
        }
        out.stream(labels, entries)?;
    }
    out.raw("]}")
}

async fn send_close(socket: &mut WebSocket, code: u16, reason: &str) -> Option<Result<Message, axum::Error>> {
    let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into();
    socket.send(Message::Close(Some(CloseFrame { code, reason }))).await.ok().and(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_host::{MemoryClass, RequestMemory};

    /// A large page becomes small messages that together have every entry.
    #[tokio::test]
    async fn messages_are_small() {
        let meter = MemoryMeter::new(&RequestMemory::default().account("test", MemoryClass::Read));
        let write = |out: &mut JsonWriter| {
            let (labels, entry) = (Labels::default(), [(1, "line\n".repeat(400))]);
            write_messages(out, &[(&labels, &entry[..]); 100])
        };
        let all = JsonWriter::fill(&meter, write).await.unwrap();
        let counts = all.split(|byte| *byte == b'\n').map(|json| {
            assert!(json.len() < 2 * MESSAGE_BYTES);
            serde_json::from_slice::<serde_json::Value>(json).unwrap()["streams"].as_array().unwrap().len()
        });
        assert_eq!(counts.sum::<usize>(), 100);
    }
}

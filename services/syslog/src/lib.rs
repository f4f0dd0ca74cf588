//! Receives syslog, RELP, JSON lines and plain text at one port number, over TCP and UDP, and hands them to the line store.
//!
//! ```text
//!   TCP ──▶ session ──▶ decoder ──┬─ framing ─┬──▶ message ──▶ LineStore
//!              ▲                  └─ relp ────┘       ▲            │
//!              └──────── RELP's responses ────────────┼────────────┘
//!   UDP ──▶ udp ──────────────────────────────────────┘
//! ```
//! `framing`, `relp` and `message` are pure, and allocate nothing per line. None of these protocols carries a token. The command
//! `flotilla send-logs` does: it sends standard input or the systemd journal over HTTP.
//!
//! # What is missing
//! - Client certificates, and RELP's `starttls` and compression. TLS from the first byte works.
//! - The lines of one message are not joined: with LF framing, each line of a stack trace is a line of its own.

mod decoder;
mod framing;
#[cfg(any(debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod header;
mod message;
#[cfg(test)]
mod recordings;
mod relp;
mod send_logs;
mod session;
mod sink;
#[cfg(test)]
mod test_sink;
mod udp;

use service_cli::CliCommand;
use service_host::{
    ConnectHint, Connection, Failure, Host, Listener, Parts, Right, Service, Settings, Task, with_state,
};
use service_lines::{LINE_BYTES_MAX, LineStore};
use service_segments::sender_name;
use session::{SessionMemory, SessionMetrics, TcpSession};
use std::sync::Arc;
use udp::{DatagramQueue, count_kernel_drops};

/// A day, the most that the host allows. A sender connects when it starts and may log hours later; it loses its first line after
/// the connection was closed, and Python's handler never connects again.
const SILENCE_TIMEOUT_MS: u64 = 24 * 3_600_000;

const UDP_LISTENER: &str = "udp";

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    SyslogService
}

struct SyslogService;

impl Service for SyslogService {
    fn name(&self) -> &'static str {
        "syslog"
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn description(&self) -> &'static str {
        "Receives log lines as syslog, RELP, JSON or plain text, over TCP and UDP at the same port."
    }

    fn required_services(&self) -> &'static [&'static str] {
        &["logs"]
    }

    fn settings(&self) -> Settings {
        let mut settings = Settings::listening("127.0.0.1:5514");
        if let Some(listener) = &mut settings.doors {
            listener.message_bytes_max = LINE_BYTES_MAX;
            listener.message_timeout_ms = SILENCE_TIMEOUT_MS;
            listener.idle_timeout_ms = SILENCE_TIMEOUT_MS;
        }
        settings
    }

    fn commands(&self) -> Vec<CliCommand> {
        vec![send_logs::command()]
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_listener("tcp", "Syslog", |at| at.send_line("<14>example: hello"))]
    }

    fn parts(&self, host: &Host) -> Parts {
        let (store, queue) = (LineStore::of(host), Arc::new(DatagramQueue::new(host.memory())));
        let storing = Task::on_every_node("datagrams", with_state(&queue, store_datagrams));
        let udp = Listener::udp(UDP_LISTENER, Right::Write, move |_, datagram| {
            queue.push(&store, datagram.peer.ip().to_canonical(), &datagram.bytes);
            async { Ok(()) }
        });
        Parts::new()
            .listener(
                Listener::tcp("tcp", Right::Write, serve_connection).for_the_public().serve_while_cut_off(),
            )
            .listener(udp.in_order())
            .task(storing.survive_pauses())
    }
}

async fn serve_connection(host: Host, mut connection: Connection) -> Result<(), Failure> {
    connection.outlast();
    let (store, sender) =
        (LineStore::of(&host), sender_name(&connection.caller(), Some(connection.peer().ip())));
    let message_bytes_max = connection.message_bytes_max().min(LINE_BYTES_MAX);
    let metrics = SessionMetrics {
        plain: host.operation_metrics("line"),
        relp: host.operation_metrics("relp"),
        oversized: connection.oversized_message_recorder(),
    };
    let memory = SessionMemory::new(host.memory(), connection.holder());
    TcpSession::new(connection, &store, &sender, message_bytes_max, metrics, memory)
        .serve(host.stopping(), host.cut_off())
        .await
}

async fn store_datagrams(queue: Arc<DatagramQueue>, host: Host) -> Result<(), Failure> {
    let Some((_, port)) = host.door_address(UDP_LISTENER).and_then(proto::split_address) else {
        return Ok(());
    };
    let store = LineStore::of(&host);
    tokio::select! {
        () = queue.store_until(&store, host.stopping()) => Ok(()),
        () = count_kernel_drops(&queue, &store, port) => Ok(()),
    }
}

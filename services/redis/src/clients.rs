//! The connections of a node, as `CLIENT LIST` shows them.

use client::NodeId;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;
use tokio::time::Instant;

/// IDs are unique in the cluster: each node allocates from one of several ranges of this size. All fit into a JavaScript
/// number.
const IDS_PER_NODE: u64 = 1_000_000_000_000;
const ID_RANGES: u64 = 9_000;

/// A node's open connections, by ID.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    last: AtomicU64,
    all: Mutex<BTreeMap<u64, Arc<Client>>>,
    /// The number of commands executed since the node started.
    pub(crate) commands: AtomicU64,
}

/// A connection.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    local: Option<SocketAddr>,
    since: Instant,
    known: Mutex<Known>,
    /// Notified to close the connection.
    pub(crate) ending: Notify,
}

/// A connection's mutable attributes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known {
    pub(crate) name: String,
    pub(crate) library: String,
    pub(crate) library_version: String,
    pub(crate) db: u16,
    pub(crate) command: String,
    pub(crate) is_modern: bool,
    /// Whether a command such as `BLPOP` has found nothing, and waits.
    pub(crate) is_blocked: bool,
    /// How many commands wait for `EXEC`; `None` outside of a transaction.
    pub(crate) queued: Option<usize>,
    /// The numbers of subscribed channels and patterns.
    pub(crate) channels: (usize, usize),
    pub(crate) last: Option<Instant>,
}

impl Known {
    /// Forgets what `RESET` clears.
    pub(crate) fn reset(&mut self) {
        (self.name, self.db, self.is_modern, self.channels) = (String::new(), 0, false, (0, 0));
    }
}

impl Clients {
    pub(crate) fn add(
        self: &Arc<Self>,
        node: NodeId,
        peer: SocketAddr,
        local: Option<SocketAddr>,
    ) -> Registered {
        let id = node.0 % ID_RANGES * IDS_PER_NODE + self.last.fetch_add(1, Relaxed) + 1;
        let known = Mutex::new(Known { command: "NULL".to_owned(), ..Known::default() });
        let client =
            Arc::new(Client { id, peer, local, since: Instant::now(), known, ending: Notify::new() });
        self.all.lock().insert(id, client.clone());
        Registered { clients: self.clone(), client }
    }

    pub(crate) fn all(&self) -> Vec<Arc<Client>> {
        self.all.lock().values().cloned().collect()
    }
}

impl Client {
    pub(crate) fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// The address that it connected to; empty where that is unknown.
    pub(crate) fn local_address(&self) -> String {
        self.local.map(|local| local.to_string()).unwrap_or_default()
    }

    /// The connection in a line, as Redis shows it.
    pub(crate) fn line(&self) -> String {
        let Known {
            name,
            library,
            library_version,
            db,
            command,
            is_modern,
            is_blocked,
            queued,
            channels,
            last,
        } = self.known().clone();
        let (age, idle) = (self.since.elapsed().as_secs(), last.map_or(0, |last| last.elapsed().as_secs()));
        let local = self.local_address();
        let queued = queued.map_or(-1, |queued| i64::try_from(queued).unwrap_or(i64::MAX));
        let flags = match (queued >= 0, channels != (0, 0)) {
            _ if is_blocked => "b",
            (true, _) => "x",
            (_, true) => "P",
            _ => "N",
        };
        let mut line =
            format!("id={} addr={} laddr={local} fd=8 name={name} age={age} idle={idle}", self.id, self.peer);
        let (subs, patterns) = channels;
        write!(
            line,
            " flags={flags} db={db} sub={subs} psub={patterns} ssub=0 multi={queued} qbuf=0 qbuf-free=0 argv-mem=0 \
             multi-mem=0 rbs=1024 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={command} user=default redir=-1 \
             resp={} lib-name={library} lib-ver={library_version}",
            if is_modern { 3 } else { 2 },
        )
        .expect("text can be written to a string");
        line
    }
}

/// Removes a connection from the registry when dropped.
#[derive(Debug)]
pub(crate) struct Registered {
    pub(crate) clients: Arc<Clients>,
    pub(crate) client: Arc<Client>,
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.clients.all.lock().remove(&self.client.id);
    }
}

//! Carries messages among nodes, services and clients through the network, logs each, and ends the run as soon as a
//! node breaks the protocol.

use crate::clients::{ClientPool, Invocation};
use crate::history::{Operation, client_id, node_id};
use crate::message_trace::{self, MessageFate};
use crate::network::{Endpoint, Link, Network};
use crate::output::{self, BoundedLog, OutputFolder};
use crate::process::{LINE_BYTES_MAX, NodeProcess, QueuedLine, StdoutEvent};
use crate::program;
use crate::protocol::Message;
use crate::recording::{MessageRecording, RecordedMessage};
use crate::services::{SERVICE_IDS, Services};
use crate::settings::RunSettings;
use crate::verdict::Violation;
use common::btree::CollectBTree;
use futures_util::future::join_all;
use service_cli::Failure;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

/// The budget for messages that are delayed or wait for a node to read them.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// What a queued message is taken to occupy besides its text.
const MESSAGE_BYTES: usize = 200;
const UNROUTED_LINES_MAX: usize = 32;
const MESSAGE_LOG_BYTES_MAX: usize = 32 << 20;
const STDERR_LOG_BYTES_MAX: usize = 8 << 20;
/// How often exits are looked for: a node's own child can keep its stdout open.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a silent node gets to flush its output once its input has ended.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Router {
    processes: Vec<NodeProcess>,
    stdout: mpsc::Receiver<(usize, StdoutEvent)>,
    /// For a node that restarts alone.
    events: mpsc::Sender<(usize, StdoutEvent)>,
    pub network: Network,
    /// What nodes have sent each other, while a directed scenario runs.
    pub recording: MessageRecording,
    pub clients: ClientPool,
    services: Services,
    /// By arrival, and in the order of sending where that is the same.
    in_transit: BTreeMap<(Instant, u64), (Link, Arc<QueuedLine>)>,
    transmissions: u64,
    /// What peers have sent to each node that has printed nothing yet. A node that handles each message in a thread of
    /// its own could otherwise answer a peer before it has learnt its name from `init`.
    held: BTreeMap<usize, Vec<Arc<QueuedLine>>>,
    budget: Arc<Semaphore>,
    /// For each node, the start of the current second and its messages since.
    send_windows: Vec<(Instant, u32)>,
    message_rate_max: u32,
    next_exit_check: Instant,
    /// The start of the setup, and later that of the requests.
    origin: Instant,
    is_set_up: bool,
    log: BoundedLog,
}

impl Router {
    /// Starts the nodes.
    pub fn start(
        settings: &RunSettings,
        network: Network,
        clients: ClientPool,
        services: Services,
        folder: &OutputFolder,
    ) -> Result<Self, Failure> {
        let (events, stdout) = mpsc::channel(UNROUTED_LINES_MAX);
        let start_node = |node| {
            let log = folder.create_log(&format!("{}.log", node_id(node)), STDERR_LOG_BYTES_MAX)?;
            NodeProcess::start(node, &settings.program, log, events.clone()).map_err(|error| {
                Failure::Usage(program::explain_spawn_error(Path::new(&settings.program[0]), &error))
            })
        };
        let log = folder.create_log(output::MESSAGES, MESSAGE_LOG_BYTES_MAX)?;
        let processes = (0..settings.nodes).map(start_node).collect::<Result<_, _>>()?;
        let now = Instant::now();
        Ok(Self {
            processes,
            stdout,
            events,
            network,
            recording: MessageRecording::default(),
            clients,
            services,
            in_transit: BTreeMap::new(),
            transmissions: 0,
            held: (0..settings.nodes).map(|node| (node, Vec::new())).collect_map(),
            budget: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
            send_windows: vec![(now, 0); settings.nodes],
            message_rate_max: settings.message_rate_max,
            next_exit_check: now + EXIT_CHECK_INTERVAL,
            origin: now,
            is_set_up: false,
            log,
        })
    }

    pub fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Starts the run's clock, and with it the faults.
    pub fn end_setup(&mut self) {
        (self.origin, self.is_set_up) = (Instant::now(), true);
        self.clients.reset_clock();
    }

    pub fn invoke(&mut self, invocation: Invocation) -> Result<(), Violation> {
        let link = Link { from: Endpoint::Client(invocation.client), to: Endpoint::Node(invocation.node) };
        let message = self.clients.invoke(invocation, self.now());
        self.transmit(link, message.line)
    }

    /// Routes messages until an operation completes, or until the time `until`.
    pub async fn next_completion(&mut self, until: Duration) -> Result<Option<Operation>, Violation> {
        loop {
            if let Some(operation) = self.deliver_arrivals()? {
                return Ok(Some(operation));
            }
            let (now, deadline) = (self.now(), self.clients.next_deadline());
            if deadline.is_some_and(|deadline| deadline <= now) {
                return Ok(self.clients.give_up(now));
            }
            if until <= now {
                return Ok(None);
            }
            self.check_exits().await?;
            let wake =
                self.origin + deadline.unwrap_or(Duration::MAX).min(until).min(now + EXIT_CHECK_INTERVAL);
            let wake = self.in_transit.keys().next().map_or(wake, |(arrival, _)| wake.min(*arrival));
            match timeout_at(wake, self.stdout.recv()).await {
                Ok(Some((node, StdoutEvent::Line(line)))) => self.accept(node, &line)?,
                Ok(Some((node, StdoutEvent::LineTooLong))) => {
                    let (node, limit) = (node_id(node), LINE_BYTES_MAX >> 20);
                    let explanation = format!("{node} printed {limit} MiB without a line break.");
                    return Err(Violation::new("line too long", explanation));
                }
                Ok(Some((node, StdoutEvent::Closed { .. }))) => return Err(self.explain_exit(node).await),
                Ok(None) => return Err(self.explain_exit(0).await),
                Err(_) => {}
            }
        }
    }

    /// Finds out why `node` has not answered a request of type `kind`: output that a program holds back appears when
    /// its input ends. The run cannot go on afterwards.
    pub async fn explain_silence(&mut self, node: usize, kind: &str) -> Violation {
        let (id, tail) = (node_id(node), self.processes[node].stderr_tail());
        self.processes[node].close_stdin();
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let (name, advice) = loop {
            match timeout_at(deadline, self.stdout.recv()).await {
                Ok(Some((other, _))) if other != node && Instant::now() < deadline => {}
                Ok(Some((other, StdoutEvent::Line(line)))) if other == node => {
                    match Message::parse(&id, &line) {
                        Err(violation) => return violation,
                        Ok(message) if message.body["type"] == format!("{kind}_ok") => break UNFLUSHED,
                        Ok(_) if Instant::now() < deadline => {}
                        Ok(_) => break SILENT,
                    }
                }
                Ok(Some((other, StdoutEvent::Closed { has_partial_line: true }))) if other == node => {
                    break (
                        "missing line break",
                        "Its output does not end with a line break, as each message must.",
                    );
                }
                _ => break SILENT,
            }
        };
        Violation::new(name, format!("{id} did not answer {kind} in time. {advice}{tail}"))
    }

    /// Kills and reaps all nodes, and returns a sentence for each log that is incomplete.
    pub async fn stop(&mut self) -> Vec<String> {
        self.kill_all().await;
        self.processes.iter().filter_map(NodeProcess::finish_log).chain(self.log.finish()).collect()
    }

    /// Kills all nodes and starts them again; they then need `init`. Messages on their way are lost.
    pub async fn restart_all(&mut self, program: &[OsString]) -> io::Result<()> {
        self.kill_all().await;
        // A new channel, or the end of the old output would count as a crash.
        (self.events, self.stdout) = mpsc::channel(UNROUTED_LINES_MAX);
        self.in_transit.clear();
        (0..self.processes.len()).try_for_each(|node| self.respawn(node, program))
    }

    /// Kills one node and starts it again; it then needs `init`.
    pub async fn restart(&mut self, node: usize, program: &[OsString]) -> io::Result<()> {
        self.processes[node].stop_unreported().await;
        self.respawn(node, program)
    }

    /// Delivers a recorded message at once, whatever the network's faults are.
    pub fn replay(&mut self, message: &RecordedMessage) -> Result<(), Violation> {
        let link = Link { from: Endpoint::Node(message.from), to: Endpoint::Node(message.to) };
        self.log(link, MessageFate::Delivered, &message.text);
        let line = self.reserve(message.text.to_string())?;
        self.processes[message.to].send(line);
        Ok(())
    }

    fn respawn(&mut self, node: usize, program: &[OsString]) -> io::Result<()> {
        self.held.insert(node, Vec::new());
        self.processes[node].restart(node, program, self.events.clone())
    }

    async fn kill_all(&mut self) {
        self.processes.iter_mut().for_each(NodeProcess::kill);
        join_all(self.processes.iter_mut().map(NodeProcess::stop)).await;
    }

    /// Checks a line that `node` printed, and sends it on its way.
    fn accept(&mut self, node: usize, line: &[u8]) -> Result<(), Violation> {
        let id = node_id(node);
        let message = Message::parse(&id, line)?;
        self.held.remove(&node).into_iter().flatten().for_each(|line| self.processes[node].send(line));
        let now = Instant::now();
        let window = &mut self.send_windows[node];
        *window = if now < window.0 + Duration::from_secs(1) { (window.0, window.1 + 1) } else { (now, 1) };
        if window.1 > self.message_rate_max {
            let advice = format!(
                "It sent more than {} messages in a second (--message-rate-max). {STORM_ADVICE}",
                self.message_rate_max
            );
            return Err(message.violation(&id, "message storm", &advice));
        }
        let to = self.endpoint(&message.dest);
        // A node may forward another's request unchanged, as Raft followers do.
        let is_forwarded = self.is_set_up
            && !matches!(to, Some(Endpoint::Client(_)))
            && message.body["in_reply_to"].is_null()
            && matches!(self.endpoint(&message.src), Some(Endpoint::Client(_) | Endpoint::Node(_)));
        if message.src != id && !is_forwarded {
            let advice = format!(
                r#""src" must be "{id}", the "node_id" from init. A reply swaps the request's "src" and "dest"."#
            );
            return Err(message.violation(&id, "wrong src", &advice));
        }
        let Some(to) = to else {
            let advice = format!(
                r#""dest" must be one of the "node_ids" from init, the "src" of a request, or a service: {}."#,
                SERVICE_IDS.join(", ")
            );
            return Err(message.violation(&id, "wrong dest", &advice));
        };
        let link = Link { from: Endpoint::Node(node), to };
        if let Some((from, to)) = link.between_nodes() {
            self.recording.record(from, to, &message.line, self.network.isolates(from, to));
        }
        self.transmit(link, message.line)
    }

    fn endpoint(&self, id: &str) -> Option<Endpoint> {
        match id.get(1..).and_then(|number| number.parse().ok()) {
            Some(node) if node < self.processes.len() && id == node_id(node) => Some(Endpoint::Node(node)),
            Some(client) if self.clients.exists(client) && id == client_id(client) => {
                Some(Endpoint::Client(client))
            }
            _ => SERVICE_IDS.iter().position(|service| *service == id).map(Endpoint::Service),
        }
    }

    fn transmit(&mut self, link: Link, text: String) -> Result<(), Violation> {
        let delays = self.network.transmit(link, self.run_time());
        if delays.is_empty() {
            self.log(link, MessageFate::Lost, &text);
        }
        let (line, now) = (self.reserve(text)?, Instant::now());
        for delay in delays {
            self.transmissions += 1;
            self.in_transit.insert((now + delay, self.transmissions), (link, line.clone()));
        }
        Ok(())
    }

    /// Takes the message's share of the budget.
    fn reserve(&self, mut text: String) -> Result<Arc<QueuedLine>, Violation> {
        let bytes = u32::try_from(text.len() + MESSAGE_BYTES).unwrap_or(u32::MAX);
        let budget = self.budget.clone().try_acquire_many_owned(bytes).map_err(|_| {
            let limit = QUEUED_BYTES_MAX >> 20;
            let cause = format!("{limit} MiB of messages are waiting: nodes send faster than they read.");
            Violation::new("message storm", format!("{cause} {STORM_ADVICE}"))
        })?;
        text.push('\n');
        Ok(Arc::new(QueuedLine { text, _budget: budget }))
    }

    /// Delivers the messages that are due, up to one that completes an operation.
    fn deliver_arrivals(&mut self) -> Result<Option<Operation>, Violation> {
        while let Some(entry) = self.in_transit.first_entry().filter(|entry| entry.key().0 <= Instant::now())
        {
            let (link, line) = entry.remove();
            if !self.network.admit(link, self.run_time()) {
                self.log(link, MessageFate::CutOff, &line.text);
                continue;
            }
            self.log(link, MessageFate::Delivered, &line.text);
            // Only the text is queued: its size is known, and a parsed message is many times larger.
            let parse = || Message::parse("a service", line.text.as_bytes());
            match link.to {
                Endpoint::Node(node) => match (link.from, self.held.get_mut(&node)) {
                    (Endpoint::Node(_), Some(held)) => held.push(line),
                    _ => self.processes[node].send(line),
                },
                Endpoint::Service(_) => {
                    if let Some(reply) = self.services.handle(&parse()?)
                        && let Some(to) = self.endpoint(&reply.dest)
                    {
                        self.transmit(Link { from: link.to, to }, reply.line)?;
                    }
                }
                Endpoint::Client(client) => {
                    if let Some(operation) = self.clients.receive(client, &parse()?, self.now())? {
                        return Ok(Some(operation));
                    }
                }
            }
        }
        Ok(None)
    }

    async fn check_exits(&mut self) -> Result<(), Violation> {
        // What a node printed before its exit comes first: it may show the cause.
        if Instant::now() < self.next_exit_check || !self.stdout.is_empty() {
            return Ok(());
        }
        self.next_exit_check = Instant::now() + EXIT_CHECK_INTERVAL;
        match self.processes.iter_mut().position(NodeProcess::has_exited) {
            Some(node) => Err(self.explain_exit(node).await),
            None => Ok(()),
        }
    }

    async fn explain_exit(&mut self, node: usize) -> Violation {
        let process = &mut self.processes[node];
        let what = match process.wait_briefly().await {
            Some(status) if status.success() => {
                "exited. A node must keep reading stdin until it ends.".to_owned()
            }
            Some(status) => format!("crashed ({status})."),
            None => "closed its stdout.".to_owned(),
        };
        process.stop().await;
        Violation::new("crash", format!("{} {what}{}", node_id(node), process.stderr_tail()))
    }

    /// The time since the end of the setup.
    fn run_time(&self) -> Option<Duration> {
        self.is_set_up.then(|| self.now())
    }

    fn log(&mut self, link: Link, fate: MessageFate, message: &str) {
        if self.log.is_open() {
            let time = self.run_time().unwrap_or_default();
            let line = message_trace::log_line(time, fate, link.between_nodes(), message);
            self.log.append(line.as_bytes());
        }
    }
}

pub(crate) const STORM_ADVICE: &str =
    "Do nodes pass on what they have seen before, answer replies, or retry without a pause?";

const UNFLUSHED: (&str, &str) = (
    "unflushed stdout",
    "The reply appeared once its input ended. Read stdin line by line, and flush stdout after each message; in \
     Python: print(json.dumps(message), flush=True). If it only starts slowly, raise --startup-timeout.",
);

const SILENT: (&str, &str) = (
    "no reply",
    "Print the reply on stdout as one line, and flush it. If the program starts slowly, raise --startup-timeout.",
);

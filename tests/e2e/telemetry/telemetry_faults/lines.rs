//! Sends, follows and checks log lines. Each line contains `(SENDER NUMBER)`.

use super::workload::{Endpoint, Sender, Workload, try_request};
use crate::support::until;
use serde_json::{Value, json};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tests::{Dice, Node, eventually, http};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const RELP_OFFERS: &str = "relp_version=0\ncommands=syslog";
const FIRST_TIME_NS: u64 = 1_700_000_000_000_000_000;
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Half of the senders use RELP, and the others Loki's API, JSON lines or OTLP.
pub(crate) struct LineSender {
    id: usize,
    /// Only a connection without open commands is kept here.
    relp: Option<RelpConnection>,
}

impl LineSender {
    pub(crate) fn new(id: usize) -> Self {
        Self { id, relp: None }
    }

    async fn send_relp(&mut self, address: &str, numbers: Range<u64>) -> Option<()> {
        let id = self.id;
        let mut connection = match self.relp.take().filter(|connection| connection.address == address) {
            Some(connection) => connection,
            None => RelpConnection::open(address).await?,
        };
        let lines = numbers.map(|number| {
            format!(r#"<14>1 - host{id} relp - - [meta sequenceId="{}"] ({id} {number})"#, number + 1)
        });
        connection.execute("syslog", lines.collect()).await?;
        self.relp = Some(connection);
        Some(())
    }
}

impl Sender for LineSender {
    const PAUSE_MS_MAX: u64 = 400;

    async fn send(&mut self, http: &reqwest::Client, node: &Endpoint, numbers: Range<u64>) -> Option<()> {
        let id = self.id;
        let (path, body) = match id % 6 {
            0 => {
                let values =
                    numbers.map(|number| [(FIRST_TIME_NS + number).to_string(), format!("({id} {number})")]);
                let stream =
                    json!({"stream": {"host": format!("host{id}")}, "values": Vec::from_iter(values)});
                ("/loki/api/v1/push", json!({"streams": [stream]}).to_string())
            }
            1 => (
                "",
                numbers
                    .map(|number| format!("{}\n", json!({"seq": number, "msg": format!("({id} {number})")})))
                    .collect(),
            ),
            2 => {
                let records = Value::from_iter(numbers.map(|number| {
                    let time = (FIRST_TIME_NS + number).to_string();
                    json!({"timeUnixNano": time, "body": {"stringValue": format!("({id} {number})")}})
                }));
                ("", json!({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}).to_string())
            }
            _ => return self.send_relp(&node.syslog, numbers).await,
        };
        let request = http
            .post(format!("http://{}/v1/logs{path}", node.http))
            .header("content-type", "application/json");
        try_request(request.body(body)).await.map(drop)
    }
}

struct RelpConnection {
    address: String,
    stream: BufStream<TcpStream>,
    next_number: u64,
}

impl RelpConnection {
    async fn open(address: &str) -> Option<Self> {
        let stream = TcpStream::connect(address).await.ok()?;
        stream.set_nodelay(true).ok()?;
        let mut connection =
            Self { address: address.to_owned(), stream: BufStream::new(stream), next_number: 1 };
        connection.execute("open", vec![RELP_OFFERS.to_owned()]).await?;
        Some(connection)
    }

    /// Sends each frame in a packet of its own, so that a node may store only some, and then reads all responses.
    async fn execute(&mut self, command: &str, frames: Vec<String>) -> Option<()> {
        let numbers = self.next_number..self.next_number + frames.len() as u64;
        self.next_number = numbers.end;
        for (number, data) in numbers.clone().zip(frames) {
            self.stream
                .write_all(format!("{number} {command} {} {data}\n", data.len()).as_bytes())
                .await
                .ok()?;
            self.stream.flush().await.ok()?;
        }
        for number in numbers {
            let mut line = String::new();
            self.stream.read_line(&mut line).await.ok()?;
            if !line.ends_with('\n') || line == "0 serverclose 0\n" {
                return None;
            }
            // librelp forgets a line on any response, so an error would lose it.
            let length =
                line.strip_prefix(&format!("{number} rsp ")).and_then(|rest| rest.strip_suffix(" 200 OK\n"));
            let length: usize = length
                .and_then(|length| length.parse().ok())
                .unwrap_or_else(|| panic!("{number} got {line:?}"));
            self.stream.read_exact(&mut vec![0; length - "200 OK".len()]).await.ok()?;
        }
        Some(())
    }
}

/// Follows the log from its start, and asks a random node for each page.
pub(crate) struct Follower {
    lines: watch::Receiver<Vec<String>>,
    task: JoinHandle<()>,
}

impl Follower {
    pub(crate) async fn start(workload: Arc<Workload>, seed: u64) -> Self {
        let (mut dice, (seen, lines)) = (Dice::from_seed(seed), watch::channel(Vec::new()));
        let mut cursor = eventually("the log has an end", || read_page(&workload, 0, "")).await.1;
        let task = common::task::spawn(async move {
            loop {
                let node = dice.within(0..workload.endpoints.len() as u64) as usize;
                if let Some((page, next)) = read_page(&workload, node, &cursor).await {
                    seen.send_modify(|lines| lines.extend(page));
                    cursor = next;
                }
                sleep(POLL_INTERVAL).await;
            }
        });
        Self { lines, task }
    }

    /// Returns what it has seen, once that is at least `count` lines.
    pub(crate) async fn finish(self, count: usize) -> Vec<String> {
        let is_done = || self.task.is_finished() || self.lines.borrow().len() >= count;
        until("the follower has seen all lines", async || is_done()).await;
        self.task.abort();
        self.lines.borrow().clone()
    }
}

/// The lines after `cursor`, and the next cursor.
async fn read_page(workload: &Workload, node: usize, cursor: &str) -> Option<(Vec<String>, String)> {
    let url = format!(
        "http://{}/v1/logs/tail?format=plain&time=arrival&cursor={cursor}",
        workload.endpoints[node].http
    );
    let body = timeout(POLL_TIMEOUT, try_request(workload.http.get(url))).await.ok()??;
    let mut page: Value = serde_json::from_str(&body).expect("a page is JSON");
    let lines = serde_json::from_value(page["lines"].take()).expect("a page has lines");
    Some((lines, page["cursor"].as_str().expect("a page has a cursor").to_owned()))
}

/// The whole log, with each line's time of arrival.
pub(crate) async fn export_lines(node: &Node) -> Vec<String> {
    let url = format!("http://{}/v1/logs/export?time=arrival", node.http());
    let text = eventually(&format!("n{} exports the log", node.id()), || try_request(http().get(&url))).await;
    text.lines().map(str::to_owned).collect()
}

/// `stored` has exactly the lines `0..counts[sender]` of each sender, in that order.
pub(crate) fn assert_complete_and_ordered(stored: &[String], counts: &[u64]) {
    let mut next_numbers = vec![0; counts.len()];
    for line in stored {
        let message = line.split(['(', ')']).nth(1).and_then(|message| message.split_once(' '));
        let parsed = message.and_then(|(sender, number)| Some((sender.parse().ok()?, number.parse().ok()?)));
        let (sender, number): (usize, u64) = parsed.unwrap_or_else(|| panic!("no sender sent {line:?}"));
        assert_eq!(number, next_numbers[sender], "a line is lost, repeated or out of order at {line:?}");
        next_numbers[sender] += 1;
    }
    assert_eq!(next_numbers, counts, "the stored and the acknowledged lines of each sender");
}

pub(crate) fn assert_same_lines(reader: &str, seen: &[String], expected: &[String]) {
    for index in 0..seen.len().max(expected.len()) {
        assert_eq!(seen.get(index), expected.get(index), "{reader} differs from n1 at line {index}");
    }
}

//! A test client: one request at a time, retried with the same idempotency key until it is answered.

use crate::fleet::Fleet;
use crate::history::History;
use crate::http_client::Answer;
use crate::request::{Seen, What};
use common::task::SpawnBoxed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reqwest::Method;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long a node may take over one request, so that the clerk asks another soon where it is cut off.
const ATTEMPT_MS: u64 = 1_000;

/// A clerk's pause between requests: it leaves the machine time for everything else.
const REQUEST_PAUSE: Duration = Duration::from_millis(10);

/// The delay before a retry.
const PACE: Duration = Duration::from_millis(20);

/// A request that is not answered within this time never will be. Longer than any fault of these tests lasts.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// On an unreliable network: the longest time on the way, and one in so many requests, and answers, that are lost.
const DELAY_MS_MAX: u64 = 26;
const LOSS: u32 = 10;

/// See the module.
pub(crate) struct Clerk {
    fleet: Arc<Fleet>,
    history: Arc<History>,
    /// The nodes that it sends requests to.
    reached: Vec<u64>,
    id: u64,
    dice: StdRng,
    requests: u64,
    appended: u64,
    named: bool,
}

/// Reads every key once more, so that the last writes are checked too, and checks the history.
pub(crate) async fn read_all_and_check(fleet: &Arc<Fleet>, history: &Arc<History>) {
    let mut reader = Clerk::new(fleet, history);
    for key in history.keys() {
        reader.get(&key).await;
    }
    history.check();
}

impl Clerk {
    /// One more clerk, with its own name and choices.
    pub(crate) fn new(fleet: &Arc<Fleet>, history: &Arc<History>) -> Self {
        let (id, reached) = (history.next_clerk(), fleet.founders().collect());
        let dice = StdRng::seed_from_u64(fleet.settings.seed ^ (id << 32));
        Self {
            fleet: fleet.clone(),
            history: history.clone(),
            reached,
            id,
            dice,
            requests: 0,
            appended: 0,
            named: true,
        }
    }

    pub(crate) fn reaching_only(self, nodes: &[u64]) -> Self {
        Self { reached: nodes.to_vec(), ..self }
    }

    /// Sends writes without idempotency keys: retried after a lost reply, they take effect twice, and the check detects it.
    pub(crate) fn without_names(mut self) -> Self {
        self.named = false;
        self
    }

    pub(crate) async fn put(&mut self, key: &str, value: &str) {
        self.carry_out(key, What::Put(value.to_owned())).await;
    }

    pub(crate) async fn append(&mut self, key: &str, value: &str) {
        self.carry_out(key, What::Append(value.to_owned())).await;
    }

    /// Appends what no other clerk appends.
    pub(crate) async fn append_own(&mut self, key: &str) {
        let value = format!("<{}.{}>", self.id, self.appended);
        self.appended += 1;
        self.append(key, &value).await;
    }

    pub(crate) async fn get(&mut self, key: &str) -> Option<String> {
        self.carry_out(key, What::Get).await
    }

    /// A read that is given up after a while; `None` where it was.
    pub(crate) async fn get_within(&mut self, key: &str, time: Duration) -> Option<Option<String>> {
        timeout(time, self.get(key)).await.ok()
    }

    /// One random request for one of `keys`: as many reads as writes, few of which replace the value.
    pub(crate) async fn anything(&mut self, keys: &[String]) {
        let key = &keys[self.dice.random_range(0..keys.len())];
        match self.dice.random_range(0..10) {
            0..5 => drop(self.get(key).await),
            5..9 => self.append_own(key).await,
            _ => {
                let value = format!("[{}.{}]", self.id, self.requests);
                self.put(key, &value).await;
            }
        }
    }

    /// Retries a request until it is answered, and records both.
    async fn carry_out(&mut self, key: &str, what: What) -> Option<String> {
        let name = format!("{}-{}-{}", self.fleet.settings.seed, self.id, self.requests);
        self.requests += 1;
        let history = self.history.clone();
        let invocation = history.invoke(self.id, key, what.clone());
        let answered = timeout(TEST_TIMEOUT, self.answered(&name, key, &what)).await;
        let seen = answered.unwrap_or_else(|_| panic!("{name} is never answered: {what:?} of {key}"));
        let value = seen.value.clone();
        history.complete(invocation, seen);
        value
    }

    async fn answered(&mut self, name: &str, key: &str, what: &What) -> Seen {
        loop {
            if let Some(answer) = self.attempt(name, key, what).await {
                match (answer.status, what) {
                    (200, What::Get) => {
                        let value = Some(answer.text().to_owned());
                        return Seen { version: answer.version(), value };
                    }
                    (404, What::Get) => return Seen { version: 0, value: None },
                    (200 | 201, _) => return Seen { version: answer.version(), value: None },
                    (429 | 503 | 504, _) => {}
                    _ => panic!("{name}: {what:?} of {key}: {answer:?}"),
                }
            }
            sleep(PACE).await;
        }
    }

    /// One attempt at a node that runs; `None` where no answer came.
    async fn attempt(&mut self, name: &str, key: &str, what: &What) -> Option<Answer> {
        let mut clients = self.fleet.http_clients();
        clients.retain(|node, _| self.reached.contains(node));
        let http_client = clients.values().nth(self.dice.random_range(0..clients.len().max(1)))?;
        let path = format!("/v1/kv/{key}?timeout={ATTEMPT_MS}");
        let once = self.named.then_some(("idempotency-key", name));
        let (method, headers, body) = match what {
            What::Get => (Method::GET, None, String::new()),
            What::Put(value) => (Method::PUT, once, value.clone()),
            What::Append(value) => (Method::POST, once, value.clone()),
        };
        let unreliable = self.fleet.is_unreliable();
        if unreliable {
            sleep(Duration::from_millis(self.dice.random_range(0..=DELAY_MS_MAX))).await;
            if self.dice.random_ratio(1, LOSS) {
                return None;
            }
        }
        let answer = http_client.try_ask(method, &path, headers.as_slice(), body).await.ok();
        answer.filter(|_| !(unreliable && self.dice.random_ratio(1, LOSS)))
    }
}

/// Clerks that run until the test stops them.
pub(crate) struct Clerks {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl Clerks {
    /// Each with random requests for `keys`, which it shares with the others.
    pub(crate) fn begin(clerks: impl Iterator<Item = Clerk>, keys: &[String]) -> Self {
        let (stop, mut tasks) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
        for mut clerk in clerks {
            let (stop, keys) = (stop.clone(), keys.to_vec());
            tasks.spawn_boxed(async move {
                while !stop.load(Ordering::Relaxed) {
                    clerk.anything(&keys).await;
                    sleep(REQUEST_PAUSE).await;
                }
            });
        }
        Self { stop, tasks }
    }

    /// Waits until each has the answer to its last request.
    pub(crate) async fn end(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
    }
}

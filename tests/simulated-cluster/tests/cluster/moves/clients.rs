//! Clients that append with their own idempotency keys and retry until answered, and checks of what they read.
//!
//! Every append is a token that says whose it is and which: a key's value is then the log of all that took
//! effect, in order. An acknowledged token stands in it just once from then on; each client's stand in the
//! order in which it sent them.
//!
//! Two checks apply: this module checks each read at once by its tokens, and at the end the checker, which knows nothing of
//! tokens, checks the whole history with every reply's version.

use crate::fleet::Fleet;
use crate::history::assert_linearizable;
use crate::http_client::Answer;
use checker::{Operation, Recorder};
use common::task::SpawnBoxed;
use rand::RngExt;
use reqwest::Method;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long a client waits for one answer before it asks another node.
const ANSWER_TIME: Duration = Duration::from_secs(3);

/// The pause between what a client does, so that the clients do not take all of the machine.
const PACE: Duration = Duration::from_millis(4);

/// Who reads everything once more at the end, as the history has it.
const LAST_READER: u64 = u64::MAX;

/// What was acknowledged, by key.
type Acknowledged = Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>;

/// See the module.
pub(crate) struct Clients {
    acknowledged: Acknowledged,
    history: Recorder,
    fleet: Arc<Fleet>,
    /// Where the keys' paths begin.
    root: String,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

/// Retries on any node until one responds.
async fn insist(fleet: &Fleet, method: &Method, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
    loop {
        let clients = Vec::from_iter(fleet.http_clients().into_values());
        let http_client = &clients[raftstore::random().random_range(0..clients.len())];
        let asking = http_client.try_ask(method.clone(), path, headers, body.to_owned());
        match timeout(ANSWER_TIME, asking).await {
            Ok(Ok(answer)) if answer.is_done() || answer.status == 404 => return answer,
            Ok(Ok(answer)) => {
                assert!(answer.status >= 500 || answer.status == 429, "{path}: {answer:?}");
                assert_eq!(answer.json()["retryable"], true, "{path}: {answer:?}");
            }
            // The node died, or the request reached no node.
            Ok(Err(_)) | Err(_) => {}
        }
        sleep(PACE).await;
    }
}

/// Reads a key below `root` for `process`; its value, empty where it is absent.
async fn read(process: u64, fleet: &Fleet, root: &str, key: &str, history: &Recorder) -> String {
    let invocation = history.invoke(process, Operation::get(key));
    let answer = insist(fleet, &Method::GET, &format!("{root}/{key}"), &[], "").await;
    if answer.status == 404 {
        invocation.ok(checker::Answer::Absent);
        return String::new();
    }
    invocation.ok(checker::Answer::value(&answer.body, answer.version()));
    answer.text().to_owned()
}

/// Checks a key's value against the tokens that it must contain.
fn check(key: &str, value: &str, must: &BTreeSet<String>) {
    let tokens: Vec<&str> = value.split_terminator(';').collect();
    let mut seen = BTreeSet::new();
    let mut last: BTreeMap<&str, u64> = BTreeMap::new();
    for token in &tokens {
        assert!(seen.insert(*token), "{key}: {token} took effect twice");
        let (client, number) = token.split_once('.').unwrap();
        let number: u64 = number.parse().unwrap();
        let before = last.insert(client, number);
        assert!(before.is_none_or(|before| before < number), "{key}: {token} after {before:?}");
    }
    for token in must {
        assert!(seen.contains(token.as_str()), "{key}: {token} was acknowledged and is lost");
    }
}

impl Clients {
    /// Starts `count` of them on `keys`, whose paths begin with `root`.
    pub(crate) fn start(fleet: &Arc<Fleet>, root: &str, keys: &[String], count: usize) -> Self {
        let acknowledged: Acknowledged =
            Arc::new(Mutex::new(keys.iter().map(|key| (key.clone(), BTreeSet::new())).collect()));
        let (stop, stopped) = watch::channel(false);
        let (history, mut tasks) = (Recorder::new(), JoinSet::new());
        for client in 0..count {
            let (acknowledged, history) = (acknowledged.clone(), history.clone());
            let (root, keys) = (root.to_owned(), keys.to_vec());
            let client = Client { number: client as u64, root, keys, acknowledged, history };
            tasks.spawn_boxed(client.run(fleet.clone(), stopped.clone()));
        }
        Self { acknowledged, history, fleet: fleet.clone(), root: root.to_owned(), stop, tasks }
    }

    /// How many appends were acknowledged so far.
    pub(crate) fn count(&self) -> usize {
        self.acknowledged.lock().unwrap().values().map(BTreeSet::len).sum()
    }

    /// Ends them, each after its present request, and reads everything once more.
    pub(crate) async fn finish(mut self) {
        self.stop.send_replace(true);
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
        let acknowledged = self.acknowledged.lock().unwrap().clone();
        for (key, must) in acknowledged {
            let value = read(LAST_READER, &self.fleet, &self.root, &key, &self.history).await;
            check(&key, &value, &must);
            // All that was sent was acknowledged in the end.
            assert_eq!(value.split_terminator(';').count(), must.len(), "{key}");
        }
        assert_linearizable(&self.history);
    }
}

/// One of them.
struct Client {
    number: u64,
    root: String,
    keys: Vec<String>,
    acknowledged: Acknowledged,
    history: Recorder,
}

impl Client {
    async fn run(self, fleet: Arc<Fleet>, stopped: watch::Receiver<bool>) {
        let Self { number: client, root, keys, acknowledged, history } = self;
        for number in (0_u64..).take_while(|_| !*stopped.borrow()) {
            let key = &keys[raftstore::random().random_range(0..keys.len())];
            let (path, token) = (format!("{root}/{key}"), format!("c{client}.{number}"));
            let (name, value) = ([("idempotency-key", token.as_str())], format!("{token};"));
            let invocation = history.invoke(client, Operation::append(key, &value));
            let appended = insist(&fleet, &Method::POST, &path, &name, &value).await;
            assert!(appended.is_done(), "{key}: {appended:?}");
            invocation.ok(checker::Answer::written(appended.version()));
            acknowledged.lock().unwrap().get_mut(key).unwrap().insert(token.clone());
            if number % 4 == 0 {
                let must = acknowledged.lock().unwrap()[key].clone();
                check(key, &read(client, &fleet, &root, key, &history).await, &must);
            }
            sleep(PACE).await;
        }
    }
}

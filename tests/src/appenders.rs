//! Clients that append and read while a test kills nodes, and the history of their calls.
//!
//! Every append is a token that names its client and its number. At the end each key must hold each of its tokens once, in
//! each client's order; the checker, which knows nothing of tokens, judges the whole history.

use crate::{Cluster, eventually};
use checker::{Answer, Limits, Operation, Recorder, Verdict};
use client::Client;
use common::sort::SortIndirect;
use common::task::SpawnBoxed;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Chooses the key of an append from the client's number, the round and the append's number.
pub type KeyChoice = fn(u64, usize, usize) -> String;

/// Acknowledged tokens by key. Those of one client are in their order.
type Tokens = BTreeMap<String, Vec<String>>;

/// See the module.
#[derive(Debug)]
pub struct Appenders {
    progress: Vec<Arc<AppendCounts>>,
    history: Recorder,
    /// `None` ends the clients.
    round: watch::Sender<Option<AppendRound>>,
    tasks: JoinSet<Tokens>,
}

#[derive(Clone, Copy, Debug, Default)]
struct AppendRound {
    /// Keys belong to a round, so that none grows for ever.
    number: usize,
    /// After each append.
    pause: Duration,
}

/// How many appends one client has begun and had acknowledged; at most one is in flight.
#[derive(Debug, Default)]
struct AppendCounts {
    begun: AtomicUsize,
    acknowledged: AtomicUsize,
}

impl Appenders {
    /// Starts `count` clients in round 0, without pauses. With `reads`, each also reads the key of every fourth append.
    pub async fn start(cluster: &Cluster, count: u64, key: KeyChoice, reads: bool) -> Self {
        let round = watch::Sender::new(Some(AppendRound::default()));
        let mut appenders =
            Self { progress: Vec::new(), history: Recorder::new(), round, tasks: JoinSet::new() };
        for process in 0..count {
            let client = RecordedClient {
                process,
                client: cluster.connect().await,
                history: appenders.history.clone(),
            };
            let progress = Arc::<AppendCounts>::default();
            appenders.tasks.spawn_boxed(client.work(
                key,
                reads,
                appenders.round.subscribe(),
                progress.clone(),
            ));
            appenders.progress.push(progress);
        }
        appenders
    }

    /// Has the clients use the keys of round `number`, and `pause` after each append. A pause that is under way ends.
    pub fn begin_round(&self, number: usize, pause: Duration) {
        self.round.send_replace(Some(AppendRound { number, pause }));
    }

    /// For each client, the number of the append that is in flight.
    pub fn in_flight(&self) -> Vec<Option<usize>> {
        let of = |progress: &Arc<AppendCounts>| {
            let acknowledged = progress.acknowledged.load(Ordering::SeqCst);
            Some(progress.begun.load(Ordering::SeqCst)).filter(|begun| *begun > acknowledged)
        };
        self.progress.iter().map(of).collect()
    }

    /// Waits until `count` more appends are acknowledged.
    ///
    /// # Panics
    /// If they are not in time.
    pub async fn served(&self, count: usize) {
        let acknowledged =
            || self.progress.iter().map(|it| it.acknowledged.load(Ordering::SeqCst)).sum::<usize>();
        let target = acknowledged() + count;
        eventually("appends are acknowledged", async || (acknowledged() >= target).then_some(())).await;
    }

    /// Ends the clients, and reads everything once more through `client`.
    ///
    /// # Panics
    /// If an append is lost, doubled or out of order, or the history is not linearizable.
    pub async fn finish(self, client: Client) {
        self.round.send_replace(None);
        let mut acknowledged = Tokens::new();
        for (key, tokens) in self.tasks.join_all().await.into_iter().flatten() {
            acknowledged.entry(key).or_default().extend(tokens);
        }
        let reader = RecordedClient { process: self.progress.len() as u64, client, history: self.history };
        for (key, tokens) in acknowledged {
            let value = reader.read(&key).await;
            let (found, expected) = (value.split_inclusive(';'), tokens.iter().map(String::as_str));
            assert_eq!(
                by_client(found),
                by_client(expected),
                "{key} holds each append once, in its client's order"
            );
        }
        match checker::check(&reader.history.history(), &Limits::default()) {
            Verdict::Linearizable => {}
            Verdict::NotLinearizable(failure) => panic!("{failure:?}"),
            Verdict::Unknown(exceeded) => panic!("{exceeded}"),
        }
    }
}

/// Groups tokens by their client, and keeps the order within each group.
fn by_client<'a>(tokens: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut tokens = Vec::from_iter(tokens);
    tokens.sort_indirect_by_key(|token| token.split('.').next());
    tokens
}

/// A client whose calls enter the history.
struct RecordedClient {
    process: u64,
    client: Client,
    history: Recorder,
}

impl RecordedClient {
    async fn work(
        self,
        choose_key: KeyChoice,
        reads: bool,
        mut rounds: watch::Receiver<Option<AppendRound>>,
        progress: Arc<AppendCounts>,
    ) -> Tokens {
        let mut tokens = Tokens::new();
        loop {
            let Some(round) = *rounds.borrow_and_update() else { return tokens };
            let number = progress.begun.fetch_add(1, Ordering::SeqCst);
            let (key, token) =
                (choose_key(self.process, round.number, number), format!("{}.{number};", self.process));
            self.append(&key, &token).await;
            progress.acknowledged.fetch_add(1, Ordering::SeqCst);
            if reads && number.is_multiple_of(4) {
                self.read(&key).await;
            }
            tokens.entry(key).or_default().push(token);
            if !round.pause.is_zero() {
                drop(timeout(round.pause, rounds.changed()).await);
            }
        }
    }

    async fn append(&self, key: &str, token: &str) {
        let invocation = self.history.invoke(self.process, Operation::append(key, token));
        let written = self.client.append(key, token).await.expect("a majority lives on");
        invocation.ok(Answer::written(written.version.0));
    }

    /// A key's value, empty where it is absent.
    async fn read(&self, key: &str) -> String {
        let invocation = self.history.invoke(self.process, Operation::get(key));
        let Some(value) = self.client.get(key).await.expect("a majority lives on") else {
            invocation.ok(Answer::Absent);
            return String::new();
        };
        invocation.ok(Answer::value(&value.bytes, value.version.0));
        String::from_utf8(value.bytes.to_vec()).expect("tokens are text")
    }
}

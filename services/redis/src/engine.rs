//! Carries commands out: what reads by itself, what writes one after the other.
//!
//! ```text
//!   connections ── commands ──▶ one lane for each node ──▶ all that wait: read what they need, carry them out in memory,
//!                                                          and commit what changed, as one transaction
//! ```
//! So a command that waits for a disk takes those along that have come meanwhile, also where all of them change one key, and a
//! connection's commands take effect in their order. Nodes do not wait for each other: a transaction rests on the heads that its commands
//! have seen, and where another node was faster they are carried out anew.
//!
//! A unit whose scripts are slow leaves its batch. Such units run one at a time, each between two batches of the others.

use crate::head::{Head, What};
use crate::known::{At, Known, Need};
use crate::lane::{Lane, Schedule};
use crate::place::place;
use crate::reply::Reply;
use crate::store::{Store, failed};
use crate::unit::{Asked, Commands, Told, Unit, carry_out};
use crate::view::{View, Viewed};
use bytes::Bytes;
use client::{ClusterTime, Error, Expect, Value};
use service_host::{Failure, Host, Task};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

/// So many commands wait at most; who comes then waits before that.
const WAITING_MAX: usize = 4_096;

/// So many are carried out together.
const TOGETHER_MAX: usize = 1_024;

/// The most units with slow scripts that wait.
const SLOW_UNITS_MAX: usize = 1_024;

/// How long a unit's scripts may run, all reruns together: first in a batch with other units, then by themselves.
const BATCHED_SCRIPT_TIME_MAX: Duration = Duration::from_millis(25);
const SCRIPT_TIME_MAX: Duration = Duration::from_secs(5);

/// How long a read starts over while its keys change.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// See the module.
#[derive(Debug)]
pub(crate) struct Engine {
    pub(crate) store: Store,
    queue: mpsc::Sender<Unit>,
    waiting: Mutex<mpsc::Receiver<Unit>>,
}

/// How much of a collection is read with its head: many commands need nothing else then.
fn read_ahead(name: &str) -> usize {
    match name {
        "hgetall" | "hkeys" | "hvals" | "smembers" | "lrange" | "zrange" | "zrevrange" | "zrangebyscore"
        | "xrange" | "hscan" | "sscan" | "zscan" | "sort_ro" => 1_000,
        "get" | "strlen" | "getrange" | "getbit" | "bitcount" | "mget" | "exists" | "type" | "ttl"
        | "pttl" => 0,
        _ => 24,
    }
}

/// Whether a key of the store is the head of a key that expires. Only the keys of items have a zero byte.
fn has_deadline(((_, key), value): (&At, &Value)) -> bool {
    !key.contains(&0) && Head::read(&value.bytes).is_some_and(|head| head.until != 0)
}

impl Engine {
    pub(crate) fn new(store: Store) -> Self {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        Self { store, queue, waiting: Mutex::new(waiting) }
    }

    /// The task that carries out writes. It survives pauses because its callers wait for the outcome of a transaction that is
    /// under way; the lane itself discards what it computed before a pause.
    pub(crate) fn task(self: &Arc<Self>) -> Task {
        let engine = self.clone();
        let run = move |host| {
            let engine = engine.clone();
            async move { engine.run(host).await }
        };
        Task::on_every_node("writes", run).surviving_pauses()
    }

    /// Carries commands out together, and answers each.
    pub(crate) async fn write(&self, asked: Vec<Asked>, watched: Vec<(At, Expect)>) -> Told {
        let count = asked.len();
        let (tell, told) = oneshot::channel();
        let stopped =
            |count| Some(vec![Reply::Error("CLUSTERDOWN this node is about to stop".into()); count]);
        let commands = Commands { asked, watched, script_time_left: BATCHED_SCRIPT_TIME_MAX };
        if self.queue.send(Unit { commands, tell }).await.is_err() {
            return stopped(count);
        }
        let Ok((told, not_before)) = told.await else { return stopped(count) };
        if let Some(not_before) = not_before {
            sleep_until(not_before).await;
        }
        told
    }

    /// Makes a key a string, whatever stood there.
    pub(crate) async fn set(&self, db: u16, key: &[u8], text: &Bytes) -> Reply {
        let head = Head { until: 0, what: What::Text(text.clone()) };
        match self.store.database(db).put(place(key), head.write()).await {
            Ok(_) => Reply::OK,
            Err(error) => failed(&error),
        }
    }

    /// Answers a command that changes nothing.
    pub(crate) async fn read(&self, asked: &Asked) -> Reply {
        match self.try_read(asked).await {
            Ok(reply) => reply,
            Err(error) => failed(&error),
        }
    }

    async fn try_read(&self, asked: &Asked) -> Result<Reply, Error> {
        let keys = self.store.database(asked.db);
        if let ("get", [key]) = (asked.entry.name, asked.arguments()) {
            // By far the most frequent one, and a single reading.
            let at = (asked.db, place(key));
            let Some(found) = keys.get(&at.1).await? else { return Ok(Reply::Nothing) };
            if let Some(Head { until: 0, what: What::Text(text) }) = Head::read(&found.bytes) {
                return Ok(Reply::Bulk(text));
            }
            let mut known = Known::default();
            known.learn(at, Some(found));
            return Ok(carry_out(&mut View::new(&known, keys.time().await?), asked).unwrap_or(Reply::Nothing));
        }
        let until = Instant::now() + READ_TIMEOUT;
        loop {
            let mut known = Known::default();
            let ahead = read_ahead(asked.entry.name);
            if ahead > 0 {
                let keys = asked.entry.keys_of(asked.arguments());
                let need = |key: &&Bytes| {
                    let place = place(key);
                    Need::After { db: asked.db, prefix: place.clone(), from: place, count: ahead }
                };
                self.store.read(keys.iter().map(need).collect(), &mut known).await?;
            }
            let (reply, heads) = loop {
                // What has no deadline can be read while the cluster time cannot.
                let shows_idle_times = matches!(asked.entry.name, "xpending" | "xinfo");
                let time = match shows_idle_times || known.items().any(has_deadline) {
                    true => keys.time().await?,
                    false => ClusterTime::exactly(0),
                };
                let mut view = View::new(&known, time);
                view.luck = rand::random();
                let reply = carry_out(&mut view, asked);
                let Viewed { needs, heads, .. } = view.end();
                match reply {
                    Some(reply) => break (reply, heads),
                    None => self.store.read(needs, &mut known).await?,
                }
            };
            // What was read at once was so at one moment.
            if known.readings <= 1 || self.store.is_unchanged(&heads, &known).await? {
                return Ok(reply);
            }
            if Instant::now() > until {
                return Ok(Reply::Error("TRYAGAIN this key changes all the time".into()));
            }
        }
    }

    /// Carries out what waits, for as long as the node runs.
    async fn run(&self, host: Host) -> Result<(), Failure> {
        let mut waiting = self.waiting.lock().await;
        let mut lane = Lane::new(host, self.store.clone());
        let (mut units, mut slow_units) = (VecDeque::new(), VecDeque::new());
        loop {
            match slow_units.pop_front() {
                Some(unit) => drop(lane.carry_out(&mut [unit].into(), Schedule::Isolated).await),
                None => match waiting.recv().await {
                    Some(unit) => units.push_back(unit),
                    None => return Ok(()),
                },
            }
            // Those who were just answered ask again: they are let go first, while more come in.
            for _ in 0..4 {
                let before = units.len();
                while units.len() < TOGETHER_MAX
                    && let Ok(unit) = waiting.try_recv()
                {
                    units.push_back(unit);
                }
                if units.len() == before && before > 1 {
                    break;
                }
                yield_now().await;
            }
            for mut unit in lane.carry_out(&mut units, Schedule::Batched).await {
                if slow_units.len() >= SLOW_UNITS_MAX {
                    unit.fail(Reply::Error("BUSY too many slow scripts are waiting on this node".into()));
                } else {
                    unit.commands.script_time_left = SCRIPT_TIME_MAX;
                    slow_units.push_back(unit);
                }
            }
        }
    }
}

//! One connection's session: dispatches its commands, and handles pipelines, transactions and subscriptions.

use crate::about;
use crate::caller::Caller;
use crate::clients::Registered;
use crate::departure::NOT_EXECUTED;
use crate::engine::Engine;
use crate::keys::database;
use crate::known::At;
use crate::listening::{Listening, is_subscription, publish};
use crate::multi::{CommandQueue, WatchedKeys};
use crate::node::Node;
use crate::pipeline::BatchSize;
use crate::place::place;
use crate::reply::{REPLY_BYTES_MAX, Reply};
use crate::request::is;
use crate::scan::{Scan, check_pattern};
use crate::scripts::{NO_SCRIPT, is_by_sha};
use crate::stop::{Done, Stop, refused, syntax};
use crate::store::failed;
use crate::table::{Effect, Entry, find, takes};
use crate::unit::Asked;
use crate::{channels, dispatch, pipeline, strings, walk};
use bytes::Bytes;
use client::{Error, Principal, Value, WritePrecondition};
use futures_util::future::join_all;
use service_host::ConnectionAuth;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// The most pipelined commands in one batch.
const TOGETHER_MAX: usize = 128;

/// The size of the first batch, before the size of replies is known.
const FIRST_BATCH_COMMANDS: usize = 16;

/// Replies are flushed before the next command once they reach this size or this age. The age limit detects a client that
/// has disconnected during a pipeline of slow commands.
pub(crate) const FLUSH_BYTES: usize = 256 << 10;
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// `CLIENT LIST` shows at most this many bytes of a command's name.
const SHOWN_NAME_BYTES_MAX: usize = 64;

/// One connection's transaction, pipeline and subscription state.
pub(crate) struct Session {
    pub(crate) caller: Caller,
    /// `Some` between `MULTI` and `EXEC`.
    queued: Option<CommandQueue>,
    watched: WatchedKeys,
    /// The size of the next batch of pipelined commands; smaller while replies are large.
    batch_commands: usize,
    /// The connection's subscriptions, created on first use.
    pub(crate) listening: Option<Listening>,
    /// Set when the client disconnects while its commands run. Those that are not committed by then are dropped.
    pub(crate) has_departed: Arc<AtomicBool>,
}

/// Commands of a transaction that apply atomically if the watched keys are unchanged, each with its index in the
/// transaction.
struct Row {
    watched: Vec<(At, WritePrecondition)>,
    asked: Vec<(usize, Asked)>,
    /// `None` if the transaction takes several steps: a disconnect must not leave it partly executed.
    has_departed: Option<Arc<AtomicBool>>,
}

/// What the connection does next.
pub(crate) enum Step {
    /// All commands are answered.
    Done,
    /// The replies so far have to be sent before more commands run.
    Flush,
    /// This command blocks until it has data, at most for this many ms; 0 waits forever.
    Waits(Asked, u64),
    Ends,
}

impl Session {
    pub(crate) fn new(node: Arc<Node>, registered: Registered, pass: ConnectionAuth) -> Self {
        let caller = Caller { node, registered, pass, db: 0, is_modern: false };
        Self {
            caller,
            queued: None,
            watched: WatchedKeys::default(),
            batch_commands: FIRST_BATCH_COMMANDS,
            listening: None,
            has_departed: Arc::default(),
        }
    }

    fn engine(&self) -> &Engine {
        &self.caller.node.engine
    }

    /// Waits for messages and appends them to `out`. Returns false if some were lost.
    pub(crate) async fn next_messages(&self, out: &mut Vec<u8>) -> bool {
        match &self.listening {
            Some(listening) => listening.next(self.caller.is_modern, out).await,
            None => std::future::pending().await,
        }
    }

    /// Executes commands in order, until none is left or one must block.
    pub(crate) async fn answer(&mut self, commands: &mut VecDeque<Vec<Bytes>>, out: &mut Vec<u8>) -> Step {
        let (begun, count) = (Instant::now(), commands.len());
        if let Some(last) = commands.back() {
            let mut known = self.caller.registered.client.known();
            known.last = Some(begun);
            let name = &last[0][..last[0].len().min(SHOWN_NAME_BYTES_MAX)];
            known.command = String::from_utf8_lossy(name).to_lowercase();
        }
        let step = self.execute(commands, out, begun + FLUSH_INTERVAL).await;
        self.caller.registered.clients.commands.fetch_add((count - commands.len()) as u64, Relaxed);
        step
    }

    async fn execute(
        &mut self,
        commands: &mut VecDeque<Vec<Bytes>>,
        out: &mut Vec<u8>,
        flush_at: Instant,
    ) -> Step {
        while let Some(command) = commands.pop_front() {
            if !out.is_empty() && (out.len() >= FLUSH_BYTES || Instant::now() >= flush_at) {
                commands.push_front(command);
                return Step::Flush;
            }
            if is(&command[0], "quit") {
                Reply::OK.write(self.caller.is_modern, out);
                return Step::Ends;
            }
            if self.has_departed.load(Relaxed) {
                NOT_EXECUTED.write(self.caller.is_modern, out);
                continue;
            }
            if !self.caller.pass.is_good() && !is(&command[0], "auth") && !is(&command[0], "hello") {
                Reply::Error("NOAUTH Authentication required.".into()).write(self.caller.is_modern, out);
                continue;
            }
            let command = match self.with_script(command).await {
                Ok(command) => command,
                Err(refusal) => {
                    refusal.write(self.caller.is_modern, out);
                    continue;
                }
            };
            if self.listens(&command, out).await {
                continue;
            }
            let reply = if self.queued.is_some() {
                self.in_transaction(command).await
            } else {
                match self.asked(command) {
                    Ok(asked) if asked.entry.effect == Effect::Waits => match patience(&asked) {
                        Ok(Some(ms)) => return Step::Waits(asked, ms),
                        Ok(None) => self.write(vec![asked]).await.remove(0),
                        Err(Stop::Refused(why)) => Reply::Error(why),
                        Err(Stop::Missing) => Reply::Nothing,
                    },
                    Ok(asked) => {
                        self.execute_batch(asked, commands, out).await;
                        continue;
                    }
                    Err(Ok(command)) => self.about(command).await,
                    Err(Err(refusal)) => refusal,
                }
            };
            self.write_reply(&reply, out);
        }
        Step::Done
    }

    /// Executes `first` in a batch with the following commands that have the same effect.
    async fn execute_batch(&mut self, first: Asked, commands: &mut VecDeque<Vec<Bytes>>, out: &mut Vec<u8>) {
        let (mut batch, before) = (self.in_a_row(first, commands), out.len());
        let (name, host) = (batch[0].entry.name, &self.caller.node.host);
        let mut written = 0;
        if batch[0].reads() {
            for reply in host.traced(name, self.read(&batch)).await {
                self.write_reply(&reply, out);
                written += 1;
                if out.len() - before >= FLUSH_BYTES {
                    break;
                }
            }
            // The other reads run again once the client has taken these replies, so theirs are not held meanwhile.
            batch.drain(written..).rev().for_each(|asked| commands.push_front(asked.words));
        } else {
            for reply in host.traced(name, self.write(batch)).await {
                self.write_reply(&reply, out);
                written += 1;
            }
        }
        let fitting = written * FLUSH_BYTES / (out.len() - before).max(1);
        self.batch_commands = fitting.min(2 * self.batch_commands).clamp(1, TOGETHER_MAX);
    }

    fn write_reply(&self, reply: &Reply, out: &mut Vec<u8>) {
        match reply.size() {
            ..=REPLY_BYTES_MAX => reply.write(self.caller.is_modern, out),
            _ => Reply::TOO_LARGE.write(self.caller.is_modern, out),
        }
    }

    /// Replaces a script's SHA-1 with its source, and stores a script that the command supplies.
    async fn with_script(&mut self, mut command: Vec<Bytes>) -> Result<Vec<Bytes>, Reply> {
        match self.caller.node.scripts.resolve(&self.engine().store, &mut command).await {
            // `EXEC` looks for an unknown script again: the transaction may load it.
            Ok(is_known) if is_known || self.queued.is_some() => Ok(command),
            Ok(_) => Err(Reply::Error(NO_SCRIPT.into())),
            Err(error) => {
                self.queued.iter_mut().for_each(CommandQueue::abort);
                Err(failed(&error))
            }
        }
    }

    /// Handles subscription commands, and rejects those that a subscribed RESP2 client may not send. Returns whether it
    /// replied.
    async fn listens(&mut self, command: &[Bytes], out: &mut Vec<u8>) -> bool {
        let name = String::from_utf8_lossy(&command[0]).to_lowercase();
        if is_subscription(&name) && self.queued.is_none() && about::takes_count(&name, command.len()) {
            for reply in self.change_subscriptions(&name, &command[1..]).await {
                reply.write(self.caller.is_modern, out);
            }
            return true;
        }
        let hears = self.listening.as_ref().is_some_and(|listening| listening.counts() != (0, 0));
        if !hears || self.caller.is_modern || ["quit", "reset"].contains(&&*name) {
            return false;
        }
        let reply = match (&*name, &command[1..]) {
            ("ping", text) => {
                let text = text.first().cloned().unwrap_or_default();
                Reply::Array(vec![Reply::text("pong"), Reply::Bulk(text)])
            }
            _ => Reply::Error(
                format!(
                    "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
                     allowed in this context"
                )
                .into(),
            ),
        };
        reply.write(self.caller.is_modern, out);
        true
    }

    /// Executes `SUBSCRIBE` or a related command, which has a reply for each name.
    async fn change_subscriptions(&mut self, command: &str, names: &[Bytes]) -> Vec<Reply> {
        if let Some(refusal) = channels::refusal(command, names) {
            return vec![refusal];
        }
        let bus = &self.caller.node.bus;
        let listening = self.listening.get_or_insert_with(|| Listening::new(bus));
        let replies = listening.change(command, names).await;
        self.caller.registered.client.known().channels = listening.counts();
        replies
    }

    /// Validates a data command. The error holds any other command unchanged, or the reply to an invalid one.
    fn asked(&self, command: Vec<Bytes>) -> Result<Asked, Result<Vec<Bytes>, Reply>> {
        let Some(entry) = find(&command[0]) else { return Err(Ok(command)) };
        match refusal(entry, &command) {
            Some(refusal) => Err(Err(refusal)),
            None => Ok(Asked { db: self.caller.db, entry, words: command }),
        }
    }

    /// Batches a command with the directly following ones that have the same effect.
    fn in_a_row(&self, first: Asked, commands: &mut VecDeque<Vec<Bytes>>) -> Vec<Asked> {
        let (db, effect) = (self.caller.db, first.entry.effect);
        let mut size = BatchSize::default();
        size.add(&first.words);
        let mut row = vec![first];
        while row.len() < self.batch_commands && commands.front().is_some_and(|next| size.add(next)) {
            // An invalid command or a script ends the batch, and is handled in its turn.
            let next = commands.front().and_then(|next| {
                let entry = find(&next[0])?;
                (entry.effect == effect && !entry.name.starts_with("eval") && refusal(entry, next).is_none())
                    .then_some(entry)
            });
            let Some((entry, words)) = next.zip(commands.pop_front_if(|_| next.is_some())) else { break };
            row.push(Asked { db, entry, words });
        }
        row
    }

    async fn read(&self, asked: &[Asked]) -> Vec<Reply> {
        match asked {
            [one] => vec![pipeline::read(self.engine(), one).await],
            all => join_all(all.iter().map(|asked| self.engine().read(asked))).await,
        }
    }

    async fn write(&self, asked: Vec<Asked>) -> Vec<Reply> {
        if let [Asked { db, entry, words }] = asked.as_slice()
            && entry.name == "set"
            && strings::is_blind(&words[1..])
            && words[2].len() <= strings::TEXT_BYTES_MAX
        {
            return vec![self.caller.writing(self.engine().set(*db, &words[1], &words[2])).await];
        }
        self.caller.writing(pipeline::write(self.engine(), asked, &self.has_departed)).await
    }

    async fn in_transaction(&mut self, command: Vec<Bytes>) -> Reply {
        let name = command[0].to_ascii_lowercase();
        match &name[..] {
            b"exec" => return Principal::scope(self.caller.principal(), self.exec()).await,
            b"discard" => {
                self.forget();
                return Reply::OK;
            }
            b"multi" => return Reply::Error("ERR MULTI calls can not be nested".into()),
            b"watch" => return Reply::Error("ERR WATCH inside MULTI is not allowed".into()),
            b"reset" => return self.about(command).await,
            _ => {}
        }
        let refusal = match self.asked(command) {
            Ok(asked) => Ok(asked.words),
            Err(Ok(command)) if !about::is_known(&name) => Err(about::unknown(&command)),
            Err(Ok(command)) if about::takes_count(&String::from_utf8_lossy(&name), command.len()) => {
                Ok(command)
            }
            Err(Ok(_)) => Err(about::wrong_count(&name)),
            Err(Err(refusal)) => Err(refusal),
        };
        let Some(queued) = &mut self.queued else { return Reply::Nothing };
        let reply = match refusal {
            Ok(command) => queued.push(&command),
            Err(refusal) => {
                queued.abort();
                refusal
            }
        };
        self.caller.registered.client.known().queued = Some(queued.len());
        reply
    }

    fn forget(&mut self) {
        (self.queued, self.watched) = (None, WatchedKeys::default());
        self.caller.registered.client.known().queued = None;
    }

    async fn exec(&mut self) -> Reply {
        let queued = self.queued.take().and_then(CommandQueue::into_commands);
        let watched = std::mem::take(&mut self.watched).into_conditions();
        self.forget();
        let Some((queued, watched)) = queued.zip(watched) else {
            return Reply::Error("EXECABORT Transaction discarded because of previous errors.".into());
        };
        let db = self.caller.db;
        let is_one_step = !queued.iter().any(|command| walk::is_over_all_keys(&command[0]));
        let has_departed = is_one_step.then(|| self.has_departed.clone());
        let mut row = Row { watched, asked: Vec::new(), has_departed };
        let (mut told, mut rest) = (Vec::new(), Vec::new());
        for (at, command) in queued.into_iter().enumerate() {
            if let Some(entry) = dispatch::publisher(&command) {
                row.asked.push((at, Asked { db: self.caller.db, entry, words: command }));
                continue;
            }
            let command = if is_by_sha(&command[0]) { self.with_script(command).await } else { Ok(command) };
            match command.map_err(Err).and_then(|command| self.asked(command)) {
                Ok(next) => row.asked.push((at, next)),
                Err(Err(refusal)) => told.push((at, refusal)),
                Err(Ok(command)) if is(&command[0], "select") => told.push((at, self.about(command).await)),
                Err(Ok(command)) if is(&command[0], "script") && is(&command[1], "load") => {
                    told.push((at, self.about(command).await));
                }
                Err(Ok(command)) if walk::is_over_all_keys(&command[0]) => {
                    if !self.carry_out(&mut row, &mut told).await {
                        self.select(db);
                        return Reply::NoArray;
                    }
                    told.push((at, self.about(command).await));
                }
                Err(Ok(command)) => rest.push((at, command)),
            }
        }
        if !self.carry_out(&mut row, &mut told).await {
            self.select(db);
            return Reply::NoArray;
        }
        for (at, command) in rest {
            told.push((at, self.about(command).await));
        }
        told.sort_by_key(|(at, _)| *at);
        Reply::Array(told.into_iter().map(|(_, reply)| reply).collect())
    }

    /// Executes a transaction's data commands atomically; false if a watched key has changed.
    async fn carry_out(&self, row: &mut Row, told: &mut Vec<(usize, Reply)>) -> bool {
        let (places, asked): (Vec<usize>, Vec<Asked>) = std::mem::take(&mut row.asked).into_iter().unzip();
        let watched = std::mem::take(&mut row.watched);
        if asked.is_empty() && watched.is_empty() {
            return true;
        }
        let Some(replies) = self.engine().write_unless(row.has_departed.clone(), asked, watched).await else {
            return false;
        };
        told.extend(places.into_iter().zip(replies));
        true
    }

    fn select(&mut self, db: u16) {
        self.caller.db = db;
        self.caller.registered.client.known().db = db;
    }

    async fn watch(&mut self, keys: &[Bytes]) -> Done {
        for key in keys {
            let place = place(key);
            let added = match self.engine().store.database(self.caller.db).get(&place).await {
                Ok(found) => self.watched.add((self.caller.db, place), Value::unchanged(found.as_ref())),
                Err(error) => {
                    self.watched.fail();
                    Err(failed(&error))
                }
            };
            if let Err(refusal) = added {
                return Ok(refusal);
            }
        }
        Ok(Reply::OK)
    }

    /// Executes a command about the connection, the node, or all keys.
    async fn about(&mut self, command: Vec<Bytes>) -> Reply {
        match self.try_about(&command).await {
            Ok(reply) => reply,
            Err(Stop::Refused(why)) => Reply::Error(why),
            Err(Stop::Missing) => Reply::Nothing,
        }
    }

    async fn try_about(&mut self, command: &[Bytes]) -> Done {
        let name = String::from_utf8_lossy(&command[0]).to_lowercase();
        let arguments = &command[1..];
        let all_keys = self.engine().store.database(self.caller.db).clone();
        let told = |walked: Result<Reply, Error>| Ok(walked.unwrap_or_else(|error| failed(&error)));
        match (name.as_str(), arguments) {
            ("multi", []) => {
                self.queued = Some(CommandQueue::default());
                self.caller.registered.client.known().queued = Some(0);
                Ok(Reply::OK)
            }
            ("exec", []) => refused("ERR EXEC without MULTI"),
            ("discard", []) => refused("ERR DISCARD without MULTI"),
            ("watch", [_, ..]) => self.watch(arguments).await,
            ("unwatch", []) => {
                self.watched = WatchedKeys::default();
                Ok(Reply::OK)
            }
            ("select", [db]) => {
                self.select(database(db)?);
                Ok(Reply::OK)
            }
            ("reset", []) => {
                self.forget();
                (self.caller.db, self.caller.is_modern, self.listening) = (0, false, None);
                self.caller.registered.client.known().reset();
                self.caller.node.bus.propagated().await;
                Ok(Reply::Simple("RESET".into()))
            }
            // Reached only in a transaction, which has one slot for the replies.
            (name, _) if is_subscription(name) && about::takes_count(name, command.len()) => {
                let replies = self.change_subscriptions(name, arguments).await;
                Ok(<[Reply; 1]>::try_from(replies).map_or_else(Reply::Array, |[reply]| reply))
            }
            ("publish" | "spublish", [channel, payload]) => {
                let refusal = channels::refusal(&name, std::slice::from_ref(channel));
                Ok(refusal.unwrap_or_else(|| publish(&self.caller, name == "spublish", channel, payload)))
            }
            ("script", [subcommand, rest @ ..]) => {
                Ok(self.caller.node.scripts.answer(self.engine(), subcommand, rest).await)
            }
            ("keys", [pattern]) => {
                check_pattern(pattern)?;
                let keys = walk::keys(&all_keys, pattern).await;
                told(keys.map(|keys| Reply::bulks(keys.into_iter().map(Bytes::from))))
            }
            ("scan", [_, ..]) => told(walk::scan(&all_keys, &Scan::read(arguments, &[])?).await),
            ("dbsize", []) => told(walk::count(&all_keys).await.map(Reply::count)),
            ("randomkey", []) => told(walk::any(&all_keys).await),
            ("flushdb" | "flushall", [mode]) if !is(mode, "SYNC") && !is(mode, "ASYNC") => syntax(),
            ("flushdb", []) | ("flushdb", [_]) => told(walk::remove_all(&all_keys).await.map(|()| Reply::OK)),
            ("flushall", []) | ("flushall", [_]) => {
                for db in self.engine().store.all(&self.caller.node.host) {
                    match walk::remove_all(&db).await {
                        Ok(()) => {}
                        // The database has not been used yet.
                        Err(Error::Rejected { code: client::Code::UnknownSpace, .. }) => {}
                        Err(error) => return Ok(failed(&error)),
                    }
                }
                Ok(Reply::OK)
            }
            _ => about::answer(&mut self.caller, &name, command).await,
        }
    }
}

/// The error reply for a wrong number of arguments or a key that is too long.
fn refusal(entry: &Entry, command: &[Bytes]) -> Option<Reply> {
    if !takes(entry.arity, command.len()) {
        return Some(about::wrong_count(&command[0]));
    }
    match dispatch::check_keys(entry, &command[1..]) {
        Err(Stop::Refused(why)) => Some(Reply::Error(why)),
        _ => None,
    }
}

/// A command's blocking timeout in ms, 0 for none; `None` if it does not block.
fn patience(asked: &Asked) -> Result<Option<u64>, Stop> {
    let arguments = asked.arguments();
    let seconds = match asked.entry.name {
        "xread" | "xreadgroup" => return Ok(crate::streams::Read::of(arguments)?.block_ms),
        "blmpop" | "bzmpop" => arguments.first(),
        _ => arguments.last(),
    };
    let seconds = seconds.and_then(|seconds| std::str::from_utf8(seconds).ok()?.parse::<f64>().ok());
    match seconds {
        Some(seconds) if seconds < 0.0 => refused("ERR timeout is negative"),
        Some(seconds) if seconds.is_finite() && seconds < 1e15 => {
            // Round up, because 0 means no timeout.
            let ms = (seconds * 1_000.0).ceil();
            Ok(Some(ms as u64))
        }
        _ => refused("ERR timeout is not a float or out of range"),
    }
}

//! A unit: one caller's commands that the engine executes atomically.

use crate::dispatch;
use crate::known::At;
use crate::reply::Reply;
use crate::stop::Stop;
use crate::table::{Effect, Entry};
use crate::view::View;
use bytes::Bytes;
use client::{Principal, WritePrecondition};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A validated command and its database.
#[derive(Clone, Debug)]
pub(crate) struct Asked {
    pub(crate) db: u16,
    pub(crate) entry: &'static Entry,
    /// The command as received, name first.
    pub(crate) words: Vec<Bytes>,
}

/// Commands that take effect together.
#[derive(Clone)]
pub(crate) struct Commands {
    pub(crate) asked: Vec<Asked>,
    /// Heads that must be unchanged; otherwise nothing is executed.
    pub(crate) watched: Vec<(At, WritePrecondition)>,
    pub(crate) script_time_left: Duration,
}

/// Commands that execute atomically, with the channel for their replies.
pub(crate) struct Unit {
    pub(crate) commands: Commands,
    /// The replies, and the end of their [commit wait](crate::deadline::commit_wait) if they have one.
    pub(crate) tell: oneshot::Sender<(Told, Option<Instant>)>,
    /// Set when the client closes its connection, see [`crate::departure`].
    pub(crate) has_departed: Option<Arc<AtomicBool>>,
    /// Its caller, if a database is audited. Units of different principals never share a transaction.
    pub(crate) principal: Option<Principal>,
}

/// A reply to each command; `None` if a watched key has changed.
pub(crate) type Told = Option<Vec<Reply>>;

impl Unit {
    /// Whether the caller no longer waits: its client has disconnected, or its task was dropped after a pause.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.tell.is_closed() || self.has_departed.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed))
    }

    pub(crate) fn reply(self, told: Told, not_before: Option<Instant>) {
        // The caller may have stopped waiting.
        drop(self.tell.send((told, not_before)));
    }

    /// Answers each command with `error`.
    pub(crate) fn fail(self, error: Reply) {
        let replies = vec![error; self.commands.asked.len()];
        self.reply(Some(replies), None);
    }
}

/// Executes a command; `None` if data must be read first.
pub(crate) fn carry_out(view: &mut View<'_>, asked: &Asked) -> Option<Reply> {
    view.begin(asked.db);
    view.commands = dispatch::call;
    view.script.check_permission = Some(dispatch::check_permission);
    match (asked.entry.run)(view, asked.arguments()) {
        Ok(reply) => {
            // Some share their code with writes, and a lane must not commit what that leaves.
            if asked.reads() {
                view.roll_back();
            }
            Some(reply)
        }
        Err(stop) => {
            view.roll_back();
            match stop {
                Stop::Missing => None,
                Stop::Refused(why) => Some(Reply::Error(why)),
            }
        }
    }
}

impl Asked {
    /// The words after the command's name.
    pub(crate) fn arguments(&self) -> &[Bytes] {
        &self.words[1..]
    }

    /// Whether the command is read-only.
    pub(crate) fn reads(&self) -> bool {
        self.entry.effect == Effect::Reads
    }
}

//! The released functions that return a reply. Each converts the result of its counterpart to a [`BasicReply`].

use crate::basic_reply::{BasicReply, convert_all};
use crate::engine::CommandEngine;
use crate::engine::shared_batch::SharedBatchKey;
use crate::error::{CommandError, NOT_EXECUTED_TEXT};
use crate::receipts::PendingDelivery;
use crate::resp;
use crate::scan::ScanRequest;
use crate::scripts::ScriptCache;
use crate::shared_outcome::SharedCommandOutcome;
use crate::unit::{AtomicCommandBatch, ValidatedCommand};
use crate::watch::WatchedKeys;
use crate::watch_condition::WatchConditions;
use bytes::Bytes;
use client::{AuditPrincipal, Client, Error};
use service_host::TopicScope;
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The result of a command.
pub type CommandResult = Result<BasicReply, CommandError>;

/// The reply to a command that is dropped, and to all that follow it: none may take effect without those before it.
pub const NOT_EXECUTED: BasicReply = BasicReply::Error(Cow::Borrowed(NOT_EXECUTED_TEXT));

/// The error reply if a client with this scope may not execute the command `name` because of its channels. Any pattern is within
/// the scope, which filters its messages instead.
pub fn channel_access_error(scope: &TopicScope, name: &[u8], arguments: &[Bytes]) -> Option<BasicReply> {
    resp::channel_access_error(scope, name, arguments).map(BasicReply::from)
}

/// The error reply for a failed request to the cluster.
pub fn cluster_error_reply(error: &Error) -> BasicReply {
    resp::cluster_error_reply(error).into()
}

/// Redis' error for a subcommand that does not exist or has the wrong number of arguments.
pub fn invalid_subcommand_error(command: &str, subcommand: &[u8]) -> CommandResult {
    resp::invalid_subcommand_error(command, subcommand).map(BasicReply::from)
}

/// Redis' error for a subcommand that does not exist.
pub fn unknown_subcommand_error(command: &str, subcommand: &[u8]) -> CommandResult {
    resp::unknown_subcommand_error(command, subcommand).map(BasicReply::from)
}

/// Lists the syntax and the purpose of each subcommand, in Redis' layout.
pub fn help_reply(command: &str, subcommands: &[(&str, &str)]) -> BasicReply {
    resp::help_reply(command, subcommands).into()
}

/// A random key: the first one after a random hash.
pub async fn random_key(client: &Client) -> Result<BasicReply, Error> {
    resp::random_key(client).await.map(BasicReply::from)
}

/// One page of `SCAN`. It never ends between keys with the same hash.
pub async fn scan_page(client: &Client, scan: &ScanRequest) -> Result<BasicReply, Error> {
    resp::scan_page(client, scan).await.map(BasicReply::from)
}

/// Executes read-only commands of one database concurrently. If memory is short it answers only the first, and the caller must
/// submit the others again.
pub async fn execute_read_batch(engine: &CommandEngine, batch: &[ValidatedCommand]) -> Vec<BasicReply> {
    convert_all(resp::execute_read_batch(engine, batch).await)
}

/// Executes a batch of writes in their order, unless `has_departed` is set first.
pub async fn execute_write_batch(
    engine: &CommandEngine,
    batch: Vec<ValidatedCommand>,
    has_departed: &Arc<AtomicBool>,
) -> Vec<BasicReply> {
    convert_all(resp::execute_write_batch(engine, batch, has_departed).await)
}

/// Executes a command once it has data, or times out after `timeout_ms` or at `unblocked`; 0 waits forever. Each attempt
/// writes as the current `principal`, and `set_blocked` reports whether the command is waiting.
///
/// If it `redelivers`, a pop from a list may come with a delivery, which the caller confirms once it has sent the reply.
pub async fn execute_blocking(
    engine: &Arc<CommandEngine>,
    command: ValidatedCommand,
    timeout_ms: u64,
    redelivers: bool,
    unblocked: impl Future<Output = ()>,
    principal: impl Fn() -> Option<AuditPrincipal>,
    set_blocked: impl Fn(bool),
) -> (BasicReply, Option<PendingDelivery>) {
    let (reply, delivery) =
        resp::execute_blocking(engine, command, timeout_ms, redelivers, unblocked, principal, set_blocked)
            .await;
    (reply.into(), delivery)
}

impl CommandError {
    /// The client's reply.
    pub fn into_reply(self) -> BasicReply {
        resp::Reply::from(self).into()
    }
}

impl CommandEngine {
    /// Executes commands atomically and returns their replies.
    pub async fn execute_writes(
        &self,
        requests: Vec<ValidatedCommand>,
        watched: WatchConditions,
    ) -> Option<Vec<BasicReply>> {
        self.execute_atomically(requests, watched).await.map(convert_all)
    }

    /// Executes commands atomically, unless `has_departed` is set before the commit.
    pub async fn execute_writes_unless_disconnected(
        &self,
        has_departed: Option<Arc<AtomicBool>>,
        commands: AtomicCommandBatch,
    ) -> Option<Vec<BasicReply>> {
        self.execute_unless_disconnected(has_departed, commands).await.map(convert_all)
    }

    /// Executes commands that have this [key](Self::shared_batch_key), writes in their order. `None` in place of a reply means that
    /// the command has had no effect; writes are all answered, or none. They are not, if `has_departed` is set before their commit.
    pub async fn try_execute_shared(
        &self,
        key: SharedBatchKey,
        commands: Arc<[ValidatedCommand]>,
        has_departed: Option<Arc<AtomicBool>>,
    ) -> Vec<Option<BasicReply>> {
        let has_departed = has_departed.unwrap_or_default();
        let outcomes = self.execute_shared_batch(key, (commands, 1), has_departed.clone()).await;
        let mut replies = Vec::with_capacity(outcomes.len());
        for outcome in outcomes {
            replies.push(match outcome.settle(Some(has_departed.clone())).await {
                SharedCommandOutcome::Answered(reply) => Some(reply.into()),
                _ => None,
            });
        }
        replies
    }
}

impl ScriptCache {
    /// Executes a subcommand of `SCRIPT`.
    pub async fn execute_subcommand(
        &self,
        engine: &CommandEngine,
        subcommand: &[u8],
        arguments: &[Bytes],
    ) -> BasicReply {
        self.run_subcommand(engine, 0, subcommand, arguments).await.into()
    }
}

impl WatchedKeys {
    /// Executes `WATCH`.
    pub async fn watch(&mut self, engine: &CommandEngine, db: u16, keys: &[Bytes]) -> BasicReply {
        self.execute_watch(engine, db, keys).await.into()
    }

    /// The conditions, and the error with which `EXEC` fails even if they hold. `None` where a `WATCH` has failed.
    pub fn into_conditions(self) -> Option<(WatchConditions, Option<BasicReply>)> {
        self.into_exec_conditions().map(|(conditions, error)| (conditions, error.map(BasicReply::from)))
    }
}

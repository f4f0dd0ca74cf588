//! The released functions that return a reply. Each converts the result of its counterpart to a [`BasicReply`].

use crate::basic_reply::{BasicReply, convert_all};
use crate::engine::CommandEngine;
use crate::engine::shared_batch::SharedBatchKey;
use crate::error::{CommandError, NOT_EXECUTED_TEXT};
use crate::receipts::PendingDelivery;
use crate::resp;
use crate::scan::ScanRequest;
use crate::scripts::ScriptCache;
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

/// As [`resp::NOT_EXECUTED`].
pub const NOT_EXECUTED: BasicReply = BasicReply::Error(Cow::Borrowed(NOT_EXECUTED_TEXT));

/// As [`resp::channel_access_error`].
pub fn channel_access_error(scope: &TopicScope, name: &[u8], arguments: &[Bytes]) -> Option<BasicReply> {
    resp::channel_access_error(scope, name, arguments).map(BasicReply::from)
}

/// As [`resp::cluster_error_reply`].
pub fn cluster_error_reply(error: &Error) -> BasicReply {
    resp::cluster_error_reply(error).into()
}

/// As [`resp::invalid_subcommand_error`].
pub fn invalid_subcommand_error(command: &str, subcommand: &[u8]) -> CommandResult {
    resp::invalid_subcommand_error(command, subcommand).map(BasicReply::from)
}

/// As [`resp::unknown_subcommand_error`].
pub fn unknown_subcommand_error(command: &str, subcommand: &[u8]) -> CommandResult {
    resp::unknown_subcommand_error(command, subcommand).map(BasicReply::from)
}

/// As [`resp::help_reply`].
pub fn help_reply(command: &str, subcommands: &[(&str, &str)]) -> BasicReply {
    resp::help_reply(command, subcommands).into()
}

/// As [`resp::random_key`].
pub async fn random_key(client: &Client) -> Result<BasicReply, Error> {
    resp::random_key(client).await.map(BasicReply::from)
}

/// As [`resp::scan_page`].
pub async fn scan_page(client: &Client, scan: &ScanRequest) -> Result<BasicReply, Error> {
    resp::scan_page(client, scan).await.map(BasicReply::from)
}

/// As [`resp::execute_read_batch`].
pub async fn execute_read_batch(engine: &CommandEngine, batch: &[ValidatedCommand]) -> Vec<BasicReply> {
    convert_all(resp::execute_read_batch(engine, batch).await)
}

/// As [`resp::execute_write_batch`].
pub async fn execute_write_batch(
    engine: &CommandEngine,
    batch: Vec<ValidatedCommand>,
    has_departed: &Arc<AtomicBool>,
) -> Vec<BasicReply> {
    convert_all(resp::execute_write_batch(engine, batch, has_departed).await)
}

/// As [`resp::execute_blocking`].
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
    /// As [`Self::execute_atomically`].
    pub async fn execute_writes(
        &self,
        requests: Vec<ValidatedCommand>,
        watched: WatchConditions,
    ) -> Option<Vec<BasicReply>> {
        self.execute_atomically(requests, watched).await.map(convert_all)
    }

    /// As [`Self::execute_unless_disconnected`].
    pub async fn execute_writes_unless_disconnected(
        &self,
        has_departed: Option<Arc<AtomicBool>>,
        commands: AtomicCommandBatch,
    ) -> Option<Vec<BasicReply>> {
        self.execute_unless_disconnected(has_departed, commands).await.map(convert_all)
    }

    /// As [`Self::execute_shared_batch`].
    pub async fn try_execute_shared(
        &self,
        key: SharedBatchKey,
        commands: Arc<[ValidatedCommand]>,
        has_departed: Option<Arc<AtomicBool>>,
    ) -> Vec<Option<BasicReply>> {
        let replies = self.execute_shared_batch(key, commands, has_departed).await;
        replies.into_iter().map(|reply| reply.map(BasicReply::from)).collect()
    }
}

impl ScriptCache {
    /// As [`Self::run_subcommand`].
    pub async fn execute_subcommand(
        &self,
        engine: &CommandEngine,
        subcommand: &[u8],
        arguments: &[Bytes],
    ) -> BasicReply {
        self.run_subcommand(engine, subcommand, arguments).await.into()
    }
}

impl WatchedKeys {
    /// As [`Self::execute_watch`].
    pub async fn watch(&mut self, engine: &CommandEngine, db: u16, keys: &[Bytes]) -> BasicReply {
        self.execute_watch(engine, db, keys).await.into()
    }

    /// As [`Self::into_exec_conditions`].
    pub fn into_conditions(self) -> Option<(WatchConditions, Option<BasicReply>)> {
        self.into_exec_conditions().map(|(conditions, error)| (conditions, error.map(BasicReply::from)))
    }
}

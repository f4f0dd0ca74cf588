//! Commands that block until a key has data: the `BLPOP` family, and `XREAD` and `XREADGROUP` with `BLOCK`.
//!
//! As in Redis, a key of the wrong type is an error only when the command arrives. A client that is already blocked skips
//! such a key and keeps waiting. The exceptions are the destination of a move, and the stream of `XREADGROUP`, whose group
//! is gone then.

use crate::command_table::{CommandEffect, CommandSpec, find_command};
use crate::consumer_groups::retry_xreadgroup;
use crate::engine::CommandEngine;
use crate::error::{CommandError, CommandResult, reject_command};
use crate::head::{CollectionType, StringOrCollection};
use crate::key_layout::encode_head_key;
use crate::reply::Reply;
use crate::store::cluster_error_reply;
use crate::streams::{XReadRequest, resolve_last_ids};
use crate::unit::{RESUME_NAME, ValidatedCommand};
use crate::view::TxnView;
use bytes::Bytes;
use client::AuditPrincipal;
use futures_util::FutureExt;
use futures_util::future::select_all;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep_until};

/// Replies with the arguments of an `XREAD` in which `$` is replaced by the streams' last IDs.
static RESOLVE_IDS: CommandSpec = CommandSpec {
    name: "xread",
    arity: -4,
    effect: CommandEffect::Reads,
    keys: (0, 0, 0),
    run: resolve_last_ids,
};

/// Checks the wrapped command for errors, for a client that has to queue behind others.
static CHECK: CommandSpec = CommandSpec {
    name: "check",
    arity: -2,
    effect: CommandEffect::Reads,
    keys: (0, 0, 0),
    run: check_for_errors,
};

/// Runs the wrapped command, for a client that is already blocked.
static RESUME: CommandSpec = CommandSpec {
    name: RESUME_NAME,
    arity: -2,
    effect: CommandEffect::Blocks,
    keys: (0, 0, 0),
    run: retry_blocked_command,
};

/// Executes a command once it has data, or times out after `timeout_ms`; 0 waits forever. Each attempt writes as the current
/// `principal`, and `set_blocked` reports whether the command is waiting.
pub async fn execute_blocking(
    engine: &CommandEngine,
    command: ValidatedCommand,
    timeout_ms: u64,
    principal: impl Fn() -> Option<AuditPrincipal>,
    set_blocked: impl Fn(bool),
) -> Reply {
    let deadline = (timeout_ms > 0).then(|| Instant::now() + Duration::from_millis(timeout_ms));
    let mut expiry = pin!(async {
        match deadline {
            Some(deadline) => sleep_until(deadline).await,
            None => std::future::pending().await,
        }
    });
    let mut attempt = match resolve_stream_ids(engine, command).await {
        Ok(command) => command,
        Err(error) => return error,
    };
    let resumed = wrap_command(&RESUME, &attempt);
    let keys = source_keys(attempt.spec, attempt.arguments());
    let mut legacy_keys = Vec::new();
    for key in &keys {
        match engine.find_legacy_head(attempt.db, key).await {
            Ok(found) => legacy_keys.extend(found.map(|(at, _)| engine.waiting.register_key(at))),
            Err(error) => return cluster_error_reply(&error),
        }
    }
    let keys: Vec<_> =
        keys.iter().map(|key| engine.waiting.register_key((attempt.db, encode_head_key(key)))).collect();
    // The clients of one key are served in FIFO order. Readers of streams take nothing from each other.
    let (mut has_expired, mut turn) = (false, None);
    if let ([key], false) = (keys.as_slice(), source_collection_type(attempt.spec) == CollectionType::Stream)
    {
        let mut queued = pin!(key.wait_for_turn());
        turn = unconstrained(&mut queued).now_or_never();
        if turn.is_none() {
            if let error @ Reply::Error(_) = engine.execute_read(&wrap_command(&CHECK, &attempt)).await {
                return error;
            }
            attempt = resumed.clone();
            set_blocked(true);
            tokio::select! {
                own = queued => turn = Some(own),
                () = &mut expiry => has_expired = true,
            }
        }
    }
    let mut changes: Vec<_> = keys.iter().chain(&legacy_keys).map(|key| key.subscribe_changes()).collect();
    let reply = loop {
        changes.iter_mut().for_each(watch::Receiver::mark_unchanged);
        // The timeout does not interrupt this: the item that it pops would be lost.
        let mut replies =
            AuditPrincipal::run_as_principal(principal(), engine.execute_writes(vec![attempt], Vec::new()))
                .await
                .unwrap_or_default();
        match replies.pop() {
            Some(Reply::Nothing | Reply::NoArray) | None if has_expired => break Reply::NoArray,
            Some(Reply::Nothing | Reply::NoArray) | None => attempt = resumed.clone(),
            Some(reply) => break reply,
        }
        set_blocked(true);
        let changed = changes.iter_mut().map(|changes| Box::pin(changes.changed()));
        tokio::select! {
            _ = select_all(changed) => {}
            () = &mut expiry => has_expired = true,
        }
    };
    drop(turn);
    set_blocked(false);
    reply
}

/// A command's blocking timeout in ms, 0 for none; `None` if it does not block.
pub fn blocking_timeout_ms(command: &ValidatedCommand) -> Result<Option<u64>, CommandError> {
    let arguments = command.arguments();
    let seconds = match command.spec.name {
        "xread" | "xreadgroup" => {
            return Ok(XReadRequest::parse_xread_arguments(arguments)?.block_ms);
        }
        "blmpop" | "bzmpop" => arguments.first(),
        _ => arguments.last(),
    };
    let seconds = seconds.and_then(|seconds| std::str::from_utf8(seconds).ok()?.parse::<f64>().ok());
    match seconds {
        Some(seconds) if seconds < 0.0 => reject_command("ERR timeout is negative"),
        Some(seconds) if seconds.is_finite() && seconds < 1e15 => {
            // Round up, because 0 means no timeout.
            let ms = (seconds * 1_000.0).ceil();
            Ok(Some(ms as u64))
        }
        _ => reject_command("ERR timeout is not a float or out of range"),
    }
}

async fn resolve_stream_ids(
    engine: &CommandEngine,
    command: ValidatedCommand,
) -> Result<ValidatedCommand, Reply> {
    if command.spec.name != RESOLVE_IDS.name {
        return Ok(command);
    }
    match engine.execute_read(&ValidatedCommand { spec: &RESOLVE_IDS, ..command.clone() }).await {
        Reply::Array(arguments) => {
            let word = |word| if let Reply::Bulk(word) = word { word } else { Bytes::new() };
            let words = command.words[..1].iter().cloned().chain(arguments.into_iter().map(word)).collect();
            Ok(ValidatedCommand { words, ..command })
        }
        error => Err(error),
    }
}

/// Wraps `command` as the arguments of `entry`.
fn wrap_command(entry: &'static CommandSpec, command: &ValidatedCommand) -> ValidatedCommand {
    let words = [&[Bytes::from_static(entry.name.as_bytes())], &command.words[..]].concat();
    ValidatedCommand { spec: entry, words, channels: command.channels.clone(), ..*command }
}

/// The keys that a command waits for.
fn source_keys<'a>(entry: &CommandSpec, arguments: &'a [Bytes]) -> Vec<&'a Bytes> {
    match entry.name {
        "blmove" | "brpoplpush" => arguments.iter().take(1).collect(),
        _ => entry.key_arguments(arguments),
    }
}

fn source_collection_type(entry: &CommandSpec) -> CollectionType {
    match entry.name {
        "xread" | "xreadgroup" => CollectionType::Stream,
        "bzmpop" | "bzpopmax" | "bzpopmin" => CollectionType::Sorted,
        _ => CollectionType::List,
    }
}

/// The indexes of the keys that exist and have the type that the command takes from.
fn usable_key_indexes(
    view: &mut TxnView<'_>,
    entry: &CommandSpec,
    keys: &[&Bytes],
) -> Result<Vec<usize>, CommandError> {
    // Collected first, so that all missing heads are read at once.
    let heads: Vec<_> = keys.iter().map(|key| view.read_head(key)).collect();
    let mut usable = Vec::new();
    for (index, head) in heads.into_iter().enumerate() {
        if head?.is_some_and(
            |head| matches!(head.value, StringOrCollection::Collection(many) if many.kind == source_collection_type(entry)),
        ) {
            usable.push(index);
        }
    }
    Ok(usable)
}

fn unwrap_command(command: &[Bytes]) -> (&'static CommandSpec, &[Bytes]) {
    (find_command(&command[0]).expect("only known commands block"), &command[1..])
}

/// Runs a command only if it has no data to consume, so that it can fail but not write.
fn check_for_errors(view: &mut TxnView<'_>, command: &[Bytes]) -> CommandResult {
    let (entry, arguments) = unwrap_command(command);
    match usable_key_indexes(view, entry, &source_keys(entry, arguments))?.is_empty() {
        true => (entry.run)(view, arguments),
        false => Ok(Reply::OK),
    }
}

/// Runs a command on those of its keys that have the right type.
fn retry_blocked_command(view: &mut TxnView<'_>, command: &[Bytes]) -> CommandResult {
    let (entry, arguments) = unwrap_command(command);
    if entry.name == "xreadgroup" {
        return retry_xreadgroup(view, arguments);
    }
    let keys = source_keys(entry, arguments);
    let usable = usable_key_indexes(view, entry, &keys)?;
    if usable.is_empty() {
        return Ok(Reply::NoArray);
    }
    // The arguments for the usable keys, where those for all keys begin at `first`.
    let select =
        |first: usize| usable.iter().map(|index| arguments[first + index].clone()).collect::<Vec<_>>();
    let narrowed = match entry.name {
        "xread" => {
            let first = arguments.len() - 2 * keys.len();
            [&arguments[..first], &select(first), &select(first + keys.len())].concat()
        }
        "blmpop" | "bzmpop" => {
            let count = Bytes::from(usable.len().to_string());
            [&arguments[..1], &[count], &select(2), &arguments[2 + keys.len()..]].concat()
        }
        _ => [&select(0), &arguments[keys.len()..]].concat(),
    };
    (entry.run)(view, &narrowed)
}

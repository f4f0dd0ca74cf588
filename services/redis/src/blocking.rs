//! Commands that block until a key has data: the `BLPOP` family, and `XREAD` and `XREADGROUP` with `BLOCK`.
//!
//! As in Redis, a key of the wrong type is an error only when the command arrives. A client that is already blocked skips
//! such a key and keeps waiting. The exceptions are the destination of a move, and the stream of `XREADGROUP`, whose group
//! is gone then.

use crate::caller::Caller;
use crate::groups::retry_xreadgroup;
use crate::head::{Kind, What};
use crate::node::Node;
use crate::place::place;
use crate::reply::Reply;
use crate::stop::{Done, Stop};
use crate::streams::from_now;
use crate::table::{Effect, Entry, find};
use crate::unit::Asked;
use crate::view::View;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::select_all;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep_until};

/// Replies with the arguments of an `XREAD` in which `$` is replaced by the streams' last IDs.
static RESOLVE_IDS: Entry =
    Entry { name: "xread", arity: -4, effect: Effect::Reads, keys: (0, 0, 0), run: from_now };

/// Finds the errors of the command that its arguments hold, for a client that has to queue behind others.
static CHECK: Entry = Entry { name: "check", arity: -2, effect: Effect::Reads, keys: (0, 0, 0), run: check };

/// Runs the command that its arguments hold, for a client that is blocked already.
static RESUME: Entry =
    Entry { name: "resume", arity: -2, effect: Effect::Waits, keys: (0, 0, 0), run: resume };

/// Executes a command once it has data, or times out after `timeout_ms`; 0 waits forever.
pub(crate) async fn execute(caller: &Caller, command: Asked, timeout_ms: u64) -> Reply {
    let (node, client) = (&caller.node, &caller.registered.client);
    let deadline = (timeout_ms > 0).then(|| Instant::now() + Duration::from_millis(timeout_ms));
    let mut expiry = pin!(async {
        match deadline {
            Some(deadline) => sleep_until(deadline).await,
            None => std::future::pending().await,
        }
    });
    let mut attempt = match resolve_ids(node, command).await {
        Ok(command) => command,
        Err(error) => return error,
    };
    let resumed = wrap(&RESUME, &attempt);
    let keys = source_keys(attempt.entry, attempt.arguments());
    let keys: Vec<_> = keys.iter().map(|key| node.waiting.key((attempt.db, place(key)))).collect();
    // The clients of one key are served in FIFO order. Readers of streams take nothing from each other.
    let (mut has_expired, mut turn) = (false, None);
    if let ([key], false) = (keys.as_slice(), source_kind(attempt.entry) == Kind::Stream) {
        let mut queued = pin!(key.turn());
        turn = unconstrained(&mut queued).now_or_never();
        if turn.is_none() {
            if let error @ Reply::Error(_) = node.engine.read(&wrap(&CHECK, &attempt)).await {
                return error;
            }
            attempt = resumed.clone();
            client.known().is_blocked = true;
            tokio::select! {
                own = queued => turn = Some(own),
                () = &mut expiry => has_expired = true,
            }
        }
    }
    let mut changes: Vec<_> = keys.iter().map(|key| key.changes()).collect();
    let reply = loop {
        changes.iter_mut().for_each(watch::Receiver::mark_unchanged);
        // The timeout does not interrupt this: the item that it pops would be lost.
        let mut replies =
            caller.writing(node.engine.write(vec![attempt], Vec::new())).await.unwrap_or_default();
        match replies.pop() {
            Some(Reply::Nothing | Reply::NoArray) | None if has_expired => break Reply::NoArray,
            Some(Reply::Nothing | Reply::NoArray) | None => attempt = resumed.clone(),
            Some(reply) => break reply,
        }
        client.known().is_blocked = true;
        let changed = changes.iter_mut().map(|changes| Box::pin(changes.changed()));
        tokio::select! {
            _ = select_all(changed) => {}
            () = &mut expiry => has_expired = true,
        }
    };
    drop(turn);
    client.known().is_blocked = false;
    reply
}

async fn resolve_ids(node: &Node, command: Asked) -> Result<Asked, Reply> {
    if command.entry.name != RESOLVE_IDS.name {
        return Ok(command);
    }
    match node.engine.read(&Asked { entry: &RESOLVE_IDS, ..command.clone() }).await {
        Reply::Array(arguments) => {
            let word = |word| if let Reply::Bulk(word) = word { word } else { Bytes::new() };
            let words = command.words[..1].iter().cloned().chain(arguments.into_iter().map(word)).collect();
            Ok(Asked { words, ..command })
        }
        error => Err(error),
    }
}

/// `command` as the arguments of `entry`.
fn wrap(entry: &'static Entry, command: &Asked) -> Asked {
    let words = [&[Bytes::from_static(entry.name.as_bytes())], &command.words[..]].concat();
    Asked { db: command.db, entry, words }
}

/// The keys that a command waits for.
fn source_keys<'a>(entry: &Entry, arguments: &'a [Bytes]) -> Vec<&'a Bytes> {
    match entry.name {
        "blmove" | "brpoplpush" => arguments.iter().take(1).collect(),
        _ => entry.keys_of(arguments),
    }
}

fn source_kind(entry: &Entry) -> Kind {
    match entry.name {
        "xread" | "xreadgroup" => Kind::Stream,
        "bzmpop" | "bzpopmax" | "bzpopmin" => Kind::Sorted,
        _ => Kind::List,
    }
}

/// The indexes of the keys that exist and have the type that the command takes from.
fn usable_keys(view: &mut View<'_>, entry: &Entry, keys: &[&Bytes]) -> Result<Vec<usize>, Stop> {
    // Collected first, so that all missing heads are read at once.
    let heads: Vec<_> = keys.iter().map(|key| view.head(key)).collect();
    let mut usable = Vec::new();
    for (index, head) in heads.into_iter().enumerate() {
        if head?.is_some_and(|head| matches!(head.what, What::Many(many) if many.kind == source_kind(entry)))
        {
            usable.push(index);
        }
    }
    Ok(usable)
}

fn unwrap_command(command: &[Bytes]) -> (&'static Entry, &[Bytes]) {
    (find(&command[0]).expect("only known commands block"), &command[1..])
}

/// Runs a command only where it has nothing to take, so that it can fail but not write.
fn check(view: &mut View<'_>, command: &[Bytes]) -> Done {
    let (entry, arguments) = unwrap_command(command);
    match usable_keys(view, entry, &source_keys(entry, arguments))?.is_empty() {
        true => (entry.run)(view, arguments),
        false => Ok(Reply::OK),
    }
}

/// Runs a command on those of its keys that have the right type.
fn resume(view: &mut View<'_>, command: &[Bytes]) -> Done {
    let (entry, arguments) = unwrap_command(command);
    if entry.name == "xreadgroup" {
        return retry_xreadgroup(view, arguments);
    }
    let keys = source_keys(entry, arguments);
    let usable = usable_keys(view, entry, &keys)?;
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

//! The commands that a script can call: those of the [table](crate::table), and those that a session otherwise answers itself.

use crate::channels::{self, sharded};
use crate::keys::database;
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::script_context::ScriptQuery;
use crate::stop::{Done, Stop, refused};
use crate::table::Effect::{Reads, Writes};
use crate::table::{self, Effect, Entry, Run, takes};
use crate::view::View;
use crate::{script, script_keys, streams};
use bytes::Bytes;

/// The maximum length of a key, in bytes.
const KEY_BYTES_MAX: usize = 1_000;

/// Compiles its argument for `SCRIPT LOAD`. As a command of the lane it is scheduled and limited like a script.
pub(crate) static COMPILE: Entry = keyless("script", 2, Writes, script::compile);

/// The commands that have a form of their own within a transaction. Publishing counts as a write, as in Redis.
static TRANSACTIONAL: [Entry; 12] = [
    keyless("dbsize", 1, Reads, script_keys::dbsize),
    keyless("echo", 2, Reads, ping),
    keyless("flushall", -1, Writes, script_keys::flushall),
    keyless("flushdb", -1, Writes, script_keys::flushdb),
    keyless("keys", 2, Reads, script_keys::keys),
    keyless("ping", -1, Reads, ping),
    keyless("publish", 3, Writes, publish),
    keyless("randomkey", 1, Reads, script_keys::randomkey),
    keyless("scan", -2, Reads, script_keys::scan),
    keyless("select", 2, Reads, select),
    keyless("spublish", 3, Writes, spublish),
    keyless("time", 1, Reads, time),
];

/// The commands about the node, with their arities. The lane fetches their replies.
const NODE_COMMANDS: [(&str, i32); 6] =
    [("command", -1), ("info", -1), ("lastsave", 1), ("lolwut", -1), ("pubsub", -2), ("slowlog", -2)];

/// What Redis flags as `noscript`. Blocking commands are allowed and do not block, as from Redis 7.2 on.
const FORBIDDEN: &str = "acl auth bgrewriteaof bgsave client config debug discard eval eval_ro evalsha evalsha_ro exec failover \
    fcall fcall_ro function hello latency module monitor multi psubscribe psync punsubscribe quit replconf replicaof reset role \
    save script shutdown slaveof ssubscribe subscribe sunsubscribe sync unsubscribe unwatch wait watch";

const fn keyless(name: &'static str, arity: i32, effect: Effect, run: Run) -> Entry {
    Entry { name, arity, effect, keys: (0, 0, 0), run }
}

/// Executes a script's command: its name, then its arguments.
pub(crate) fn call(view: &mut View<'_>, words: &[Bytes]) -> Done {
    let (name, arguments) = (&words[0], &words[1..]);
    if let Some(entry) = transactional(name) {
        check_arity(entry.arity, words)?;
        check_write(view, entry)?;
        return (entry.run)(view, arguments);
    }
    if let Some(entry) = table::find(name).filter(|entry| !entry.name.starts_with("eval")) {
        check_arity(entry.arity, words)?;
        check_write(view, entry)?;
        check_keys(entry, arguments)?;
        if entry.name.starts_with("xread") && streams::Read::of(arguments)?.block_ms.is_some() {
            let name = String::from_utf8_lossy(name);
            return refused(format!("ERR {name} command is not allowed with BLOCK option from scripts"));
        }
        (entry.run)(view, arguments)
    } else if let Some(arity) = node_command_arity(name) {
        check_arity(arity, words)?;
        node_reply(view, words)
    } else if is_forbidden(name) {
        refused("ERR This Redis command is not allowed from script")
    } else {
        refused("ERR Unknown Redis command called from script")
    }
}

/// Whether a client may execute a command; `None` for an unknown one. Tokens have no rights for single commands or keys.
pub(crate) fn check_permission(words: &[Bytes]) -> Option<bool> {
    let (name, arguments) = words.split_first()?;
    let is_known = table::find(name).or_else(|| transactional(name)).is_some()
        || node_command_arity(name).is_some()
        || is_forbidden(name);
    let channels = if is(name, "publish") { &arguments[..arguments.len().min(1)] } else { &[] };
    is_known.then(|| channels::refusal("publish", channels).is_none())
}

/// The entry by which `EXEC` makes `PUBLISH` or `SPUBLISH` a part of its transaction.
pub(crate) fn publisher(words: &[Bytes]) -> Option<&'static Entry> {
    transactional(&words[0])
        .filter(|entry| entry.name.ends_with("publish") && takes(entry.arity, words.len()))
}

/// Rejects a command with a key that is too long.
pub(crate) fn check_keys(entry: &Entry, arguments: &[Bytes]) -> Result<(), Stop> {
    match entry.keys_of(arguments).into_iter().map(Bytes::len).max().unwrap_or_default() {
        ..=KEY_BYTES_MAX => Ok(()),
        longest => refused(format!("ERR a key is {longest} bytes long, limit is {KEY_BYTES_MAX}")),
    }
}

fn transactional(name: &[u8]) -> Option<&'static Entry> {
    TRANSACTIONAL.iter().find(|entry| is(name, entry.name))
}

fn node_command_arity(name: &[u8]) -> Option<i32> {
    NODE_COMMANDS.into_iter().find_map(|(known, arity)| is(name, known).then_some(arity))
}

fn is_forbidden(name: &[u8]) -> bool {
    FORBIDDEN.split(' ').any(|forbidden| is(name, forbidden))
}

fn check_arity(arity: i32, words: &[Bytes]) -> Result<(), Stop> {
    match takes(arity, words.len()) {
        true => Ok(()),
        false => refused("ERR Wrong number of args calling Redis command from script"),
    }
}

fn check_write(view: &View<'_>, entry: &Entry) -> Result<(), Stop> {
    let is_write = entry.name != "xread" && entry.effect != Reads;
    match is_write && view.script.is_read_only {
        true => refused("ERR Write commands are not allowed from read-only scripts."),
        false => Ok(()),
    }
}

fn node_reply(view: &mut View<'_>, words: &[Bytes]) -> Done {
    if let Some(reply) = view.script.inputs.node_replies.get(words) {
        return Ok(Reply::clone(reply));
    }
    view.script.queries.insert(ScriptQuery::Node(words.to_vec()));
    Err(Stop::Missing)
}

fn ping(_: &mut View<'_>, arguments: &[Bytes]) -> Done {
    match arguments {
        [] => Ok(Reply::Simple("PONG".into())),
        [text] => Ok(Reply::Bulk(text.clone())),
        _ => refused("ERR wrong number of arguments for 'ping' command"),
    }
}

/// Lasts until the script ends.
fn select(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    integer(&arguments[0])?;
    view.db = database(&arguments[0])?;
    Ok(Reply::OK)
}

fn time(view: &mut View<'_>, _: &[Bytes]) -> Done {
    // The script may store a deadline, so the lane must check for a pause before it commits.
    view.starts_duration = true;
    let time_us = view.script.next_time_us();
    Ok(Reply::bulks([time_us / 1_000_000, time_us % 1_000_000].map(|part| part.to_string().into())))
}

fn publish(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let refusal = channels::refusal("publish", &arguments[..1]);
    Ok(refusal
        .unwrap_or_else(|| Reply::count(view.script.publish(arguments[0].clone(), arguments[1].clone()))))
}

fn spublish(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let refusal = channels::refusal("spublish", &arguments[..1]);
    Ok(refusal
        .unwrap_or_else(|| Reply::count(view.script.publish(sharded(&arguments[0]), arguments[1].clone()))))
}

//! The commands that a script can call: those of the [table](crate::command_table), and those that a session otherwise answers itself.

use crate::arguments::is_keyword;
use crate::channels::{self, channel_topic};
use crate::command_events::run_with_events;
use crate::command_table::CommandEffect::{Reads, Writes};
use crate::command_table::{self, CommandEffect, CommandHandler, CommandSpec, matches_arity};
use crate::error::{CommandError, CommandResult, reject_command};
use crate::keys::parse_allowed_database;
use crate::limits::{KEY_BYTES_MAX, check_length};
use crate::reply::Reply;
use crate::script_context::MissingScriptInput;
use crate::view::TxnView;
use crate::{script, script_keys, streams};
use bytes::Bytes;
use service_host::TopicScope;

/// Compiles its argument for `SCRIPT LOAD`. As a command of the lane it is scheduled and limited like a script.
pub(crate) static COMPILE: CommandSpec =
    keyless_command_spec("script", 2, Writes, script::check_script_compiles);

/// The commands that have a separate implementation within a transaction. Publishing counts as a write, as in Redis.
static TRANSACTIONAL: [CommandSpec; 12] = [
    keyless_command_spec("dbsize", 1, Reads, script_keys::dbsize),
    keyless_command_spec("echo", 2, Reads, ping),
    keyless_command_spec("flushall", -1, Writes, script_keys::flushall),
    keyless_command_spec("flushdb", -1, Writes, script_keys::flushdb),
    keyless_command_spec("keys", 2, Reads, script_keys::keys),
    keyless_command_spec("ping", -1, Reads, ping),
    keyless_command_spec("publish", 3, Writes, publish),
    keyless_command_spec("randomkey", 1, Reads, script_keys::randomkey),
    keyless_command_spec("scan", -2, Reads, script_keys::scan),
    keyless_command_spec("select", 2, Reads, select_in_script),
    keyless_command_spec("spublish", 3, Writes, spublish),
    keyless_command_spec("time", 1, Reads, time),
];

/// The commands about the node, with their arities. The lane fetches their replies.
const NODE_COMMANDS: [(&str, i32); 6] =
    [("command", -1), ("info", -1), ("lastsave", 1), ("lolwut", -1), ("pubsub", -2), ("slowlog", -2)];

/// The commands that Redis flags as `noscript`. Blocking commands are allowed and do not block, as in Redis 7.2 and later.
const FORBIDDEN: &str = "acl auth bgrewriteaof bgsave client config debug discard eval eval_ro evalsha evalsha_ro exec failover \
    fcall fcall_ro function hello latency module monitor multi psubscribe psync punsubscribe quit replconf replicaof reset role \
    save script shutdown slaveof ssubscribe subscribe sunsubscribe sync unsubscribe unwatch wait watch";

const fn keyless_command_spec(
    name: &'static str,
    arity: i32,
    effect: CommandEffect,
    run: CommandHandler,
) -> CommandSpec {
    CommandSpec { name, arity, effect, keys: (0, 0, 0), run }
}

/// Executes a script's command: its name, then its arguments.
pub(crate) fn call_from_script(view: &mut TxnView<'_>, words: &[Bytes]) -> CommandResult {
    let (name, arguments) = (&words[0], &words[1..]);
    if let Some(entry) = find_transactional_command(name) {
        check_arity(entry.arity, words)?;
        check_write_allowed(view, entry)?;
        return (entry.run)(view, arguments);
    }
    if let Some(entry) = command_table::find_command(name).filter(|entry| !entry.runs_lua()) {
        check_arity(entry.arity, words)?;
        check_write_allowed(view, entry)?;
        check_keys(entry, arguments)?;
        if entry.name.starts_with("xread")
            && streams::XReadRequest::parse_xread_arguments(entry.name, arguments)?.block_ms.is_some()
        {
            let name = String::from_utf8_lossy(name);
            return reject_command(format!(
                "ERR {name} command is not allowed with BLOCK option from scripts"
            ));
        }
        run_with_events(view, entry, arguments)
    } else if let Some(arity) = node_command_arity(name) {
        check_arity(arity, words)?;
        request_node_reply(view, words)
    } else if is_forbidden_in_script(name) {
        reject_command("ERR This Redis command is not allowed from script")
    } else {
        reject_command("ERR Unknown Redis command called from script")
    }
}

/// Whether a client may execute a command; `None` for an unknown one. Tokens have no rights for single commands or keys.
pub(crate) fn check_permission(scope: &TopicScope, words: &[Bytes]) -> Option<bool> {
    let (name, arguments) = words.split_first()?;
    let is_known = command_table::find_command(name).or_else(|| find_transactional_command(name)).is_some()
        || node_command_arity(name).is_some()
        || is_forbidden_in_script(name);
    is_known.then(|| channels::channel_access_error(scope, name, arguments).is_none())
}

/// The entry by which `EXEC` makes `PUBLISH` or `SPUBLISH` a part of its transaction.
pub fn find_publish_command(words: &[Bytes]) -> Option<&'static CommandSpec> {
    find_transactional_command(&words[0])
        .filter(|entry| entry.name.ends_with("publish") && matches_arity(entry.arity, words.len()))
}

/// Rejects a command with a key that is too long.
pub fn check_keys(entry: &CommandSpec, arguments: &[Bytes]) -> Result<(), CommandError> {
    if arguments.iter().all(|argument| argument.len() <= KEY_BYTES_MAX) {
        return Ok(());
    }
    entry
        .key_arguments(arguments)
        .into_iter()
        .try_for_each(|key| check_length("a key", key.len(), KEY_BYTES_MAX))
}

fn find_transactional_command(name: &[u8]) -> Option<&'static CommandSpec> {
    TRANSACTIONAL.iter().find(|entry| is_keyword(name, entry.name))
}

fn node_command_arity(name: &[u8]) -> Option<i32> {
    NODE_COMMANDS.into_iter().find_map(|(known, arity)| is_keyword(name, known).then_some(arity))
}

fn is_forbidden_in_script(name: &[u8]) -> bool {
    FORBIDDEN.split(' ').any(|forbidden| is_keyword(name, forbidden))
}

fn check_arity(arity: i32, words: &[Bytes]) -> Result<(), CommandError> {
    match matches_arity(arity, words.len()) {
        true => Ok(()),
        false => reject_command("ERR Wrong number of args calling Redis command from script"),
    }
}

fn check_write_allowed(view: &TxnView<'_>, entry: &CommandSpec) -> Result<(), CommandError> {
    let is_write = entry.name != "xread" && entry.effect != Reads;
    match is_write && view.script.is_read_only {
        true => reject_command("ERR Write commands are not allowed from read-only scripts."),
        false => Ok(()),
    }
}

fn request_node_reply(view: &mut TxnView<'_>, words: &[Bytes]) -> CommandResult {
    let query = (view.script.channels.clone(), words.to_vec());
    if let Some(reply) = view.script.inputs.node_replies.get(&query) {
        return Ok(Reply::clone(reply));
    }
    view.script.queries.insert(MissingScriptInput::Node(query.0, query.1));
    Err(CommandError::MissingData)
}

fn ping(_: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    match arguments {
        [] => Ok(Reply::Simple("PONG".into())),
        [text] => Ok(Reply::Bulk(text.clone())),
        _ => reject_command("ERR wrong number of arguments for 'ping' command"),
    }
}

/// Selects a database until the script ends.
fn select_in_script(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    view.db = parse_allowed_database(view, &arguments[0])?;
    Ok(Reply::OK)
}

fn time(view: &mut TxnView<'_>, _: &[Bytes]) -> CommandResult {
    // The script may store a deadline, so the lane must check for a pause before it commits.
    view.starts_duration = true;
    view.note_clock_use();
    let time_us = view.script.next_time_us();
    Ok(Reply::bulk_array([time_us / 1_000_000, time_us % 1_000_000].map(|part| part.to_string().into())))
}

fn publish(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    channels::check_channel_access(&view.script.channels, b"publish", arguments)?;
    buffer_publish(view, false, arguments)
}

fn spublish(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    channels::check_channel_access(&view.script.channels, b"spublish", arguments)?;
    buffer_publish(view, true, arguments)
}

fn buffer_publish(view: &mut TxnView<'_>, is_sharded: bool, arguments: &[Bytes]) -> CommandResult {
    let topic = channel_topic(view.script.channels.private_database(), is_sharded, &arguments[0]);
    let before = view.script.message_bytes();
    let receivers = view.script.buffer_publish(topic, arguments[1].clone());
    view.effects_memory.add(view.script.message_bytes() - before)?;
    Ok(Reply::integer_from_count(receivers))
}

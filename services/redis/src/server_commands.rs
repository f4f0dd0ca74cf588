//! Server and connection commands, such as `HELLO`, `AUTH`, `INFO`, `SLOWLOG` and `COMMAND`.

use crate::client_command::{self, set_name};
use crate::config_command;
use crate::context::ConnectionContext;
use crate::node::RedisNodeState;
use crate::subscriptions;
use bytes::Bytes;
use service_host::TopicScope;
use service_keyspace::{
    COMMANDS, CommandEffect, CommandError, CommandResult, CommandSpec, DATABASES, REDIS_VERSION as VERSION,
    Reply, count_keys, error_text, find_command, invalid_subcommand_error, is_keyword, matches_arity,
    parse_integer, reject_command, unknown_subcommand_error,
};
use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::Instant;

const DEFAULT_USER: &[u8] = b"default";

/// The commands that do not operate on one key's data. This module or its caller handles them.
const SERVER_COMMANDS: &[&str] = &[
    "auth",
    "bgrewriteaof",
    "bgsave",
    "client",
    "command",
    "config",
    "dbsize",
    "discard",
    "echo",
    "evalsha",
    "evalsha_ro",
    "exec",
    "flushall",
    "flushdb",
    "hello",
    "info",
    "keys",
    "lastsave",
    "multi",
    "ping",
    "quit",
    "randomkey",
    "reset",
    "role",
    "save",
    "psubscribe",
    "publish",
    "pubsub",
    "punsubscribe",
    "scan",
    "script",
    "select",
    "slowlog",
    "time",
    "spublish",
    "ssubscribe",
    "subscribe",
    "sunsubscribe",
    "unsubscribe",
    "unwatch",
    "wait",
    "watch",
    "lolwut",
];

pub(crate) fn is_server_command(name: &[u8]) -> bool {
    find_server_command(name).is_some()
}

pub(crate) fn find_server_command(name: &[u8]) -> Option<&'static str> {
    SERVER_COMMANDS.iter().copied().find(|known| is_keyword(name, known))
}

/// Whether a lower-case command of [`SERVER_COMMANDS`] accepts this many words, including its name.
pub(crate) fn accepts_word_count(name: &str, count: usize) -> bool {
    let arity = match name {
        "bgrewriteaof" | "dbsize" | "discard" | "exec" | "lastsave" | "multi" | "randomkey" | "reset"
        | "role" | "save" | "time" | "unwatch" => 1,
        "echo" | "keys" | "select" => 2,
        "publish" | "spublish" | "wait" => 3,
        "auth" | "client" | "config" | "psubscribe" | "pubsub" | "scan" | "script" | "slowlog"
        | "ssubscribe" | "subscribe" | "watch" => -2,
        "evalsha" | "evalsha_ro" => -3,
        _ => -1,
    };
    matches_arity(arity, count)
}

pub(crate) fn unknown_command_error(command: &[Bytes]) -> Reply {
    const SHOWN_MAX: usize = 128;
    let shown = |word: &Bytes| String::from_utf8_lossy(&word[..word.len().min(SHOWN_MAX)]).into_owned();
    let mut why = format!("ERR unknown command '{}', with args beginning with: ", shown(&command[0]));
    for word in &command[1..] {
        if why.len() > SHOWN_MAX {
            break;
        }
        write!(why, "'{}' ", shown(word)).expect("text can be written to a string");
    }
    Reply::Error(why.into())
}

pub(crate) fn wrong_arity_error(name: &[u8]) -> Reply {
    let name = String::from_utf8_lossy(name).to_lowercase();
    Reply::Error(format!("ERR wrong number of arguments for '{name}' command").into())
}

pub(crate) async fn execute_server_command(
    caller: &mut ConnectionContext,
    name: &str,
    command: &[Bytes],
) -> CommandResult {
    if let Some(reply) = execute_node_command(&caller.node, &caller.channels, name, command).await {
        return reply;
    }
    let arguments = &command[1..];
    match (name, arguments) {
        ("hello", _) => hello(caller, arguments),
        ("auth", [_]) if !caller.pass.is_asked() => reject_command(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
             configuration is correct?",
        ),
        ("auth", [token]) => authenticate(caller, DEFAULT_USER, token).map(|()| Reply::OK),
        ("auth", [user, token]) => authenticate(caller, user, token).map(|()| Reply::OK),
        ("client", [subcommand, rest @ ..]) => client_command::execute(caller, subcommand, rest).await,
        ("config", [set, pairs @ ..]) if is_keyword(set, "SET") => match pairs.as_chunks::<2>() {
            (pairs @ [_, ..], []) => config_command::set(&caller.node, pairs),
            _ => Ok(wrong_arity_error(b"config|set")),
        },
        ("config", [_, ..]) => config_command::execute(&caller.node, arguments),
        // Acknowledged writes are already on a quorum's disks.
        ("save", []) => Ok(Reply::OK),
        ("bgsave", _) => Ok(Reply::Simple("Background saving started".into())),
        ("bgrewriteaof", []) => Ok(Reply::Simple("Background append only file rewriting started".into())),
        ("wait", [count, time]) => {
            parse_integer(time)?;
            let others = caller.node.host.nodes().await.map_or(0, |nodes| nodes.len().saturating_sub(1));
            let majority = i64::try_from(others.div_ceil(2)).unwrap_or_default();
            Ok(Reply::Integer(majority.min(parse_integer(count)?.max(majority))))
        }
        ("role", []) => Ok(Reply::Array(vec![
            Reply::bulk_from_text("master"),
            Reply::Integer(0),
            Reply::Array(Vec::new()),
        ])),
        _ if is_server_command(name.as_bytes()) => Ok(wrong_arity_error(name.as_bytes())),
        _ => Ok(unknown_command_error(command)),
    }
}

/// Answers a command that needs no connection; `None` for any other, and for a wrong number of arguments.
pub(crate) async fn execute_node_command(
    node: &RedisNodeState,
    channels: &TopicScope,
    name: &str,
    command: &[Bytes],
) -> Option<CommandResult> {
    let arguments = &command[1..];
    Some(match (name, arguments) {
        ("ping", []) => Ok(Reply::Simple("PONG".into())),
        ("ping" | "echo", [text]) => Ok(Reply::Bulk(text.clone())),
        ("command", _) => handle_command_subcommand(arguments),
        ("info", _) => Ok(Reply::Text(info(node, arguments).await)),
        ("pubsub", _) => subscriptions::pubsub_command(&node.bus, channels, arguments),
        ("time", []) => wall_ms(node).await.map(|now| {
            Reply::Array(
                [now / 1_000, now % 1_000 * 1_000].map(|part| Reply::bulk_from_text(part.to_string())).into(),
            )
        }),
        ("lastsave", []) => {
            wall_ms(node).await.map(|now| Reply::Integer(i64::try_from(now / 1_000).unwrap_or(i64::MAX)))
        }
        ("slowlog", [subcommand, rest @ ..]) => slowlog(node, channels, subcommand, rest).await,
        ("lolwut", _) => Ok(Reply::Text(format!("flotilla, for callers of Redis ver. {VERSION}\n"))),
        _ => return None,
    })
}

/// The cluster's wall time, in ms.
async fn wall_ms(node: &RedisNodeState) -> Result<u64, CommandError> {
    match node.host.cluster_time().await {
        Ok(time) => Ok(time.agreed_unix_ms()),
        Err(error) => reject_command(error_text(&error)),
    }
}

/// Accepts an access token as any user's password. Without tokens the default user may give any password, as in a Redis that
/// sets none.
fn authenticate(caller: &mut ConnectionContext, user: &[u8], token: &[u8]) -> Result<(), CommandError> {
    let is_right = match caller.pass.is_asked() {
        true => std::str::from_utf8(token).is_ok_and(|token| caller.pass.show(token).is_ok()),
        false => user == DEFAULT_USER,
    };
    caller.channels = caller.pass.caller().topic_scope();
    match is_right {
        true => Ok(()),
        false => reject_command("WRONGPASS invalid username-password pair or user is disabled."),
    }
}

fn hello(caller: &mut ConnectionContext, arguments: &[Bytes]) -> CommandResult {
    let (version, mut rest) = match arguments {
        [] => (None, arguments),
        [version, rest @ ..] => match parse_integer(version) {
            Ok(version) => (Some(version), rest),
            Err(_) => return reject_command("ERR Protocol version is not an integer or out of range"),
        },
    };
    if version.is_some_and(|version| !(2..=3).contains(&version)) {
        return reject_command("NOPROTO unsupported protocol version");
    }
    let mut name = None;
    loop {
        rest = match rest {
            [] => break,
            [word, user, token, rest @ ..] if is_keyword(word, "AUTH") => {
                authenticate(caller, user, token)?;
                rest
            }
            [word, given, rest @ ..] if is_keyword(word, "SETNAME") => {
                name = Some(given);
                rest
            }
            _ => return reject_command("ERR Syntax error in HELLO option"),
        };
    }
    if !caller.pass.is_good() {
        return reject_command(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
             <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        );
    }
    if let Some(name) = name {
        set_name(caller, name)?;
    }
    caller.is_resp3 = version.map_or(caller.is_resp3, |version| version == 3);
    caller.registered.client.lock_attributes().is_resp3 = caller.is_resp3;
    Ok(Reply::Map(vec![
        (Reply::bulk_from_text("server"), Reply::bulk_from_text("redis")),
        (Reply::bulk_from_text("version"), Reply::bulk_from_text(VERSION)),
        (Reply::bulk_from_text("proto"), Reply::Integer(if caller.is_resp3 { 3 } else { 2 })),
        (
            Reply::bulk_from_text("id"),
            Reply::Integer(i64::try_from(caller.registered.client.id).unwrap_or(i64::MAX)),
        ),
        (Reply::bulk_from_text("mode"), Reply::bulk_from_text("standalone")),
        (Reply::bulk_from_text("role"), Reply::bulk_from_text("master")),
        (Reply::bulk_from_text("modules"), Reply::Array(Vec::new())),
    ]))
}

fn describe_command(entry: &CommandSpec) -> Reply {
    let flag = match entry.effect {
        CommandEffect::Reads => "readonly",
        CommandEffect::Writes | CommandEffect::Blocks => "write",
    };
    let (first, last, step) = entry.keys;
    Reply::Array(vec![
        Reply::bulk_from_text(entry.name),
        Reply::Integer(entry.arity.into()),
        Reply::Set(vec![Reply::Simple(flag.into())]),
        Reply::Integer(first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(step.into()),
        Reply::Set(vec![]),
        Reply::Array(vec![]),
        Reply::Array(vec![]),
        Reply::Array(vec![]),
    ])
}

fn handle_command_subcommand(arguments: &[Bytes]) -> CommandResult {
    match arguments {
        [] => Ok(Reply::Array(COMMANDS.iter().map(describe_command).collect())),
        [what] if is_keyword(what, "COUNT") => {
            Ok(Reply::integer_from_count(COMMANDS.len() + SERVER_COMMANDS.len()))
        }
        [what] if is_keyword(what, "LIST") => {
            let all = COMMANDS.iter().map(|entry| entry.name).chain(SERVER_COMMANDS.iter().copied());
            Ok(Reply::Array(all.map(Reply::bulk_from_text).collect()))
        }
        [what, names @ ..] if is_keyword(what, "INFO") => {
            let describe = |name: &Bytes| find_command(name).map_or(Reply::Nothing, describe_command);
            Ok(Reply::Array(names.iter().map(describe).collect()))
        }
        // Without documentation, clients only show less help.
        [what, ..] if is_keyword(what, "DOCS") => Ok(Reply::Map(Vec::new())),
        [what, name, rest @ ..] if is_keyword(what, "GETKEYS") => {
            match find_command(name).map(|entry| entry.key_arguments(rest)) {
                None => reject_command("ERR Invalid command specified"),
                Some(keys) if keys.is_empty() => reject_command("ERR The command has no key arguments"),
                Some(keys) => Ok(Reply::bulk_array(keys.into_iter().cloned())),
            }
        }
        [what, ..] => unknown_subcommand_error("COMMAND", what),
    }
}

async fn slowlog(
    node: &RedisNodeState,
    channels: &TopicScope,
    subcommand: &[u8],
    arguments: &[Bytes],
) -> CommandResult {
    const COUNT_DEFAULT: usize = 10;
    let count = match (subcommand.to_ascii_lowercase().as_slice(), arguments) {
        (b"len", []) => return Ok(Reply::integer_from_count(node.slow_log.entry_count())),
        (b"reset", []) => {
            node.slow_log.reset();
            return Ok(Reply::OK);
        }
        (b"get", []) => COUNT_DEFAULT,
        (b"get", [count]) => match parse_integer(count) {
            Ok(count @ -1..) => usize::try_from(count).unwrap_or(usize::MAX),
            _ => return reject_command("ERR count should be greater than or equal to -1"),
        },
        _ => return invalid_subcommand_error("SLOWLOG", subcommand),
    };
    let entries = node.slow_log.latest(count);
    let now_ms = if entries.is_empty() { 0 } else { wall_ms(node).await? };
    Ok(Reply::Array(entries.iter().map(|entry| entry.to_reply(now_ms, channels)).collect()))
}

async fn info(node: &RedisNodeState, sections: &[Bytes]) -> String {
    let wants = |section: &str| {
        sections.is_empty()
            || sections.iter().any(|wanted| {
                ["all", "default", "everything", section].iter().any(|known| is_keyword(wanted, known))
            })
    };
    let mut text = String::new();
    let mut add = |section: &str, lines: &[(&str, String)]| {
        if wants(&section.to_lowercase()) {
            write!(text, "{}# {section}\r\n", if text.is_empty() { "" } else { "\r\n" })
                .and_then(|()| lines.iter().try_for_each(|(name, value)| write!(text, "{name}:{value}\r\n")))
                .expect("text can be written to a string");
        }
    };
    let port = node.host.door_address("redis").and_then(|address| address.rsplit(':').next()).unwrap_or("0");
    let (up, clients) = (node.started_at.elapsed().as_secs(), node.clients.all_clients());
    add(
        "Server",
        &[
            ("redis_version", VERSION.into()),
            ("redis_mode", "standalone".into()),
            ("os", std::env::consts::OS.into()),
            ("arch_bits", usize::BITS.to_string()),
            ("process_id", std::process::id().to_string()),
            ("run_id", format!("{:040x}", node.host.node().0)),
            ("tcp_port", port.into()),
            ("uptime_in_seconds", up.to_string()),
            ("uptime_in_days", (up / 86_400).to_string()),
        ],
    );
    add(
        "Clients",
        &[
            ("connected_clients", clients.len().to_string()),
            ("maxclients", "10000".into()),
            (
                "blocked_clients",
                clients.iter().filter(|client| client.lock_attributes().is_blocked).count().to_string(),
            ),
        ],
    );
    add(
        "Memory",
        &[("used_memory", "0".into()), ("maxmemory", "0".into()), ("maxmemory_policy", "noeviction".into())],
    );
    add(
        "Persistence",
        &[
            ("loading", "0".into()),
            ("rdb_bgsave_in_progress", "0".into()),
            ("rdb_last_bgsave_status", "ok".into()),
            ("aof_enabled", "1".into()),
        ],
    );
    add(
        "Stats",
        &[
            ("total_commands_processed", node.clients.commands.load(Relaxed).to_string()),
            ("instantaneous_ops_per_sec", node.command_rate.history(Instant::now())[0].to_string()),
        ],
    );
    add("Replication", &[("role", "master".into()), ("connected_slaves", "0".into())]);
    add("Cluster", &[("cluster_enabled", "0".into())]);
    // Counting keys takes linear time, so it needs an explicit `keyspace` or `everything`.
    if sections.iter().any(|wanted| is_keyword(wanted, "keyspace") || is_keyword(wanted, "everything")) {
        let mut lines = Vec::new();
        for (db, keys) in (0..DATABASES).zip(&node.engine.maintenance_clients(&node.host)) {
            if let Ok(keys @ 1..) = count_keys(keys).await {
                lines.push((format!("db{db}"), format!("keys={keys},expires=0,avg_ttl=0")));
            }
        }
        let lines: Vec<(&str, String)> =
            lines.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        add("Keyspace", &lines);
    }
    text
}

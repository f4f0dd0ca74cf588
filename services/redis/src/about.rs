//! What callers ask of the server, and say of themselves.

use crate::caller::Caller;
use crate::keys::DATABASES;
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::scan::check_pattern;
use crate::stop::{Done, Stop, refused, syntax};
use crate::store::error_text;
use crate::table::{COMMANDS, Effect, Entry, find};
use bytes::Bytes;
use service_bus::matches;
use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

/// The version of Redis' that this answers like: callers decide by it what they may ask.
const VERSION: &str = "7.0.15";

/// What this module answers, and the caller: commands that are not about one key's data.
const OTHERS: &[&str] = &[
    "auth",
    "bgrewriteaof",
    "bgsave",
    "client",
    "command",
    "config",
    "dbsize",
    "discard",
    "echo",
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

/// Settings that callers look at.
const SETTINGS: [(&str, &str); 12] = [
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("databases", "16"),
    ("list-max-listpack-size", "128"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("notify-keyspace-events", ""),
    ("proto-max-bulk-len", "1048560"),
    ("save", ""),
    ("slowlog-log-slower-than", "-1"),
    ("slowlog-max-len", "0"),
    ("timeout", "0"),
];

pub(crate) fn is_known(name: &[u8]) -> bool {
    OTHERS.iter().any(|known| is(name, known))
}

pub(crate) fn unknown(command: &[Bytes]) -> Reply {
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

pub(crate) fn wrong_count(name: &[u8]) -> Reply {
    let name = String::from_utf8_lossy(name).to_lowercase();
    Reply::Error(format!("ERR wrong number of arguments for '{name}' command").into())
}

fn word(text: &'static str) -> Reply {
    Reply::Bulk(Bytes::from_static(text.as_bytes()))
}

pub(crate) async fn answer(caller: &mut Caller, name: &str, command: &[Bytes]) -> Done {
    let arguments = &command[1..];
    match (name, arguments) {
        ("ping", []) => Ok(Reply::Simple("PONG".into())),
        ("ping" | "echo", [text]) => Ok(Reply::Bulk(text.clone())),
        ("hello", _) => hello(caller, arguments),
        ("auth", [token] | [_, token]) if caller.pass.is_asked() => {
            authenticate(caller, token)?;
            Ok(Reply::OK)
        }
        ("auth", [_] | [_, _]) => refused(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
             configuration is correct?",
        ),
        ("client", [_, ..]) => client(caller, arguments),
        ("command", _) => commands(arguments),
        ("config", [_, ..]) => config(caller, arguments),
        ("info", _) => Ok(Reply::Text(info(caller, arguments).await)),
        ("time", []) => {
            let now = wall_ms(caller).await?;
            Ok(Reply::Array(vec![
                Reply::text((now / 1_000).to_string()),
                Reply::text((now % 1_000 * 1_000).to_string()),
            ]))
        }
        ("lastsave", []) => {
            Ok(Reply::Integer(i64::try_from(wall_ms(caller).await? / 1_000).unwrap_or(i64::MAX)))
        }
        // What was answered is on the disks of a majority already.
        ("save", []) => Ok(Reply::OK),
        ("bgsave", _) => Ok(Reply::Simple("Background saving started".into())),
        ("bgrewriteaof", []) => Ok(Reply::Simple("Background append only file rewriting started".into())),
        ("wait", [count, time]) => {
            integer(time)?;
            let others = caller.node.host.nodes().await.map_or(0, |nodes| nodes.len().saturating_sub(1));
            let majority = i64::try_from(others.div_ceil(2)).unwrap_or_default();
            Ok(Reply::Integer(majority.min(integer(count)?.max(majority))))
        }
        ("role", []) => Ok(Reply::Array(vec![word("master"), Reply::Integer(0), Reply::Array(Vec::new())])),
        ("slowlog", [get, ..]) if is(get, "GET") => Ok(Reply::Array(Vec::new())),
        ("slowlog", [length]) if is(length, "LEN") => Ok(Reply::Integer(0)),
        ("slowlog", [reset]) if is(reset, "RESET") => Ok(Reply::OK),
        ("lolwut", _) => Ok(Reply::Text(format!("flotilla, for callers of Redis ver. {VERSION}\n"))),
        _ if is_known(name.as_bytes()) => Ok(wrong_count(name.as_bytes())),
        _ => Ok(unknown(command)),
    }
}

/// The time of day that the cluster agrees on.
async fn wall_ms(caller: &Caller) -> Result<u64, Stop> {
    match caller.node.host.time().await {
        Ok(time) => Ok(time.wall_ms()),
        Err(error) => refused(error_text(&error)),
    }
}

/// Takes a token where Redis takes a password; users have no names here.
fn authenticate(caller: &Caller, token: &[u8]) -> Result<(), Stop> {
    let is_right = caller.pass.is_asked()
        && std::str::from_utf8(token).is_ok_and(|token| caller.pass.show(token).is_ok());
    match is_right {
        true => Ok(()),
        false => refused("WRONGPASS invalid username-password pair or user is disabled."),
    }
}

fn hello(caller: &mut Caller, arguments: &[Bytes]) -> Done {
    let (version, mut rest) = match arguments {
        [] => (None, arguments),
        [version, rest @ ..] => match integer(version) {
            Ok(version) => (Some(version), rest),
            Err(_) => return refused("ERR Protocol version is not an integer or out of range"),
        },
    };
    if version.is_some_and(|version| !(2..=3).contains(&version)) {
        return refused("NOPROTO unsupported protocol version");
    }
    let mut name = None;
    loop {
        rest = match rest {
            [] => break,
            [word, _, token, rest @ ..] if is(word, "AUTH") => {
                authenticate(caller, token)?;
                rest
            }
            [word, given, rest @ ..] if is(word, "SETNAME") => {
                name = Some(given);
                rest
            }
            _ => return refused("ERR Syntax error in HELLO option"),
        };
    }
    if !caller.pass.is_good() {
        return refused(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
             <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        );
    }
    if let Some(name) = name {
        set_name(caller, name)?;
    }
    caller.is_modern = version.map_or(caller.is_modern, |version| version == 3);
    caller.registered.client.known().is_modern = caller.is_modern;
    Ok(Reply::Map(vec![
        (word("server"), word("redis")),
        (word("version"), word(VERSION)),
        (word("proto"), Reply::Integer(if caller.is_modern { 3 } else { 2 })),
        (word("id"), Reply::Integer(i64::try_from(caller.registered.client.id).unwrap_or(i64::MAX))),
        (word("mode"), word("standalone")),
        (word("role"), word("master")),
        (word("modules"), Reply::Array(Vec::new())),
    ]))
}

fn set_name(caller: &Caller, name: &[u8]) -> Done {
    let text = plain(name, "Client names")?;
    caller.registered.client.known().name = text;
    Ok(Reply::OK)
}

/// Text that can stand in a list of connections.
fn plain(text: &[u8], what: &str) -> Result<String, crate::stop::Stop> {
    match text.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        true => Ok(String::from_utf8_lossy(text).into_owned()),
        false => refused(format!("ERR {what} cannot contain spaces, newlines or special characters.")),
    }
}

fn client(caller: &mut Caller, arguments: &[Bytes]) -> Done {
    let own = caller.registered.client.clone();
    let (what, rest) = (&arguments[0], &arguments[1..]);
    match rest {
        [] if is(what, "ID") => Ok(Reply::Integer(i64::try_from(own.id).unwrap_or(i64::MAX))),
        [] if is(what, "GETNAME") => {
            let name = own.known().name.clone();
            Ok(if name.is_empty() { Reply::Nothing } else { Reply::text(name) })
        }
        [name] if is(what, "SETNAME") => set_name(caller, name),
        [what, value] if is(&arguments[0], "SETINFO") => {
            match () {
                () if is(what, "LIB-NAME") => own.known().library = plain(value, "lib-name")?,
                () if is(what, "LIB-VER") => own.known().library_version = plain(value, "lib-ver")?,
                () => {
                    let what = String::from_utf8_lossy(what);
                    return refused(format!("ERR Unrecognized option '{what}'"));
                }
            }
            Ok(Reply::OK)
        }
        [] if is(what, "INFO") => Ok(Reply::Text(own.line() + "\n")),
        _ if is(what, "LIST") => {
            let wanted = |client: &crate::clients::Client| match rest {
                [word, ids @ ..] if is(word, "ID") => {
                    ids.iter().any(|id| &**id == client.id.to_string().as_bytes())
                }
                [word, kind] if is(word, "TYPE") => {
                    let is_subscriber = client.known().channels != (0, 0);
                    is(kind, if is_subscriber { "pubsub" } else { "normal" })
                }
                _ => true,
            };
            let kinds = ["normal", "master", "replica", "pubsub"];
            if let [word, kind] = rest
                && is(word, "TYPE")
                && !kinds.iter().any(|known| is(kind, known))
            {
                return refused(format!("ERR Unknown client type '{}'", String::from_utf8_lossy(kind)));
            }
            let all = caller.node.clients.all();
            let lines = all.iter().filter(|client| wanted(client)).map(|client| client.line() + "\n");
            Ok(Reply::Text(lines.collect()))
        }
        _ if is(what, "KILL") => kill(caller, rest),
        [state]
            if (is(what, "NO-EVICT") || is(what, "NO-TOUCH")) && (is(state, "ON") || is(state, "OFF")) =>
        {
            Ok(Reply::OK)
        }
        _ => {
            let what = String::from_utf8_lossy(what);
            refused(format!("ERR unknown subcommand '{what}'. Try CLIENT HELP."))
        }
    }
}

fn kill(caller: &Caller, arguments: &[Bytes]) -> Done {
    let all = caller.node.clients.all();
    if let [address] = arguments {
        return match all.iter().find(|client| client.peer.to_string().as_bytes() == &**address) {
            Some(client) => {
                client.ending.notify_one();
                Ok(Reply::OK)
            }
            None => refused("ERR No such client"),
        };
    }
    let (filters, []) = arguments.as_chunks::<2>() else { return syntax() };
    let mut skips_own = true;
    for [filter, value] in filters {
        match () {
            () if is(filter, "SKIPME") => skips_own = is(value, "yes"),
            () if is(filter, "ID") && integer(value).is_err() => {
                return refused("ERR client-id should be greater than 0");
            }
            () if ["ID", "ADDR", "LADDR", "TYPE", "USER"].iter().any(|known| is(filter, known)) => {}
            () => return syntax(),
        }
    }
    let is_meant = |client: &crate::clients::Client| {
        filters.iter().all(|[filter, value]| match () {
            () if is(filter, "ID") => client.id.to_string().as_bytes() == &**value,
            () if is(filter, "ADDR") => client.peer.to_string().as_bytes() == &**value,
            () if is(filter, "LADDR") => {
                client.line().contains(&format!("laddr={} ", String::from_utf8_lossy(value)))
            }
            () if is(filter, "USER") => is(value, "default"),
            () if is(filter, "TYPE") => is(value, "normal"),
            () => true,
        })
    };
    let own = caller.registered.client.id;
    let meant = all.iter().filter(|client| is_meant(client) && !(skips_own && client.id == own));
    let count = meant.inspect(|client| client.ending.notify_one()).count();
    Ok(Reply::count(count))
}

fn described(entry: &Entry) -> Reply {
    let flag = match entry.effect {
        Effect::Reads => "readonly",
        Effect::Writes | Effect::Waits => "write",
    };
    let (first, last, step) = entry.keys;
    Reply::Array(vec![
        Reply::text(entry.name),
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

fn commands(arguments: &[Bytes]) -> Done {
    match arguments {
        [] => Ok(Reply::Array(COMMANDS.iter().map(described).collect())),
        [what] if is(what, "COUNT") => Ok(Reply::count(COMMANDS.len() + OTHERS.len())),
        [what] if is(what, "LIST") => {
            let all = COMMANDS.iter().map(|entry| entry.name).chain(OTHERS.iter().copied());
            Ok(Reply::Array(all.map(Reply::text).collect()))
        }
        [what, names @ ..] if is(what, "INFO") => {
            let told = |name: &Bytes| find(name).map_or(Reply::NoArray, described);
            Ok(Reply::Array(names.iter().map(told).collect()))
        }
        // Callers show less help without.
        [what, ..] if is(what, "DOCS") => Ok(Reply::Map(Vec::new())),
        [what, name, rest @ ..] if is(what, "GETKEYS") => match find(name).map(|entry| entry.keys_of(rest)) {
            None => refused("ERR Invalid command specified"),
            Some(keys) if keys.is_empty() => refused("ERR The command has no key arguments"),
            Some(keys) => Ok(Reply::bulks(keys.into_iter().cloned())),
        },
        [what, ..] => {
            let what = String::from_utf8_lossy(what);
            refused(format!("ERR unknown subcommand '{what}'. Try COMMAND HELP."))
        }
    }
}

fn config(caller: &Caller, arguments: &[Bytes]) -> Done {
    match arguments {
        [what, patterns @ ..] if is(what, "GET") && !patterns.is_empty() => {
            patterns.iter().try_for_each(|pattern| check_pattern(pattern))?;
            let wanted = |name: &str| {
                patterns.iter().any(|pattern| matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
            };
            let found = SETTINGS.into_iter().filter(|(name, _)| wanted(name));
            Ok(Reply::Map(found.map(|(name, value)| (word(name), word(value))).collect()))
        }
        [what] if is(what, "RESETSTAT") => {
            caller.node.clients.commands.store(0, Relaxed);
            Ok(Reply::OK)
        }
        [what, ..] if is(what, "SET") || is(what, "REWRITE") => {
            refused("ERR settings are those of flotilla's nodes: see `flotilla server --sample-config`")
        }
        [what, ..] => {
            let what = String::from_utf8_lossy(what);
            refused(format!(
                "ERR unknown subcommand or wrong number of arguments for '{what}'. Try CONFIG HELP."
            ))
        }
        [] => syntax(),
    }
}

async fn info(caller: &Caller, sections: &[Bytes]) -> String {
    let node = &caller.node;
    let wants = |section: &str| {
        sections.is_empty()
            || sections
                .iter()
                .any(|wanted| ["all", "default", "everything", section].iter().any(|known| is(wanted, known)))
    };
    let mut text = String::new();
    let mut add = |section: &str, lines: &[(&str, String)]| {
        if wants(&section.to_lowercase()) {
            write!(text, "{}# {section}\r\n", if text.is_empty() { "" } else { "\r\n" })
                .and_then(|()| lines.iter().try_for_each(|(name, value)| write!(text, "{name}:{value}\r\n")))
                .expect("text can be written to a string");
        }
    };
    let up = node.since.elapsed().as_secs();
    add(
        "Server",
        &[
            ("redis_version", VERSION.into()),
            ("redis_mode", "standalone".into()),
            ("os", std::env::consts::OS.into()),
            ("arch_bits", usize::BITS.to_string()),
            ("process_id", std::process::id().to_string()),
            ("run_id", format!("{:040x}", node.host.node().0)),
            ("tcp_port", caller.registered.client.port().to_string()),
            ("uptime_in_seconds", up.to_string()),
            ("uptime_in_days", (up / 86_400).to_string()),
        ],
    );
    add(
        "Clients",
        &[
            ("connected_clients", node.clients.all().len().to_string()),
            ("maxclients", "10000".into()),
            ("blocked_clients", "0".into()),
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
    add("Stats", &[("total_commands_processed", node.clients.commands.load(Relaxed).to_string())]);
    add("Replication", &[("role", "master".into()), ("connected_slaves", "0".into())]);
    add("Cluster", &[("cluster_enabled", "0".into())]);
    // To count all keys takes as long as there are some: who asks for everything does not mean that.
    if sections.iter().any(|wanted| is(wanted, "keyspace") || is(wanted, "everything")) {
        let mut lines = Vec::new();
        for (db, keys) in (0..DATABASES).zip(&node.engine.store.all(&node.host)) {
            if let Ok(keys @ 1..) = crate::walk::count(keys).await {
                lines.push((format!("db{db}"), format!("keys={keys},expires=0,avg_ttl=0")));
            }
        }
        let lines: Vec<(&str, String)> =
            lines.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        add("Keyspace", &lines);
    }
    text
}

//! `CONFIG`. Only the slow log's settings can change, for one node and until it restarts.

use crate::node::RedisNodeState;
use bytes::Bytes;
use service_bus::matches;
use service_keyspace::{
    CommandError, CommandResult, Reply, check_pattern, invalid_subcommand_error, is_keyword, parse_integer,
    reject_command, syntax_error,
};
use std::sync::atomic::Ordering::Relaxed;

/// The fixed settings that clients read with `CONFIG GET`.
const SETTINGS: [(&str, &str); 10] = [
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("databases", "16"),
    ("list-max-listpack-size", "128"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("notify-keyspace-events", ""),
    ("proto-max-bulk-len", "16777216"),
    ("save", ""),
    ("timeout", "0"),
];

const SETTINGS_ARE_FIXED: &str =
    "ERR settings are those of flotilla's nodes: see `flotilla server --sample-config`";

/// The subcommands other than `SET`.
pub(crate) fn execute(node: &RedisNodeState, arguments: &[Bytes]) -> CommandResult {
    match arguments {
        [what, patterns @ ..] if is_keyword(what, "GET") && !patterns.is_empty() => {
            patterns.iter().try_for_each(|pattern| check_pattern(pattern))?;
            let wanted = |name: &str| {
                patterns.iter().any(|pattern| matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
            };
            let fixed = SETTINGS.map(|(name, value)| (name, value.to_owned()));
            let slow_log = node.slow_log.settings().map(|(name, value)| (name, value.to_string()));
            let found = fixed.into_iter().chain(slow_log).filter(|(name, _)| wanted(name));
            Ok(Reply::Map(
                found
                    .map(|(name, value)| (Reply::bulk_from_text(name), Reply::bulk_from_text(value)))
                    .collect(),
            ))
        }
        [what] if is_keyword(what, "RESETSTAT") => {
            node.clients.commands.store(0, Relaxed);
            Ok(Reply::OK)
        }
        [what, ..] if is_keyword(what, "REWRITE") => reject_command(SETTINGS_ARE_FIXED),
        [what, ..] => invalid_subcommand_error("CONFIG", what),
        [] => syntax_error(),
    }
}

/// `CONFIG SET`, which changes all settings or none.
pub(crate) fn set(node: &RedisNodeState, pairs: &[[Bytes; 2]]) -> CommandResult {
    let mut changes = Vec::new();
    for [name, value] in pairs {
        match (node.slow_log.find_setting(name), parse_integer(value)) {
            (Some((setting, range)), Ok(value)) if range.contains(&value) => changes.push((setting, value)),
            (Some((_, range)), _) => {
                let (name, (min, max)) = (name.escape_ascii(), range.into_inner());
                return reject_command(format!("ERR CONFIG SET failed: {name} must be from {min} to {max}"));
            }
            (None, _) => reject_config_change(name, value)?,
        }
    }
    changes.into_iter().for_each(|(setting, value)| setting.store(value, Relaxed));
    Ok(Reply::OK)
}

/// A fixed setting accepts only the value that it has already.
fn reject_config_change(name: &[u8], value: &[u8]) -> Result<(), CommandError> {
    if SETTINGS.iter().any(|(known, current)| is_keyword(name, known) && is_keyword(value, current)) {
        Ok(())
    } else if is_keyword(name, "notify-keyspace-events") {
        reject_command(
            "ERR CONFIG SET failed: flotilla does not send keyspace notifications (notify-keyspace-events)",
        )
    } else {
        reject_command(SETTINGS_ARE_FIXED)
    }
}

//! Suggests flotilla's names for commands and flags known from other programs. clap's own suggestions go by spelling and
//! would offer `get` for `set`. These words are not aliases: using one is still an error.

use crate::suggestion::closest_match;
use clap::ArgMatches;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use service_cli::{escape, terminal};
use std::ffi::OsString;

/// The parent command, the foreign words, and our equivalents.
const COMMANDS: [(&str, &[&str], &[&str]); 61] = [
    ("", &["start", "up", "launch"], &["dev", "server"]),
    ("", &["serve", "daemon", "agent", "join"], &["server"]),
    ("", &["get", "read"], &["kv get"]),
    ("", &["put", "set", "write"], &["kv put"]),
    ("", &["del", "delete", "rm"], &["kv del"]),
    ("", &["scan", "list", "ls", "keys"], &["kv scan"]),
    ("", &["import", "load"], &["kv import"]),
    ("", &["export", "dump"], &["kv export"]),
    ("", &["snapshot", "save"], &["backup"]),
    ("", &["info", "health", "ps", "cluster"], &["status"]),
    ("", &["diagnose", "verify"], &["doctor"]),
    ("", &["demo", "demos", "simulate"], &["lab"]),
    ("", &["learn", "tutorial"], &["lab learn"]),
    ("", &["raft"], &["lab raft"]),
    ("lab", &["list", "ls"], &["lab"]),
    ("", &["nodes", "member", "members"], &["node list"]),
    ("", &["groups"], &["group"]),
    ("", &["shards"], &["shard map"]),
    ("", &["tokens", "auth", "acl", "login"], &["token list"]),
    ("token", &["new", "add"], &["token create"]),
    ("token", &["delete", "del", "rm", "remove"], &["token revoke"]),
    ("", &["config", "init"], &["server --sample-config"]),
    ("", &["version"], &["--version"]),
    ("kv", &["set", "write", "update", "create"], &["kv put"]),
    ("kv", &["list", "ls", "keys", "range"], &["kv scan"]),
    ("kv", &["delete", "rm", "remove", "unset"], &["kv del"]),
    ("kv", &["read", "cat", "show"], &["kv get"]),
    ("kv", &["load", "restore"], &["kv import"]),
    ("kv", &["dump", "save", "backup"], &["kv export"]),
    ("kv", &["transaction", "multi"], &["kv txn"]),
    ("kv", &["rpush", "push", "enqueue"], &["kv next"]),
    ("", &["lease"], &["kv lease"]),
    ("shard", &["ls", "show", "status"], &["shard list", "shard map"]),
    ("shard", &["balance"], &["shard rebalance"]),
    ("shard", &["abort", "stop"], &["shard cancel"]),
    ("group", &["create", "new"], &["group add"]),
    ("group", &["delete", "del", "rm"], &["group remove"]),
    ("group", &["list", "ls", "show"], &["status"]),
    ("", &["spaces", "namespace", "bucket"], &["space list"]),
    ("space", &["create", "new"], &["space add"]),
    ("space", &["delete", "del", "rm", "drop"], &["space remove"]),
    ("node", &["ls", "show", "status"], &["node list"]),
    ("node", &["add", "join"], &["server --join"]),
    ("node", &["delete", "del", "rm", "forget"], &["node remove"]),
    ("node", &["evict", "cordon"], &["node drain"]),
    ("", &["upload", "download", "cp"], &["file put", "file get"]),
    ("", &["send", "receive"], &["file send", "file receive"]),
    ("file", &["upload", "mb"], &["file put"]),
    ("file", &["download", "cat"], &["file get"]),
    ("file", &["cp", "copy", "sync"], &["file put", "file get"]),
    ("file", &["list", "stat"], &["file ls"]),
    ("file", &["delete", "del", "remove", "rb"], &["file rm"]),
    ("bench", &["run", "put", "get"], &["bench load"]),
    ("", &["tail", "grep", "journal"], &["logs"]),
    ("", &["logger"], &["send-logs"]),
    ("", &["query", "promql"], &["metrics query"]),
    ("", &["alert", "alerts", "rules"], &["metrics alert list"]),
    ("metrics", &["rule", "rules", "alerts"], &["metrics alert list"]),
    ("metrics", &["scrape", "targets"], &["metrics target list"]),
    ("metrics", &["create", "new", "put"], &["metrics alert add", "metrics target add"]),
    ("metrics", &["delete", "del"], &["metrics alert remove", "metrics target remove"]),
];

/// Whether the command is `server`, the foreign flags, and our equivalent.
const FLAGS: [(bool, &[&str], &str); 7] = [
    (false, &["--endpoints", "--host", "--addr", "--address", "--server", "--seeds", "--url"], "--nodes"),
    (true, &["--port", "--listen", "--http", "--client-listen", "--listen-client-urls"], "--http-listen"),
    (true, &["--peer", "--peer-port", "--raft-listen", "--listen-peer-urls"], "--peer-listen"),
    (true, &["--id", "--name", "--node-id"], "--node"),
    (true, &["--dir", "--data-dir", "--path"], "--data"),
    (true, &["--seed", "--seeds", "--nodes", "--peers"], "--join"),
    (true, &["--initial-cluster"], "--members"),
];

/// Foreign flags that mean `--log`.
const LOG_FLAGS: [&str; 6] = ["--verbose", "--quiet", "--debug", "--log-level", "--loglevel", "-q"];

/// Parses the command line, or exits with an error and suggestions.
pub(crate) fn parse_command_line(mut top: clap::Command, arguments: Vec<OsString>) -> ArgMatches {
    let arguments = rewrite_help_topic(arguments);
    top.try_get_matches_from_mut(&arguments).unwrap_or_else(|mut error| {
        let words: Vec<&str> = arguments.iter().skip(1).filter_map(|argument| argument.to_str()).collect();
        add_suggestions(&mut error, &words, &top);
        // clap would repeat the argument as it is, and a script may have taken it from another user's data.
        if error.use_stderr()
            && arguments.iter().any(|argument| argument.to_string_lossy().contains(escape::is_control))
        {
            terminal::print_stderr(&error.render().to_string());
            std::process::exit(error.exit_code());
        }
        error.exit()
    })
}

/// `--help kv get` asks for the help of `kv get`.
fn rewrite_help_topic(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let asks = arguments.get(1).is_some_and(|first| first == "--help" || first == "-h");
    let has_topic =
        arguments.get(2).and_then(|topic| topic.to_str()).is_some_and(|topic| !topic.starts_with('-'));
    if asks && has_topic {
        arguments[1] = "help".into();
    }
    arguments
}

/// Adds our name for the unknown word to the error, or the closest command of `top`.
fn add_suggestions(error: &mut clap::Error, words: &[&str], top: &clap::Command) {
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        _ => return,
    };
    let Some(ContextValue::String(word)) = error.get(unknown).cloned() else { return };
    if unknown == ContextKind::InvalidArg {
        if let Some(flag) = suggest_flag(&word, words) {
            error.remove(ContextKind::Suggested);
            error.insert(ContextKind::SuggestedArg, ContextValue::String(flag.to_owned()));
        }
    } else if let Some(commands) = suggest_commands(&word, words) {
        error.remove(ContextKind::SuggestedSubcommand);
        let commands: Vec<String> = commands.iter().map(|command| format!("'flotilla {command}'")).collect();
        let tip = StyledStr::from(format!("that is {} here", commands.join(" or ")));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
    } else if error.get(ContextKind::SuggestedSubcommand).is_none() {
        // clap misses transposed letters in short words.
        let of = top.find_subcommand(expected_parent_command(&word, words)).unwrap_or(top);
        if let Some(near) = closest_match(&word, of.get_subcommands().map(clap::Command::get_name)) {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(near.to_owned()));
        }
    }
}

/// The command of which `word` should be a subcommand; empty for the first one.
fn expected_parent_command<'a>(word: &str, words: &[&'a str]) -> &'a str {
    let is_parent = |word: &&str| COMMANDS.iter().any(|(parent, ..)| parent == word);
    words.iter().copied().take_while(|before| *before != word).find(is_parent).unwrap_or_default()
}

fn suggest_commands(word: &str, words: &[&str]) -> Option<&'static [&'static str]> {
    let parent = expected_parent_command(word, words);
    let known = COMMANDS.iter().find(|(of, known, _)| *of == parent && known.contains(&word));
    known.map(|(_, _, ours)| *ours)
}

fn suggest_flag(word: &str, words: &[&str]) -> Option<&'static str> {
    if LOG_FLAGS.contains(&word) {
        return Some("--log");
    }
    let of_server = words.contains(&"server");
    let known = FLAGS.iter().find(|(server, known, _)| *server == of_server && known.contains(&word));
    known.filter(|_| !words.contains(&"dev")).map(|(_, _, ours)| *ours)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn top() -> clap::Command {
        crate::help::root_command(&crate::all_commands())
    }

    fn told(line: &str) -> String {
        let arguments = rewrite_help_topic(line.split(' ').map(OsString::from).collect());
        let mut error = top().try_get_matches_from(&arguments).expect_err(line);
        let words: Vec<&str> = line.split(' ').skip(1).collect();
        add_suggestions(&mut error, &words, &top());
        error.to_string()
    }

    /// Other programs' words and typos lead to the intended command or flag.
    #[test]
    fn words_lead_to_ours() {
        for (line, ours) in [
            ("flotilla kv delete k", "'flotilla kv del'"),
            ("flotilla kv rm k", "'flotilla kv del'"),
            ("flotilla kv set k v", "'flotilla kv put'"),
            ("flotilla kv --nodes a:1 ls", "'flotilla kv scan'"),
            ("flotilla kv list", "'flotilla kv scan'"),
            ("flotilla kv gte k", "'get'"),
            ("flotilla set k v", "'flotilla kv put'"),
            ("flotilla start", "'flotilla server'"),
            ("flotilla start", "'flotilla dev'"),
            ("flotilla serve", "'flotilla server'"),
            ("flotilla stauts", "'status'"),
            ("flotilla help serve", "server"),
            ("flotilla --help srever", "server"),
            ("flotilla node rm 2", "'flotilla node remove'"),
            ("flotilla kv get --node a:1 k", "'--nodes'"),
            ("flotilla kv get k --endpoints a:1", "'--nodes'"),
            ("flotilla status --node a:1", "'--nodes'"),
            ("flotilla server --data-dir d", "'--data'"),
            ("flotilla server --port 1", "'--http-listen'"),
            ("flotilla kv --verbose get k", "'--log'"),
            ("flotilla metrics alert delete busy", "'flotilla metrics alert remove'"),
        ] {
            let told = told(line);
            assert!(told.contains(ours), "{line}: {told}");
        }
    }

    /// Every suggested command exists, and no foreign word shadows one of ours.
    #[test]
    fn what_is_proposed_exists() {
        let top = top();
        for (parent, words, ours) in COMMANDS {
            let of = if parent.is_empty() { Some(&top) } else { top.find_subcommand(parent) };
            let of = of.expect(parent);
            assert!(words.iter().all(|word| of.find_subcommand(word).is_none()), "{parent} {words:?}");
            for ours in ours {
                let mut at = &top;
                for word in ours.split(' ').take_while(|word| !word.starts_with('-')) {
                    at = at.find_subcommand(word).expect(ours);
                }
            }
        }
    }

    /// Every way to ask for a command's help works.
    #[test]
    fn help_has_topics() {
        for line in [
            "flotilla help kv",
            "flotilla --help kv",
            "flotilla -h kv",
            "flotilla kv help",
            "flotilla kv --help",
        ] {
            assert!(told(line).contains("Read and write keys"), "{line}");
        }
    }
}

//! The commands that do not operate on one key's data. The endpoint executes them itself.

use service_keyspace::{is_keyword, matches_arity};

/// Each command's name, its arity, and its flags in `COMMAND INFO`.
pub(crate) const SERVER_COMMANDS: &[(&str, i32, &str)] = &[
    ("auth", -2, "noscript no_auth"),
    ("bgrewriteaof", 1, "admin noscript"),
    ("bgsave", -1, "admin noscript"),
    ("client", -2, "noscript"),
    ("command", -1, ""),
    ("config", -2, "admin noscript"),
    ("dbsize", 1, "readonly"),
    ("discard", 1, "noscript"),
    ("echo", 2, ""),
    ("evalsha", -3, "write noscript"),
    ("evalsha_ro", -3, "readonly noscript"),
    ("exec", 1, "noscript"),
    ("flushall", -1, "write"),
    ("flushdb", -1, "write"),
    ("hello", -1, "noscript no_auth"),
    ("info", -1, ""),
    ("keys", 2, "readonly"),
    ("lastsave", 1, ""),
    ("lolwut", -1, "readonly"),
    ("multi", 1, "noscript"),
    ("ping", -1, ""),
    ("psubscribe", -2, "pubsub noscript"),
    ("publish", 3, "pubsub"),
    ("pubsub", -2, "pubsub"),
    ("punsubscribe", -1, "pubsub noscript"),
    ("quit", -1, "noscript no_auth"),
    ("randomkey", 1, "readonly"),
    ("reset", 1, "noscript"),
    ("role", 1, "noscript"),
    ("save", 1, "admin noscript"),
    ("scan", -2, "readonly"),
    ("script", -2, "noscript"),
    ("select", 2, ""),
    ("sentinel", -2, "admin noscript"),
    ("slowlog", -2, "admin"),
    ("spublish", 3, "pubsub"),
    ("ssubscribe", -2, "pubsub noscript"),
    ("subscribe", -2, "pubsub noscript"),
    ("sunsubscribe", -1, "pubsub noscript"),
    ("time", 1, ""),
    ("unsubscribe", -1, "pubsub noscript"),
    ("unwatch", 1, "noscript"),
    ("wait", 3, "noscript"),
    ("watch", -2, "noscript"),
];

pub(crate) fn is_server_command(name: &[u8]) -> bool {
    find_server_command(name).is_some()
}

pub(crate) fn find_server_command(name: &[u8]) -> Option<&'static str> {
    SERVER_COMMANDS.iter().map(|(known, ..)| *known).find(|known| is_keyword(name, known))
}

/// Whether a lower-case command of [`SERVER_COMMANDS`] accepts this many words, including its name.
pub(crate) fn accepts_word_count(name: &str, count: usize) -> bool {
    SERVER_COMMANDS.iter().any(|(known, arity, _)| *known == name && matches_arity(*arity, count))
}

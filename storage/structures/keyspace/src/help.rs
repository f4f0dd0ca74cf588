//! The replies to `HELP` subcommands.

use crate::arguments::is_keyword;
use crate::reply::Reply;
use bytes::Bytes;

pub(crate) const OBJECT: &[(&str, &str)] = &[
    ("ENCODING <key>", "The encoding that Redis would use for the value."),
    ("IDLETIME <key>", "Always 0."),
    ("REFCOUNT <key>", "Always 1."),
];

pub(crate) const XGROUP: &[(&str, &str)] = &[
    ("CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]", "Add a group that reads after this ID."),
    ("CREATECONSUMER <key> <group> <consumer>", "Add a consumer."),
    ("DELCONSUMER <key> <group> <consumer>", "Delete a consumer and its pending entries."),
    ("DESTROY <key> <group>", "Delete a group."),
    ("SETID <key> <group> <id|$> [ENTRIESREAD <count>]", "Make a group read after this ID."),
];

pub(crate) const XINFO: &[(&str, &str)] = &[
    ("CONSUMERS <key> <group>", "Describe a group's consumers."),
    ("GROUPS <key>", "Describe a stream's groups."),
    ("STREAM <key> [FULL [COUNT <count>]]", "Describe a stream."),
];

/// Whether a command's only argument is `HELP`.
pub fn is_help_request(arguments: &[Bytes]) -> bool {
    matches!(arguments, [word] if is_keyword(word, "HELP"))
}

/// Lists the syntax and the purpose of each subcommand, in Redis' layout.
pub fn help_reply(command: &str, subcommands: &[(&str, &str)]) -> Reply {
    let mut lines = vec![format!("{command} <subcommand> [<arg> ...]. Subcommands are:")];
    for (syntax, purpose) in subcommands.iter().chain(&[("HELP", "Print this help.")]) {
        lines.extend([(*syntax).to_owned(), format!("    {purpose}")]);
    }
    Reply::Array(lines.into_iter().map(|line| Reply::Simple(line.into())).collect())
}

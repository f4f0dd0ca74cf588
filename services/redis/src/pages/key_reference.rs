//! What the list of keys and a key's page share: how URLs, commands and tables name and describe a key.

use crate::activity::preview;
use crate::node::RedisNodeState;
use crate::redis_cli::RedisCli;
use client::Client;
use common::hex;
use common::units::{format_bytes, format_duration_ms};
use serde_json::json;
use service_host::html::{ActionForm, url_encode};
use service_host::{Caller, ConsolePageRequest, PageNotFound, PermissionTarget, Right};
use service_keyspace::KeySummary;

pub(super) const PAGE_PATH: &str = "/keys/redis-keys";

const KEY_LETTERS_MAX: usize = 100;

/// A longer key does not fit into a URL.
const LINKED_KEY_BYTES_MAX: usize = 2_000;

/// A key of a database.
#[derive(Clone, Copy)]
pub(super) struct KeyReference<'a> {
    pub(super) db: u16,
    pub(super) key: &'a [u8],
}

impl KeyReference<'_> {
    pub(super) fn name(self) -> String {
        if self.key.is_empty() { "\"\"".to_owned() } else { preview(self.key, KEY_LETTERS_MAX) }
    }

    /// The key's page, unless the key is too long.
    pub(super) fn url(self) -> Option<String> {
        (self.key.len() <= LINKED_KEY_BYTES_MAX).then(|| match str::from_utf8(self.key) {
            Ok(text) => format!("{}&key={}", database_url(self.db), url_encode(text)),
            Err(_) => format!("{}&hex={}", database_url(self.db), hex::encode(self.key)),
        })
    }

    pub(super) fn delete_action(self, cli: &RedisCli, caller: &Caller) -> ActionForm {
        let db = self.db.to_string();
        let action = ActionForm::new("Delete", "POST", "/v1/redis/delete-key")
            .title(format!("Delete the key {}", self.name()))
            .destructive(format!("Its whole value is deleted from database {db}."))
            .requires(caller, Right::Write, PermissionTarget::Service("redis"));
        match str::from_utf8(self.key).ok().filter(|text| !text.contains(char::is_control)) {
            Some(text) => action
                .json(json!({"db": self.db, "key": text}))
                .command_line(cli.command(&["-n", &db, "del", text])),
            None => action
                .json(json!({"db": self.db, "key": hex::encode(self.key), "hex": true}))
                .command_line(cli.command(&[
                    "-n",
                    &db,
                    "--quoted-input",
                    "del",
                    &format!("\"{}\"", self.key.escape_ascii()),
                ])),
        }
    }
}

pub(super) fn database_url(db: u16) -> String {
    format!("{PAGE_PATH}?db={db}")
}

/// The database that the parameter `db` names, with its client.
pub(super) fn requested_database(
    node: &RedisNodeState,
    request: &ConsolePageRequest,
) -> Result<(u16, Client), PageNotFound> {
    let text = request.query.get("db").map_or("0", String::as_str);
    let found = text.parse().ok().and_then(|db| Some((db, node.browsing_client(db)?)));
    found.ok_or_else(|| PageNotFound::new(format!("database {text} does not exist")))
}

pub(super) fn format_size(summary: &KeySummary) -> String {
    let (one, several) = match summary.type_name {
        "string" => return format_bytes(summary.size),
        "hash" => ("field", "fields"),
        "list" => ("element", "elements"),
        "stream" => ("entry", "entries"),
        _ => ("member", "members"),
    };
    format!("{} {}", summary.size, if summary.size == 1 { one } else { several })
}

pub(super) fn format_ttl(summary: &KeySummary) -> String {
    summary.ttl_ms.map_or("none".to_owned(), format_duration_ms)
}

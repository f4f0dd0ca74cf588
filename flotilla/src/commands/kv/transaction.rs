//! `flotilla kv txn`: runs a transaction given in the HTTP API's JSON.

use super::single::{ValueSourceArgs, record_json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Client, LeaseId, Revision, Transaction, Version, WritePrecondition};
use key_files::KeyValueLineJson;
use serde::Deserialize;
use serde_json::json;
use service_cli::Failure;
use service_cli::output::{OutputFormat, escape_field, write_bytes, write_line};
use std::time::Duration;

pub(super) const ABOUT: &str = "Run a transaction

It applies atomically to any keys of any spaces. Give it in JSON, as a POST to /v1/txn takes it:

  flotilla kv txn '{\"if\":[{\"key\":\"owner\",\"exists\":false}],\"then\":[{\"op\":\"put\",\"key\":\"owner\",\"value\":\"me\"}],
                   \"else\":[{\"op\":\"get\",\"key\":\"owner\"}]}'

A condition has exists, value, or version; an action is a get, a put (optionally with a lease or a ttl in milliseconds)
or a delete. Each get prints the key, a tab and its value. If the conditions do not hold, the exit code is 4
unless \"else\" says what to do.";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TxnInputJson {
    #[serde(default)]
    leases: Vec<u64>,
    #[serde(default, rename = "if")]
    conditions: Vec<TxnConditionJson>,
    #[serde(default)]
    then: Vec<TxnActionJson>,
    #[serde(rename = "else")]
    otherwise: Option<Vec<TxnActionJson>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TxnConditionJson {
    key: String,
    space: Option<String>,
    exists: Option<bool>,
    value: Option<String>,
    version: Option<u64>,
    revision: Option<u64>,
    #[serde(default)]
    b64: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TxnActionJson {
    op: TxnActionKind,
    key: String,
    space: Option<String>,
    value: Option<String>,
    lease: Option<u64>,
    ttl: Option<u64>,
    #[serde(default)]
    b64: bool,
}

#[derive(Clone, Copy, Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum TxnActionKind {
    Get,
    Put,
    Delete,
}

fn invalid_transaction(why: impl std::fmt::Display) -> Failure {
    Failure::Usage(format!("the transaction is not as expected: {why}"))
}

fn decode_field(text: &str, b64: bool) -> Result<Vec<u8>, Failure> {
    if b64 { STANDARD.decode(text).map_err(invalid_transaction) } else { Ok(text.into()) }
}

impl TxnConditionJson {
    fn add_condition_to(&self, transaction: Transaction) -> Result<Transaction, Failure> {
        let key = decode_field(&self.key, self.b64)?;
        let expect = match (self.exists, &self.value, self.version, self.revision) {
            (Some(true), None, None, None) => WritePrecondition::Present,
            (Some(false), None, None, None) | (None, None, Some(0), None) => WritePrecondition::Absent,
            (None, None, Some(version), None) => WritePrecondition::Version(Version(version)),
            (None, None, Some(version), Some(revision)) => {
                WritePrecondition::Exactly { version: Version(version), revision: Revision(revision) }
            }
            (None, Some(value), None, None) => {
                return Ok(transaction.when_value(key, decode_field(value, self.b64)?));
            }
            _ => return Err(invalid_transaction("a condition has one of exists, value and version")),
        };
        Ok(transaction.when(key, expect))
    }
}

impl TxnActionJson {
    fn add_to_transaction(&self, transaction: Transaction) -> Result<Transaction, Failure> {
        let key = decode_field(&self.key, self.b64)?;
        let value = self.value.as_deref().map(|value| decode_field(value, self.b64)).transpose()?;
        Ok(match (self.op, value, self.lease, self.ttl) {
            (TxnActionKind::Get, None, None, None) => transaction.get(key),
            (TxnActionKind::Delete, None, None, None) => transaction.delete(key),
            (TxnActionKind::Put, Some(value), None, None) => transaction.put(key, value),
            (TxnActionKind::Put, Some(value), Some(lease), None) => {
                transaction.put_leased(key, value, LeaseId(lease))
            }
            (TxnActionKind::Put, Some(value), None, Some(ttl)) => {
                transaction.put_for(key, value, Duration::from_millis(ttl))
            }
            _ => {
                return Err(invalid_transaction(
                    "put has a value, and optionally a lease or a ttl; other actions have only a key",
                ));
            }
        })
    }
}

pub(super) async fn run(
    client: &Client,
    output: OutputFormat,
    (space, text): (&str, ValueSourceArgs),
) -> Result<(), Failure> {
    let input: TxnInputJson =
        serde_json::from_slice(&text.read_value().await?).map_err(invalid_transaction)?;
    let in_space =
        |transaction: Transaction, of: &Option<String>| transaction.space(of.as_deref().unwrap_or(space));
    let mut transaction =
        input.leases.iter().fold(client.transaction(), |all, lease| all.while_alive(LeaseId(*lease)));
    for condition in &input.conditions {
        transaction = condition.add_condition_to(in_space(transaction, &condition.space))?;
    }
    for action in &input.then {
        transaction = action.add_to_transaction(in_space(transaction, &action.space))?;
    }
    transaction = transaction.otherwise();
    for action in input.otherwise.iter().flatten() {
        transaction = action.add_to_transaction(in_space(transaction, &action.space))?;
    }
    let done = transaction.commit().await?;
    let none = Vec::new();
    let actions = if done.held { &input.then } else { input.otherwise.as_ref().unwrap_or(&none) };
    if output == OutputFormat::Json {
        write_line(&json!({"held": done.held}).to_string())?;
    }
    for (action, found) in
        actions.iter().zip(&done.results).filter(|(action, _)| action.op == TxnActionKind::Get)
    {
        let key = decode_field(&action.key, action.b64)?;
        match (output, found) {
            (OutputFormat::Text, Some(found)) => {
                write_bytes(&[&escape_field(&key)[..], b"\t", &escape_field(&found.bytes), b"\n"].concat())?;
            }
            (OutputFormat::Text, None) => {}
            (OutputFormat::Json, Some(found)) => {
                write_line(&record_json(&key, &found.bytes, found.version, found.revision).to_string())?;
            }
            (OutputFormat::Json, None) => {
                let KeyValueLineJson { key, b64, .. } = KeyValueLineJson::new(&key, b"");
                write_line(&json!({"key": key, "b64": b64, "version": 0}).to_string())?;
            }
        }
    }
    if done.held || input.otherwise.is_some() { Ok(()) } else { Err(Failure::NotHeld) }
}

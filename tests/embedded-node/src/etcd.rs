//! A client of etcd's JSON gateway. Its messages have keys and values as text, and numbers as numbers.

use crate::http_client;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::time::Duration;
use test_support::{TEST_TIMEOUT, in_time, until_some};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;

const BYTES_FIELDS: [&str; 5] = ["key", "keys", "value", "range_end", "name"];

/// One node's endpoint.
#[derive(Clone)]
pub struct Gateway {
    pub address: String,
    pub token: Option<String>,
}

/// One change, as a watcher gets it. A deletion has no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub revision: u64,
    pub key: String,
    pub value: Option<String>,
    pub previous: Option<String>,
}

/// With the chunks of the message that has begun.
pub struct WatchStream(Lines<BufReader<TcpStream>>, String);

impl Gateway {
    /// The status and the text for a request that is sent as it is; `line` is like `GET /health`.
    pub async fn http(&self, line: &str, body: &str) -> (u16, String) {
        http_client::fetch(http_client::request(&self.address, line, self.token.as_deref()), body).await
    }

    /// The response, or the error's body; that is `null` if there is none in time.
    pub async fn try_call(&self, method: &str, request: Value, timeout: Duration) -> Result<Value, Value> {
        let sending =
            http_client::request(&self.address, &format!("POST /v3/{method}"), self.token.as_deref())
                .timeout(timeout);
        let response = sending.body(encode(request).to_string()).send().await.map_err(|_| Value::Null)?;
        let is_success = response.status().is_success();
        let body =
            decode(serde_json::from_slice(&response.bytes().await.map_err(|_| Value::Null)?).expect("JSON"));
        if is_success { Ok(body) } else { Err(body) }
    }

    pub async fn call(&self, method: &str, request: Value) -> Value {
        self.try_call(method, request, TEST_TIMEOUT).await.unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    /// The gRPC code and the text of a call that must fail.
    pub async fn refusal(&self, method: &str, request: Value) -> (u64, String) {
        let error = self.try_call(method, request, TEST_TIMEOUT).await.expect_err("it is refused");
        (number(&error["code"]), text(&error["message"]))
    }

    /// Repeats a call that may be repeated, as it must be during an election.
    pub async fn retry(&self, method: &str, request: Value) -> Value {
        until_some(method, async || self.try_call(method, request.clone(), TEST_TIMEOUT).await.ok()).await
    }

    /// Returns its revision.
    pub async fn put(&self, key: &str, value: &str) -> u64 {
        revision(&self.call("kv/put", json!({"key": key, "value": value})).await)
    }

    /// Returns its revision.
    pub async fn delete(&self, key: &str) -> u64 {
        revision(&self.call("kv/deleterange", json!({"key": key})).await)
    }

    pub async fn compact(&self, revision: u64) {
        self.call("kv/compaction", json!({"revision": revision})).await;
    }

    /// The response with all keys, once the node serves.
    pub async fn read_all(&self) -> Value {
        self.retry("kv/range", all_keys()).await
    }

    /// Watches all keys with their previous values. `None` if the node fails before it has confirmed that.
    pub async fn try_watch(&self, from: u64, mut options: Value) -> Option<WatchStream> {
        let mut stream = self.open_watch_stream().await?;
        for (field, value) in
            [("key", json!("\0")), ("range_end", json!("\0")), ("start_revision", json!(from))]
        {
            options[field] = value;
        }
        options["prev_kv"] = true.into();
        stream.send(json!({"create_request": options})).await?;
        (stream.next().await?["created"] == true).then_some(stream)
    }

    pub async fn watch(&self, from: u64) -> WatchStream {
        until_some("the node serves", || self.try_watch(from, json!({}))).await
    }

    /// Reads `revisions` from `stream`. If that fails, it resumes here after the last event, as clients do. The error is the
    /// revision at which the history is compacted.
    pub async fn follow(
        &self,
        mut stream: WatchStream,
        revisions: RangeInclusive<u64>,
    ) -> Result<Vec<Event>, u64> {
        let (mut all, mut next) = (Vec::new(), *revisions.start());
        while next <= *revisions.end() {
            match in_time(stream.next()).await {
                None => stream = self.watch(next).await,
                Some(response) if response["canceled"] == true => {
                    return Err(number(&response["compact_revision"]));
                }
                Some(response) => {
                    for event in events(&response) {
                        assert_eq!(event.revision, next, "each revision has one event");
                        all.push(event);
                        next += 1;
                    }
                }
            }
        }
        Ok(all)
    }

    pub async fn open_watch_stream(&self) -> Option<WatchStream> {
        let mut socket = TcpStream::connect(&self.address).await.ok()?;
        socket.set_nodelay(true).expect("an open socket");
        let token =
            self.token.as_ref().map(|token| format!("authorization: {token}\r\n")).unwrap_or_default();
        let head = format!(
            "POST /v3/watch HTTP/1.1\r\nhost: 127.0.0.1\r\n{token}transfer-encoding: chunked\r\n\r\n"
        );
        socket.write_all(head.as_bytes()).await.ok()?;
        Some(WatchStream(BufReader::new(socket).lines(), String::new()))
    }
}

impl WatchStream {
    pub async fn send(&mut self, request: Value) -> Option<()> {
        let text = encode(request).to_string();
        self.0.get_mut().write_all(format!("{:x}\r\n{text}\r\n", text.len()).as_bytes()).await.ok()
    }

    pub async fn request_progress(&mut self) -> Option<()> {
        self.send(json!({"progress_request": {}})).await
    }

    /// The next response or error; `None` if the connection ends. Cancel-safe.
    pub async fn next_message(&mut self) -> Option<Value> {
        loop {
            let line = self.0.next_line().await.ok()??;
            if line.starts_with("HTTP/1.1") && !line.contains("200") {
                return None;
            }
            // A chunk starts at a message or a row. A message ends in a line break, and so does its last chunk.
            if line.starts_with(['{', ',', ']']) {
                self.1.push_str(&line);
            } else if line.is_empty() && !self.1.is_empty() {
                return serde_json::from_str(&std::mem::take(&mut self.1)).ok().map(decode);
            }
        }
    }

    /// `None` once the stream has failed.
    pub async fn next(&mut self) -> Option<Value> {
        Some(self.next_message().await?.get_mut("result")?.take())
    }

    pub async fn response(&mut self) -> Value {
        in_time(self.next()).await.expect("the stream is open")
    }

    /// The events up to those of revision `last`. No other response may come between them.
    pub async fn events_through(&mut self, last: u64) -> Vec<Event> {
        let mut all = Vec::<Event>::new();
        while all.last().is_none_or(|event| event.revision < last) {
            let response = self.response().await;
            assert!(response["events"].is_array(), "{response} after {} events", all.len());
            all.extend(events(&response));
        }
        all
    }

    /// Their revisions.
    pub async fn revisions_through(&mut self, last: u64) -> Vec<u64> {
        self.events_through(last).await.iter().map(|event| event.revision).collect()
    }
}

pub fn all_keys() -> Value {
    json!({"key": "\0", "range_end": "\0"})
}

pub fn revision(response: &Value) -> u64 {
    number(&response["header"]["revision"])
}

/// A field that is left out is 0.
pub fn number(field: &Value) -> u64 {
    field.as_u64().unwrap_or(0)
}

pub fn text(field: &Value) -> String {
    field.as_str().unwrap_or_default().to_owned()
}

pub fn list(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

pub fn events(response: &Value) -> Vec<Event> {
    let to_event = |event: &Value| Event {
        revision: number(&event["kv"]["mod_revision"]),
        key: text(&event["kv"]["key"]),
        value: (event["type"] != "DELETE").then(|| text(&event["kv"]["value"])),
        previous: event.get("prev_kv").map(|kv| text(&kv["value"])),
    };
    list(&response["events"]).iter().map(to_event).collect()
}

fn encode(message: Value) -> Value {
    map_strings(message, false, &|text, is_bytes| {
        if is_bytes { BASE64_STANDARD.encode(text) } else { text }.into()
    })
}

fn decode(message: Value) -> Value {
    map_strings(message, false, &|text, is_bytes| match is_bytes {
        true => String::from_utf8(BASE64_STANDARD.decode(text).expect("base64")).expect("text").into(),
        false => text.parse::<serde_json::Number>().map_or(text.into(), Value::Number),
    })
}

fn map_strings(json: Value, is_bytes: bool, convert: &dyn Fn(String, bool) -> Value) -> Value {
    match json {
        Value::String(text) => convert(text, is_bytes),
        Value::Array(items) => items.into_iter().map(|item| map_strings(item, is_bytes, convert)).collect(),
        Value::Object(fields) => {
            let converted = |(name, field): (String, Value)| {
                let is_bytes = BYTES_FIELDS.contains(&name.as_str());
                (name, map_strings(field, is_bytes, convert))
            };
            fields.into_iter().map(converted).collect()
        }
        other => other,
    }
}

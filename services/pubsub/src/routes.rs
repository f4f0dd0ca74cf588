//! `/v1/pubsub`: topics by HTTP.

use crate::ack::acknowledge;
use crate::log::extent;
use crate::request::Wanted;
use crate::setting::{Setting, applicable};
use crate::socket;
use crate::subscription::begin;
use crate::talk::Talk;
use crate::topics::{Published, Said, Topics};
use access::What;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};
use service_host::{Caller, Host, Problem, Right, Routes};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// How a message is published.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct How {
    reply: Option<String>,
    stamp: Option<String>,
    keep: Option<String>,
    /// Waits for an answer, at most for so many ms.
    wait: Option<u64>,
}

/// How somebody subscribes, or acknowledges.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Who {
    topic: String,
    group: Option<String>,
    r#as: Option<String>,
    from: Option<u64>,
    prefetch: Option<usize>,
    number: Option<u64>,
}

impl Who {
    fn wanted(self) -> Wanted {
        let Self { topic: name, group, r#as: subscriber, from, prefetch, .. } = self;
        Wanted { name, group, subscriber, from, prefetch, ends_when_slow: false }
    }
}

pub(crate) fn routes(topics: &Arc<Topics>) -> Routes {
    let with = || topics.clone();
    let (list, publish, last, set, unset) = (with(), with(), with(), with(), with());
    let (events, done, talk, known) = (with(), with(), with(), with());
    Routes::new()
        .get("/", Right::Read, move || all(list.clone()))
        .post("/topics/{topic}", Right::Write, move |path, how, body| {
            self::publish(publish.clone(), path, how, body)
        })
        .get("/topics/{topic}", Right::Read, move |Path(topic): Path<String>| async move {
            match last.last(&topic).await? {
                Some(payload) => Ok(payload),
                None => Err(Problem::not_found(format!("no message stays on {topic}"))),
            }
        })
        .put(
            "/settings/{topic}",
            Right::Write,
            move |Path(topic): Path<String>, Json(setting): Json<Setting>| async move {
                set.set(&topic, Some(&setting)).await.map(|()| StatusCode::NO_CONTENT)
            },
        )
        .get("/settings/{topic}", Right::Read, move |Path(topic): Path<String>| async move {
            match applicable(&known.settings.all().await?, &topic) {
                Some((name, setting)) if *name == topic => Ok(Json(setting.clone())),
                Some((pattern, _)) => Err(Problem::not_found(format!(
                    "{topic} has no setting of its own; that of {pattern} applies"
                ))),
                None => Err(Problem::not_found(format!("{topic} has no setting of its own"))),
            }
        })
        .delete("/settings/{topic}", Right::Write, move |Path(topic): Path<String>| async move {
            unset.set(&topic, None).await.map(|()| StatusCode::NO_CONTENT)
        })
        .get("/events", Right::Read, move |host, caller, who, headers| {
            hear(events.clone(), host, caller, who, headers)
        })
        .post("/acks", Right::Write, move |Query(who): Query<Who>| async move {
            if who.from.is_some() || who.prefetch.is_some() {
                return Err(Problem::bad_request(
                    "an acknowledgement takes no from or prefetch: leave them out",
                ));
            }
            let number =
                who.number.ok_or_else(|| Problem::bad_request("number must say which message is done"))?;
            acknowledge(&done, &who.wanted(), number).await
        })
        .get("/socket", Right::Write, move |State(host): State<Host>, upgrade: WebSocketUpgrade| async move {
            upgrade
                .max_message_size(socket::COMMAND_BYTES_MAX)
                .on_upgrade(move |socket| socket::talk(talk, host, socket))
        })
}

async fn all(topics: Arc<Topics>) -> Result<Json<Value>, Problem> {
    let kept = topics.kept().await?;
    let kept: Vec<Value> = kept
        .into_iter()
        .map(|(topic, count, bytes)| json!({"topic": topic, "messages": count, "bytes": bytes}))
        .collect();
    Ok(Json(json!({"kept": kept, "settings": topics.settings.all().await?})))
}

async fn publish(
    topics: Arc<Topics>,
    Path(topic): Path<String>,
    Query(how): Query<How>,
    payload: Bytes,
) -> Result<Response, Problem> {
    if let Some(wait) = how.wait {
        if how.reply.is_some() || how.stamp.is_some() || how.keep.is_some() {
            return Err(Problem::bad_request(
                "a request with wait takes no reply, stamp or keep: leave them out",
            ));
        }
        return Ok(topics.request(&topic, payload, Duration::from_millis(wait)).await?.into_response());
    }
    let stays = how.keep.is_some_and(|keep| keep != "false");
    let said = Said { topic, payload, reply: how.reply.unwrap_or_default(), stamp: how.stamp, stays };
    let published: Published = topics.publish(said).await?;
    Ok(Json(published).into_response())
}

async fn hear(
    topics: Arc<Topics>,
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Query(who): Query<Who>,
    headers: HeaderMap,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, Problem> {
    if who.number.is_some() {
        return Err(Problem::bad_request(
            "number belongs to acknowledgements: use from to start at a message",
        ));
    }
    if who.group.is_some() {
        // A member takes messages from the group's other members.
        caller.may(Right::Write, What::Service(host.name()))?;
    }
    let mut wanted = who.wanted();
    let position = start_position(&topics, &wanted, last_event_id(&headers)?).await?;
    wanted.from = position.map(|position| position.saturating_add(1)).or(wanted.from);
    let mut talk = Talk::new(topics);
    talk.subscribe(wanted).await?;
    let messages = stream::unfold(talk, async |mut talk| {
        let shown = socket::shown(talk.next().await);
        let event = Event::default().data(without_controls(&shown));
        let event = match shown["number"].as_u64() {
            Some(number) => event.id(number.to_string()),
            None => event,
        };
        Some((Ok(event), talk))
    });
    // The first event says that from now on nothing is missed. Its id lets a client resume that has received no message yet.
    let ready = Event::default().event("ready").data("{}");
    let begun = stream::iter([Ok(match position {
        Some(position) => ready.id(position.to_string()),
        None => ready,
    })]);
    Ok(Sse::new(begun.chain(messages).take_until(host.stopping())).keep_alive(KeepAlive::default()))
}

/// The id of the last event that a reconnecting `EventSource` has received.
fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let Some(id) = headers.get("last-event-id").filter(|id| !id.is_empty()) else { return Ok(None) };
    let number = id.to_str().ok().and_then(|id| id.parse().ok());
    number.map(Some).ok_or_else(|| Problem::bad_request("Last-Event-ID must be the number of a message"))
}

/// The number after which a stream of events starts. `None` where message numbers cannot resume it: on a live topic, for a
/// pattern, and in a group, which has a position of its own.
async fn start_position(
    topics: &Topics,
    wanted: &Wanted,
    last_event_id: Option<u64>,
) -> Result<Option<u64>, Problem> {
    wanted.validate()?;
    if wanted.group.is_some() || !topics.has_log(&wanted.name).await? {
        return Ok(None);
    }
    Ok(Some(match last_event_id {
        // An id beyond the log's end is from before a restore, and must not hide new messages.
        Some(id) => id.min(extent(&topics.data, &wanted.name).await?.last),
        None => begin(topics, wanted).await?,
    }))
}

/// JSON in which DEL and C1 are escaped like C0: `curl` prints events on terminals.
fn without_controls(value: &Value) -> String {
    let mut escaped = String::new();
    for character in value.to_string().chars() {
        match character.is_control() {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(character))),
            false => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An event has no control character, and parses to the exact payload.
    #[test]
    fn events_escape_controls() {
        let event = json!({"data": "a\x1b\x7f\u{9b}\\ü"});
        let text = without_controls(&event);
        assert!(!text.contains(char::is_control), "{text:?}");
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), event);
    }
}

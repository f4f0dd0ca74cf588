//! `/v1/watch`: changes of keys as they happen, as server-sent events or by long polling.

use crate::api::error_responses::GROUP_ERRORS;
use crate::api::listing::string_schema;
use crate::http::context::RequestContext;
use crate::http::json;
use crate::http::keep_alive::{KeepAliveLongPoll, KeepAliveSendTimer};
use crate::http::response::with_content_type;
use crate::http::response_body::{EVENTS_TYPE, ResponseWithPermit};
use crate::http::route::{GET, Route, unlimited_handler};
use crate::http::target::QueryParams;
use crate::service::{
    KeyChange, WATCH_BEGIN_TIME, WatchNotification, WatchOptions, WatchStream, WatchTarget, wait_for_changes,
};
use crate::stages;
use axum::body::Body;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{iter, unfold};
use http_routes::RoutePermission::Keys;
use http_routes::{ParameterDoc, Problem, RouteDoc};
use hyper::HeaderMap;
use hyper::header::HeaderName;
use proto::{Error, FailureOutcome, Right};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub(super) fn routes() -> Vec<Route> {
    const DETAILS: &str = "A long poll: pass each response's `token` as `from` of the next request. For an \
        `EventSource`, leave `wait` out: the response is then `text/event-stream`, with changes \
        as messages, whose ids are the tokens behind them; `progress`, with a new token and no \
        change; `compacted`, if some changes are no longer available: list the keys, what follows comes \
        after that; `refused`, the last one, with the reason.";
    let doc = RouteDoc::new("watch", "Wait for changes")
        .with_details(DETAILS)
        .with_parameters(&[KEY, PREFIX, VALUES, FROM, WAIT])
        .with_json_response::<WatchPollResponse<'static>>(200, "Changes, in order for each key.")
        .with_responses(GROUP_ERRORS);
    vec![
        Route::new(GET, "/v1/watch", Keys(Right::Read), unlimited_handler(handle_watch))
            .with_doc(doc)
            .long_poll(),
    ]
}

/// The longest that a caller may wait for a change.
const WAIT_MS_MAX: u64 = 60_000;

/// The resume token that a browser sends when it reconnects.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

const KEY: ParameterDoc = ParameterDoc::optional_query(
    "key",
    "Watches this key alone. Not together with `prefix`.",
    || json!({"type": "string", "minLength": 1}),
);
const PREFIX: ParameterDoc = ParameterDoc::optional_query(
    "prefix",
    "Watches all keys that start with this prefix. Without `key` and `prefix`, all keys are watched.",
    string_schema,
);
const VALUES: ParameterDoc = ParameterDoc::optional_query(
    "values",
    "Whether to include values.",
    || json!({"type": "boolean", "default": false}),
);
const FROM: ParameterDoc = ParameterDoc::optional_query(
    "from",
    "Resumes after this token from an earlier response or event for the same keys. By default the watch starts now. \
     `Last-Event-ID`, which browsers send, takes precedence.",
    string_schema,
);
/// Required of generated clients: they read a response to its end, and a stream of events has none.
const WAIT: ParameterDoc = ParameterDoc::optional_query(
        "wait",
        "Answers as soon as there is a change, or after so many milliseconds. Each second of the wait, a space before the \
         JSON shows that the node is still up to date.",
        || json::integer_schema(0..=WAIT_MS_MAX),
    )
.required();

/// The response to a long poll.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Changes")]
struct WatchPollResponse<'a> {
    changes: Vec<KeyChangeJson<'a>>,
    /// Whether some changes were compacted away: list the keys, then resume from the token.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(default)]
    compacted: bool,
    /// The resume token.
    token: String,
}

/// A change to a key.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Change")]
struct KeyChangeJson<'a> {
    r#type: KeyChangeKind,
    key: Cow<'a, str>,
    shard: u32,
    /// The shard's revision after the change. Two changes of a key never share one, and the later has the greater.
    revision: u64,
    /// The key's version after the change; omitted for deletions and for changes that a later one has superseded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    version: Option<u64>,
    /// The value, if `values` is set and `version` is present.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    value: Option<Cow<'a, str>>,
    /// Key and value are base64, because one of them is not UTF-8.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    b64: bool,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
#[schemars(rename = "Kind")]
enum KeyChangeKind {
    Put,
    Delete,
}

impl<'a> KeyChangeJson<'a> {
    fn from_change(change: &'a KeyChange, values: bool) -> Self {
        let value = change.value.as_deref().filter(|_| values);
        let b64 = json::needs_base64(&[&change.key, value.unwrap_or_default()]);
        Self {
            r#type: if change.deleted { KeyChangeKind::Delete } else { KeyChangeKind::Put },
            key: json::encode_bytes(&change.key, b64),
            shard: change.shard.0,
            revision: change.revision.0,
            version: change.version.map(|version| version.0),
            value: value.map(|value| json::encode_bytes(value, b64)),
            b64,
        }
    }

    fn from_changes(changes: &'a [Arc<KeyChange>], values: bool) -> Vec<Self> {
        changes.iter().map(|change| Self::from_change(change, values)).collect()
    }
}

async fn handle_watch(context: RequestContext<'_>) -> Result<ResponseWithPermit, Problem> {
    let (server, query) = (context.server, context.parse_query()?);
    let values = query.parse_bool_param("values")?;
    let wait = query.number("wait", 0, WAIT_MS_MAX)?.map(Duration::from_millis);
    let tokens = [last_event_id(&context.head.headers), query.param_bytes("from")];
    let token = tokens.into_iter().flatten().find(|token| !token.is_empty());
    let wanted = WatchOptions { watched: parse_watch_target(&query)?, values, token };
    let share = context.acquire_stream_permit(FailureOutcome::None)?;
    let began = Instant::now();
    let watch: Box<dyn WatchStream> =
        context.authorize_and_send(context.build_request(began + WATCH_BEGIN_TIME, wanted.into())).await?;
    let watch = server.cut_off.limit_watch(watch);
    let Some(wait) = wait else {
        let events = server.stream_until_revoked(&context.caller, sse_body(watch, values));
        return Ok(ResponseWithPermit::Stream(with_content_type(EVENTS_TYPE, events), share));
    };
    let (mut timer, start) = (KeepAliveSendTimer::new(watch.freshness_check(), began), watch.token());
    let changes = wait_for_changes(watch, began, wait, token.is_some());
    let mut answer = Box::pin(async move {
        let proto::request::WatchLongPollResult { changes, compacted, token } = changes.await?;
        Ok::<_, Error>(json::to_json_bytes(&WatchPollResponse {
            changes: KeyChangeJson::from_changes(&changes, values),
            compacted,
            token,
        }))
    });
    let early = async {
        tokio::select! {
            biased;
            answer = &mut answer => Ok(Some(answer?)),
            () = timer.wait_until_due() => Ok(None),
        }
    };
    if let Some(answer) = server.await_unless_revoked(&context.caller, FailureOutcome::None, early).await? {
        let response = server.build_memory_limited_response(
            context.holder(),
            json::TYPE,
            answer,
            FailureOutcome::None,
        )?;
        return Ok(ResponseWithPermit::Sized(response.map(Body::new), None));
    }
    // The watch records its own idle time only when the body ends.
    stages::record_idle(began.elapsed());
    let (revoked, memory) = (server.authenticator.revoked(context.caller.clone()), server.answers.clone());
    let holder = context.holder().clone();
    let answer = Box::pin(async move {
        let answer = tokio::select! {
            biased;
            () = revoked => return None,
            answer = answer => answer,
        };
        let answer = answer.inspect_err(|error| tracing::debug!(%error, "a long poll ends early"));
        let answer = answer.ok()?;
        Some(Bytes::from_owner(memory.try_reserve(&holder, answer.len())?.attach_to(answer)))
    });
    let empty_answer =
        json::to_json_bytes(&WatchPollResponse { changes: Vec::new(), compacted: false, token: start })
            .into();
    Ok(ResponseWithPermit::LongPoll(KeepAliveLongPoll { timer, answer, empty_answer }, share))
}

fn last_event_id(headers: &HeaderMap) -> Option<&[u8]> {
    headers.get(LAST_EVENT_ID).map(|token| token.as_bytes())
}

fn parse_watch_target(query: &QueryParams<'_>) -> Result<WatchTarget, Problem> {
    match ["key", "prefix"].map(|name| query.param_bytes(name).map(Bytes::copy_from_slice)) {
        [Some(_), Some(_)] => {
            Err(Problem::bad_request("query has both key and prefix: one of them is watched"))
        }
        [Some(key), None] => Ok(WatchTarget::Key(key)),
        [None, prefix] => Ok(WatchTarget::Prefix(prefix.unwrap_or_default())),
    }
}

/// The watch as server-sent events. The first event carries the starting token.
fn sse_body(watch: Box<dyn WatchStream>, values: bool) -> Body {
    let begin = format_sse_event("progress", &watch.token(), b"{}");
    let events = unfold(Some(watch), move |watch| async move {
        let mut watch = watch?;
        let (text, watch) = match watch.next().await {
            Ok(events) => (encode_watch_event(&events, &watch.token(), values), Some(watch)),
            // The stream ends, and the caller resumes from its last id on any node.
            Err(error) if error.retryable() => return None,
            Err(error) => (format_sse_event("refused", "", error_json(&error).as_bytes()), None),
        };
        Some((Ok(text), watch))
    });
    Body::from_stream(iter([Ok::<_, Infallible>(begin)]).chain(events))
}

/// The data of a message.
#[derive(Serialize)]
struct SseChangesJson<'a> {
    changes: Vec<KeyChangeJson<'a>>,
}

fn encode_watch_event(notification: &WatchNotification, token: &str, values: bool) -> Vec<u8> {
    match notification {
        WatchNotification::Progress => format_sse_event("progress", token, b"{}"),
        WatchNotification::Compacted => format_sse_event("compacted", token, b"{}"),
        // One message for all changes: a disconnected caller has read all or none, and receives none twice.
        WatchNotification::Changes(changes) => format_sse_event(
            "message",
            token,
            &json::to_json_bytes(&SseChangesJson { changes: KeyChangeJson::from_changes(changes, values) }),
        ),
    }
}

/// An event as it is sent; its data has no line breaks. Browsers keep the last id that is not empty.
fn format_sse_event(name: &str, id: &str, data: &[u8]) -> Vec<u8> {
    let id = if id.is_empty() { String::new() } else { format!("id: {id}\n") };
    [format!("event: {name}\n{id}data: ").as_bytes(), data, b"\n\n"].concat()
}

fn error_json(error: &Error) -> String {
    json!({"code": error.code.to_string(), "detail": error.message, "retryable": error.retryable()})
        .to_string()
}

//! The routes under `/v1/topics`.

use crate::{admin, consume, groups, produce, reset, socket};
use serde_json::json;
use service_host::Right::{Read, Write};
use service_host::html::url_encode;
use service_host::{BodyContentDoc, BodyFormats, CONFIRMATION_REQUIRED, ParameterDoc, Routes};

/// The body limit of a request that produces. It holds records of the default size limit several times, also in base64.
const PRODUCE_BYTES_MAX: usize = 4 << 20;

const IDEMPOTENCY_KEY: ParameterDoc = ParameterDoc::optional_header(
    "Idempotency-Key",
    "For ten minutes, the same records under the same key are appended once.",
    || json!({"type": "string", "pattern": "^[!-~]{1,128}$"}),
);

const LAST_EVENT_ID: ParameterDoc = ParameterDoc::optional_header(
    "Last-Event-ID",
    "The id of the last event received; it replaces `from`.",
    || json!({"type": "string"}),
);

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route("GET /", Read, admin::list_topics, "listTopics", "List the topics")
        .count_scans("topics descriptions")
        .route("POST /", Write, admin::create_topic, "createTopic", "Create a topic")
        .admit_add_only()
        .route(
            "GET /{topic}",
            Read,
            admin::describe_topic,
            "describeTopic",
            "Show partitions, settings and lag",
        )
        .admit_add_only()
        .route(
            "PATCH /{topic}",
            Write,
            admin::change_topic,
            "changeTopic",
            "Change settings or add partitions",
        )
        .extend_route_doc(|doc| doc.with_responses(&[CONFIRMATION_REQUIRED]))
        .route("DELETE /{topic}", Write, admin::delete_topic, "deleteTopic", "Delete a topic and its records")
        .route("POST /{topic}/records", Write, produce::produce_record, "produceRecord", "Append a record")
        .admit_add_only()
        .body_formats(BodyFormats::ANY)
        .body_bytes_max(PRODUCE_BYTES_MAX)
        .extend_route_doc(|doc| doc.with_parameters(&[IDEMPOTENCY_KEY]))
        .route("POST /{topic}/batch", Write, produce::produce_batch, "produceBatch", "Append several records")
        .admit_add_only()
        .json_body::<produce::NewRecords>()
        .body_bytes_max(PRODUCE_BYTES_MAX)
        .extend_route_doc(|doc| doc.with_parameters(&[IDEMPOTENCY_KEY]))
        .route("GET /{topic}/records", Read, consume::poll_records, "readRecords", "Read a page of records")
        .with_response_doc(BodyContentDoc::json_response_body::<consume::RecordPage>())
        .long_poll()
        .route("GET /{topic}/lines", Read, consume::stream_lines, "readLines", "Read values as lines of text")
        .long_poll()
        .with_response_doc(BodyContentDoc::TEXT)
        .route(
            "GET /{topic}/events",
            Read,
            consume::stream_events,
            "followEvents",
            "Follow as server-sent events",
        )
        .extend_route_doc(|doc| doc.with_parameters(&[LAST_EVENT_ID]))
        .websocket("/{topic}/socket", Read, socket::upgrade, "followSocket", "Follow over a WebSocket")
        .extend_route_doc(|doc| doc.with_query_type::<consume::FollowQuery>())
        .route(
            "GET /{topic}/groups/{group}",
            Read,
            groups::get_offsets,
            "getOffsets",
            "Show a group's offsets",
        )
        // As in Kafka, a consumer needs no right to write.
        .route("PUT /{topic}/groups/{group}", Read, groups::commit_offsets, "commitOffsets", "Commit offsets")
        .route(
            "DELETE /{topic}/groups/{group}",
            Write,
            groups::delete_offsets,
            "deleteOffsets",
            "Delete a group's offsets",
        )
        .route(
            "POST /{topic}/groups/{group}/reset",
            Write,
            reset::reset_offsets,
            "resetOffsets",
            "Move a group to another position",
        )
}

/// What follows `/v1/topics` in a topic's URL.
pub(crate) fn topic_path(topic: &str) -> String {
    format!("/{}", url_encode(topic))
}

pub(crate) fn group_path(topic: &str, group: &str) -> String {
    format!("{}/groups/{}", topic_path(topic), url_encode(group))
}

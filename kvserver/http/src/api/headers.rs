//! Response headers as documented in `/openapi.json`.

use http_routes::ResponseHeaderDoc;
use serde_json::{Value, json};

fn integer_schema() -> Value {
    json!({"type": "integer"})
}

pub(super) const RETRY_AFTER: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Retry-After",
    "RetryAfter",
    "After how many seconds to try again.",
    integer_schema,
);
pub(super) const ACCEPT_ENCODING: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Accept-Encoding",
    "AcceptEncoding",
    "Which content encodings are taken, where that was the reason.",
    || json!({"type": "string", "enum": ["identity"]}),
);
pub(super) const ETAG: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "ETag",
    "ETag",
    "Identifies the value: the key's version and its shard's revision at that change, in double quotes. No two values of a \
     key share a tag. With 412 the version alone.",
    || json!({"type": "string", "pattern": "^\"[0-9]+(-[0-9]+)?\"$"}),
);
pub(super) const EPOCH: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "ETag",
    "Epoch",
    "The epoch of the map, in double quotes, as If-Match takes it.",
    || json!({"type": "string", "pattern": "^\"[0-9]+\"$"}),
);
pub(super) const VERSION: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Flotilla-Version",
    "Version",
    "The key's version: 1 when it is created, one more with every change; 0 where it is absent.",
    integer_schema,
);
pub(super) const REVISION: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Flotilla-Revision",
    "Revision",
    "The shard's revision at the key's last change. It only rises, so that two values of a key never share one.",
    integer_schema,
);
pub(super) const SHARD: ResponseHeaderDoc =
    ResponseHeaderDoc::new("Flotilla-Shard", "Shard", "The key's shard.", integer_schema);
pub(super) const LENGTH: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Flotilla-Length",
    "Length",
    "The value's length after the write, in bytes.",
    integer_schema,
);
pub(super) const AUTHENTICATE: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "WWW-Authenticate",
    "Authenticate",
    "The authentication scheme: `Bearer`.",
    || json!({"type": "string", "enum": ["Bearer"]}),
);
pub(super) const LAG_MS: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Flotilla-Lag-Ms",
    "LagMs",
    "With follower and stale reads: how far the answering replica may be behind, in milliseconds.",
    integer_schema,
);
pub(super) const NODE: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Flotilla-Node",
    "Node",
    "With follower and stale reads: the node that answered.",
    integer_schema,
);
pub(super) const CONSISTENCY: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Flotilla-Consistency",
    "ServedConsistency",
    "With follower and stale reads, and those that follow a token: how fresh the answer is.",
    || json!({"type": "string", "enum": ["linearizable", "follower", "stale"]}),
);
pub(super) const TOKEN: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Flotilla-Token",
    "Token",
    "A read with this token sees the write, whichever node answers.",
    || json!({"type": "string", "pattern": "^[0-9]+-[0-9]+$"}),
);
pub(super) const MAP_EPOCH: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Flotilla-Epoch",
    "MapEpoch",
    "For a binary batch: the responding node's map epoch.",
    integer_schema,
);
pub(super) const FORWARDED: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Flotilla-Forwarded",
    "Forwarded",
    "To a binary batch: how many operations on single keys were sent on to other nodes.",
    integer_schema,
);

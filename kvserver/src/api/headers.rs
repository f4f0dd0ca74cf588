//! The headers of answers, as the API's description tells of them.

use crate::http::about::Header;
use serde_json::{Value, json};

const fn header(name: &'static str, part: &'static str, says: &'static str, schema: fn() -> Value) -> Header {
    Header { name, part, says, schema }
}

fn whole_number() -> Value {
    json!({"type": "integer"})
}

pub(super) const REQUEST_ID: Header = header(
    "Flotilla-Request-Id",
    "RequestId",
    "The request's id.",
    || json!({"type": "string", "pattern": "^[0-9a-f]{32}$"}),
);
pub(super) const CACHE_CONTROL: Header = header(
    "Cache-Control",
    "CacheControl",
    "A cache asks each time whether what it keeps still holds.",
    || json!({"type": "string", "enum": ["no-cache"]}),
);
pub(super) const CONTENT_TYPE_OPTIONS: Header = header(
    "X-Content-Type-Options",
    "ContentTypeOptions",
    "A value is never run as a script.",
    || json!({"type": "string", "enum": ["nosniff"]}),
);
pub(super) const RETRY_AFTER: Header =
    header("Retry-After", "RetryAfter", "After how many seconds to try again.", whole_number);
pub(super) const ACCEPT_ENCODING: Header = header(
    "Accept-Encoding",
    "AcceptEncoding",
    "Which content encodings are taken, where that was the reason.",
    || json!({"type": "string", "enum": ["identity"]}),
);
pub(super) const ETAG: Header = header(
    "ETag",
    "ETag",
    "Which value it is: the key's version and its shard's revision at that change, in double quotes. No two values of a \
     key share a tag. With 412 the version alone.",
    || json!({"type": "string", "pattern": "^\"[0-9]+(-[0-9]+)?\"$"}),
);
pub(super) const EPOCH: Header = header(
    "ETag",
    "Epoch",
    "The epoch of the map, in double quotes, as If-Match takes it.",
    || json!({"type": "string", "pattern": "^\"[0-9]+\"$"}),
);
pub(super) const VERSION: Header = header(
    "Flotilla-Version",
    "Version",
    "The key's version: 1 when it is created, one more with every change; 0 where it is absent.",
    whole_number,
);
pub(super) const REVISION: Header = header(
    "Flotilla-Revision",
    "Revision",
    "The shard's revision at the key's last change. It only rises, so that two values of a key never share one.",
    whole_number,
);
pub(super) const SHARD: Header = header("Flotilla-Shard", "Shard", "The key's shard.", whole_number);
pub(super) const LENGTH: Header =
    header("Flotilla-Length", "Length", "The value's length after the write, in bytes.", whole_number);
pub(super) const AUTHENTICATE: Header = header(
    "WWW-Authenticate",
    "Authenticate",
    "How a token is said: `Bearer`.",
    || json!({"type": "string", "enum": ["Bearer"]}),
);
pub(super) const LAG_MS: Header = header(
    "Flotilla-Lag-Ms",
    "LagMs",
    "With follower and stale reads: how far the answering replica may be behind, in milliseconds.",
    whole_number,
);
pub(super) const NODE: Header =
    header("Flotilla-Node", "Node", "With follower and stale reads: the node that answered.", whole_number);
pub(super) const CONSISTENCY: Header = header(
    "Flotilla-Consistency",
    "ServedConsistency",
    "With follower and stale reads, and those that follow a token: how fresh the answer is.",
    || json!({"type": "string", "enum": ["linearizable", "follower", "stale"]}),
);
pub(super) const TOKEN: Header = header(
    "Flotilla-Token",
    "Token",
    "A read with this token sees the write, whichever node answers.",
    || json!({"type": "string", "pattern": "^[0-9]+-[0-9]+$"}),
);
pub(super) const MAP_EPOCH: Header = header(
    "Flotilla-Epoch",
    "MapEpoch",
    "To a binary batch: the version of the map that the answering node knows.",
    whole_number,
);
pub(super) const FORWARDED: Header = header(
    "Flotilla-Forwarded",
    "Forwarded",
    "To a binary batch: how many operations on single keys were sent on to other nodes.",
    whole_number,
);

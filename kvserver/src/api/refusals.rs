//! How requests are refused: the problems that several endpoints answer, as the API's description tells of them.

use crate::api::headers::{
    ACCEPT_ENCODING, AUTHENTICATE, CACHE_CONTROL, CONTENT_TYPE_OPTIONS, ETAG, RETRY_AFTER, VERSION,
};
use crate::http::about::{Content, Header, Status};
use crate::http::problem::{Document, PROBLEM_TYPE};

const fn refusal(code: u16, part: &'static str, says: &'static str, headers: &'static [Header]) -> Status {
    const PROBLEM: &[Content] = &[Content { kind: PROBLEM_TYPE, ..Content::given::<Document<'static>>() }];
    Status { code, says, headers, contents: PROBLEM, part: Some(part) }
}

pub(super) const BAD_REQUEST: Status = refusal(
    400,
    "BadRequest",
    "The request is wrong in itself; the detail names the part. A write with Content-Range, If-Modified-Since \
     or If-Unmodified-Since is.",
    &[CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const UNAUTHORIZED: Status = refusal(
    401,
    "Unauthorized",
    "Callers need a token here (`access.tokens` of the node's configuration), and this one has none, or one that is unknown, was \
     revoked or has expired.",
    &[AUTHENTICATE, CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const FORBIDDEN: Status = refusal(
    403,
    "Forbidden",
    "A web page may be misusing a browser: another site asks (`other_site`), or `Host` is no name of this \
     node (`host_not_allowed`). `http.allowed_hosts` of the node's configuration lists further names. Or the caller's \
     token is not for this, or the space does not allow it (`forbidden`).",
    &[CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const NOT_FOUND: Status =
    refusal(404, "NotFound", "The key does not exist.", &[CACHE_CONTROL, CONTENT_TYPE_OPTIONS]);
pub(super) const UNKNOWN_SPACE: Status = refusal(
    404,
    "UnknownSpace",
    "There is no such space: `unknown_space`.",
    &[CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const NOTHING_THERE: Status = refusal(
    404,
    "NothingThere",
    "The key does not exist, or there is no such space: `not_found`, `unknown_space`.",
    &[CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const UNKNOWN_PART: Status = refusal(
    404,
    "UnknownPart",
    "There is no such node, group, shard, space or epoch: `unknown_node`, `unknown_group`, `unknown_shard`, \
     `unknown_space`, `epoch_ahead`, `epoch_forgotten`.",
    &[CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const REQUEST_TIMEOUT: Status =
    refusal(408, "RequestTimeout", "The body did not arrive in time. Nothing was done.", &[]);
pub(super) const MAP_CONFLICT: Status = refusal(
    409,
    "MapConflict",
    "The map does not allow it now, and nothing has changed: `epoch_mismatch`, `stale`, `born`, \
     `group_id_used`, `group_leaving`, `last_group`, `group_in_use`, `no_place`, `no_quorum`, `node_in_use`, \
     `shard_moving`, `shard_there`, `shard_not_moving`, `space_name_used`, `level_too_low`, `earlier_build`.",
    &[],
);
pub(super) const TRANSFER_REFUSED: Status = refusal(
    409,
    "TransferRefused",
    "The node cannot lead the group (`transfer_refused`; the detail says why), or the map is at another epoch \
     (`epoch_mismatch`). Nothing has changed.",
    &[],
);
pub(super) const PRECONDITION_FAILED: Status = refusal(
    412,
    "PreconditionFailed",
    "The condition does not hold; `Flotilla-Version` and `version` tell the key's version, 0 where it is \
     absent. Or the lease that it demands has ended: `lease_ended`.",
    &[ETAG, VERSION, CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const UNKNOWN_LEASE: Status = refusal(
    404,
    "UnknownLease",
    "The lease has ended or never was: `not_found`.",
    &[CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const NO_LAST_CHANGE: Status = refusal(
    404,
    "NoLastChange",
    "The key's last change was not recorded (`not_found`), or there is no such space (`unknown_space`).",
    &[CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const NO_TOKEN: Status =
    refusal(404, "NoToken", "There is no token of this name: `not_found`.", &[]);
pub(super) const TOKEN_NAME_USED: Status =
    refusal(412, "TokenNameUsed", "There is a token of this name: `version_mismatch`.", &[ETAG, VERSION]);
pub(super) const LEASE_ENDED: Status =
    refusal(412, "LeaseEnded", "A lease has ended or never was: `lease_ended`. Nothing was done.", &[]);
pub(super) const TOO_LARGE: Status = refusal(
    413,
    "TooLarge",
    "The value or batch exceeds its limit: `value_too_large`, `batch_too_large`.",
    &[],
);
pub(super) const UNSUPPORTED_MEDIA_TYPE: Status = refusal(
    415,
    "UnsupportedMediaType",
    "The body has a `Content-Encoding`, which would be lost, or, of a batch, is neither JSON nor binary.",
    &[ACCEPT_ENCODING],
);
pub(super) const KEY_REUSED: Status = refusal(
    422,
    "KeyReused",
    "The `Idempotency-Key` was given to another request for this key before: `idempotency_key_reused`. Or the write has \
     to do with a lease, and takes none: `idempotency_key_not_taken`. This one was not carried out.",
    &[],
);
/// No endpoint answers this: the head is not read so far.
pub(super) const HEAD_TOO_LARGE: Status = Status {
    part: Some("HeadTooLarge"),
    ..Status::new(
        431,
        "The path, the query and the headers together are too large. No document says so.",
        &[],
    )
};
pub(super) const TOO_MANY_REQUESTS: Status = refusal(
    429,
    "TooManyRequests",
    "A bound on work or answers in flight is reached. Nothing was done, but for a batch with writes whose \
     `outcome` is `unknown`.",
    &[RETRY_AFTER, CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const INTERNAL: Status =
    refusal(500, "Internal", "A disk or an invariant failed.", &[CACHE_CONTROL, CONTENT_TYPE_OPTIONS]);
pub(super) const UNAVAILABLE: Status = refusal(
    503,
    "Unavailable",
    "Not now: `no_leader`, `not_leader`, `too_stale`, `unavailable`, `wrong_group`, `unborn`, `contended`.",
    &[RETRY_AFTER, CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const TIMEOUT: Status = refusal(
    504,
    "Timeout",
    "Not answered within the deadline; `outcome` tells whether it may have happened.",
    &[CACHE_CONTROL, CONTENT_TYPE_OPTIONS],
);
pub(super) const INSUFFICIENT_STORAGE: Status = refusal(
    507,
    "InsufficientStorage",
    "The disk or the memory of the key's nodes is nearly full: `insufficient_storage`. Nothing was written; \
     reads and deletes go on.",
    &[],
);

/// What a question may be refused with that everybody may ask.
pub(super) const OF_HEALTH: &[Status] = &[BAD_REQUEST, FORBIDDEN];
/// The same where a token is needed.
pub(super) const OF_LOOKS: &[Status] = &[BAD_REQUEST, UNAUTHORIZED, FORBIDDEN];
/// What others have to do with.
pub(super) const OF_WORK: &[Status] =
    &[BAD_REQUEST, UNAUTHORIZED, FORBIDDEN, TOO_MANY_REQUESTS, INTERNAL, UNAVAILABLE, TIMEOUT];
/// The same where the controller answers.
pub(super) const OF_MAP: &[Status] =
    &[BAD_REQUEST, UNAUTHORIZED, FORBIDDEN, UNKNOWN_PART, TOO_MANY_REQUESTS, UNAVAILABLE, TIMEOUT];
/// What more there is where a body is read.
pub(super) const OF_BODIES: &[Status] = &[REQUEST_TIMEOUT, TOO_LARGE, UNSUPPORTED_MEDIA_TYPE];

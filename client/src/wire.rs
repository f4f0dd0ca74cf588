//! The HTTP form of each operation: its path and body, and how its response becomes a [`Reply`]. Nodes of every release read
//! these forms, so they must not change.

use crate::operation::copy_to_bytes;
use crate::transport::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, PercentEncode, percent_encode};
use proto::request::{
    ClusterTopology, EncodedBatchReply, KeyAction, KeyChange, KeyCondition, KeyReadResult, LastWriterRecord,
    LeaseRequest, LeaseTtlStatus, Operation, QualifiedKey, Reply, Request, SequencedKey, TopologyGroup,
    TopologyNode, Transaction, TransactionResult, WatchLongPollResult, WatchRequest, WatchTarget,
};
use proto::{
    Condition, ConditionPredicate, ConditionalSequenceAdvance, DEFAULT_SPACE, Epoch, LeaseId, Limits, NodeId,
    QualifiedKeyRef, RangeAndSequenceDependenciesRef, RangeCondition, RequestStamp, Revision, ShardId,
    TransactionAction, TransactionReadValue, TransactionRequest, TransactionResultRef, Version, WriteToken,
};
use serde::Deserialize;
use serde_json::{from_slice, json};
use std::borrow::Cow;
use std::sync::Arc;
use tokio::time::Instant;

/// Room for a small transaction, so that its message is not copied while it grows.
const TRANSACTION_CAPACITY_BYTES: usize = 1 << 10;

/// A request as HTTP.
pub(crate) struct EncodedHttpRequest {
    pub(crate) path: Cow<'static, str>,
    /// `None` makes it a `GET`.
    pub(crate) body: Option<Bytes>,
    /// Reads a response with status 200.
    pub(crate) decode: fn(Response) -> Decoded,
}

type Decoded = Result<Reply, Box<dyn std::error::Error>>;

/// Encodes a request. Lease terms are left out: the client's methods set none. Only transactions, numbered puts and grants have a `stamp`.
pub(crate) fn encode_request(request: &Request<'_>, stamp: Option<&RequestStamp>) -> EncodedHttpRequest {
    let get = |path: String, decode| EncodedHttpRequest { path: path.into(), body: None, decode };
    let post =
        |path: String, body, decode| EncodedHttpRequest { path: path.into(), body: Some(body), decode };
    let base = || {
        if request.space == DEFAULT_SPACE {
            "/v1".to_owned()
        } else {
            format!("/v1/spaces/{}", request.space)
        }
    };
    let timeout = || Instant::from_std(request.deadline).duration_since(Instant::now()).as_millis().max(1);
    let lease = |path: String| {
        post(with_stamp(format!("/v1/leases{path}&timeout={}", timeout()), stamp), Bytes::new(), decode_lease)
    };
    match &request.operation {
        Operation::Batch { message, after } => {
            let path = match (request.space, &after[..]) {
                (DEFAULT_SPACE, []) => "/v1/batch".into(),
                (space, []) => format!("/v1/spaces/{space}/batch").into(),
                (_, after) => format!("{}/batch?token={}", base(), join_tokens(after)).into(),
            };
            EncodedHttpRequest { path, body: Some(message.clone()), decode: decode_batch_response }
        }
        Operation::Transaction(transaction) => {
            let mut body = Vec::with_capacity(TRANSACTION_CAPACITY_BYTES);
            if let Some(stamp) = stamp {
                stamp.encode_into(&mut body);
            }
            encode_transaction(request, transaction, u32::try_from(timeout()).unwrap_or(u32::MAX), &mut body);
            let decode =
                if transaction.reliance.is_some() { decode_extended_reply } else { decode_transaction_reply };
            post(format!("{}/txn", base()), body.into(), decode)
        }
        Operation::Lease(LeaseRequest::Grant { ttl_ms, near }) => {
            let near = near.as_ref().map(|near| format!("&near={}", url_escape(near))).unwrap_or_default();
            lease(format!("?ttl={ttl_ms}{near}"))
        }
        Operation::Lease(LeaseRequest::KeepAlive(id)) => lease(format!("/{id}/keepalive?")),
        Operation::Lease(LeaseRequest::Revoke(id)) => lease(format!("/{id}/revoke?")),
        Operation::Lease(LeaseRequest::Look(id)) => {
            get(format!("/v1/leases/{id}?timeout={}", timeout()), decode_lease)
        }
        Operation::PutNext { prefix, value, .. } => {
            let path = format!("{}/sequences/{}?timeout={}", base(), url_escape(prefix), timeout());
            post(with_stamp(path, stamp), value.clone(), decode_numbered_put)
        }
        Operation::RaiseSequence { prefix, last } => {
            let body = json!({"prefix": STANDARD.encode(prefix), "b64": true, "last": last}).to_string();
            post(format!("{}/sequences?timeout={}", base(), timeout()), body.into(), decode_raised_sequence)
        }
        Operation::Watch(WatchRequest { watched, values, token, wait }) => {
            let keys = match watched {
                WatchTarget::Key(key) => format!("key={}", url_escape(key)),
                WatchTarget::Prefix(prefix) => format!("prefix={}", url_escape(prefix)),
            };
            let (wait, token) =
                (wait.unwrap_or_default().as_millis(), url_escape(token.as_deref().unwrap_or_default()));
            get(format!("{}/watch?{keys}&values={values}&wait={wait}&from={token}", base()), decode_changes)
        }
        Operation::LastChange { key } => {
            get(format!("{}/last-change/{}", base(), url_escape(key)), decode_last_change_author)
        }
        Operation::Cluster => get("/v1/cluster".to_owned(), decode_cluster),
        Operation::Items(_)
        | Operation::LeaseKeys { .. }
        | Operation::LeasedWrite { .. }
        | Operation::ForgetSequence { .. }
        | Operation::ResolveSpace
        | Operation::Backup(_) => unreachable!("no method of the client builds this operation"),
    }
}

/// The path of a `POST` with its stamp, if it has one.
pub(crate) fn with_stamp(path: String, stamp: Option<&RequestStamp>) -> String {
    match stamp {
        Some(stamp) => stamp.append_to_target(&path),
        None => path,
    }
}

/// Whether a node's view of the cluster says that requests may have stamps.
pub(crate) fn announces_receipts(response: &Response) -> bool {
    #[derive(Deserialize)]
    struct ReceiptsJson {
        receipts: bool,
    }
    from_slice::<ReceiptsJson>(&response.body).is_ok_and(|json| json.receipts)
}

/// Percent-encodes bytes for a URL.
pub(crate) fn url_escape(bytes: &(impl AsRef<[u8]> + ?Sized)) -> PercentEncode<'_> {
    percent_encode(bytes.as_ref(), NON_ALPHANUMERIC)
}

/// Joins tokens with commas.
pub(crate) fn join_tokens(tokens: &[WriteToken]) -> String {
    tokens.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

fn encode_transaction<'a>(
    request: &Request<'a>,
    transaction: &'a Transaction,
    deadline_ms: u32,
    bytes: &mut Vec<u8>,
) {
    let place = |of: &'a QualifiedKey| QualifiedKeyRef {
        space: of.space.as_deref().or(Some(request.space)),
        key: &of.key,
    };
    let condition = |(of, test): &'a (QualifiedKey, KeyCondition)| match test {
        KeyCondition::Is(expect) => Condition { place: place(of), test: ConditionPredicate::Is(*expect) },
        KeyCondition::Holds(value) => Condition { place: place(of), test: ConditionPredicate::Holds(value) },
    };
    let action = |action: &'a KeyAction| match action {
        KeyAction::Get(of) => TransactionAction::Get(place(of)),
        KeyAction::Put(of, value, stay) => TransactionAction::Put(place(of), value, *stay),
        KeyAction::Delete(of) => TransactionAction::Delete(place(of)),
    };
    let message = TransactionRequest {
        deadline_ms,
        request_id: request.request_id,
        leases: transaction.leases.clone(),
        conditions: transaction.conditions.iter().map(condition).collect(),
        then: transaction.then.iter().map(action).collect(),
        otherwise: transaction.otherwise.iter().map(action).collect(),
    };
    let Some(reliance) = &transaction.reliance else { return proto::encode_into(&message, bytes) };
    let ranges = reliance.ranges.iter().map(|range| RangeCondition {
        prefix: place(&range.prefix),
        start: &range.start,
        last: range.last.as_deref(),
        digests: range.digests.clone(),
    });
    let claims = reliance.claims.iter();
    let claims = claims.map(|it| ConditionalSequenceAdvance {
        prefix: place(&it.prefix),
        last: it.last,
        taken: it.taken,
    });
    let sequences = reliance.sequences.iter().map(place).collect();
    proto::encode_into(
        &(
            message,
            RangeAndSequenceDependenciesRef { ranges: ranges.collect(), claims: claims.collect(), sequences },
        ),
        bytes,
    );
}

fn decode_batch_response(Response { body, epoch, forwarded, .. }: Response) -> Decoded {
    Ok(Reply::Batch(EncodedBatchReply {
        reply: body,
        epoch: epoch.map(Epoch),
        forwarded: forwarded as usize,
    }))
}

fn decode_transaction_reply(response: Response) -> Decoded {
    let TransactionResultRef { held, results } = proto::decode(&response.body)?;
    let found = |TransactionReadValue { value, version, revision }| KeyReadResult {
        value: copy_to_bytes(value),
        version,
        revision,
    };
    Ok(Reply::Transaction(TransactionResult {
        held,
        results: results.into_iter().map(|it| it.map(found)).collect(),
    }))
}

fn decode_extended_reply(response: Response) -> Decoded {
    Ok(Reply::Extended(proto::decode(&response.body)?))
}

fn decode_lease(response: Response) -> Decoded {
    #[derive(Deserialize)]
    struct LeaseJson {
        #[serde(default)]
        lease: u64,
        ttl_ms: u64,
        #[serde(default)]
        left_ms: u64,
    }
    let LeaseJson { lease, ttl_ms, left_ms } = from_slice(&response.body)?;
    Ok(Reply::Lease(LeaseTtlStatus { lease: LeaseId(lease), ttl_ms, left_ms }))
}

fn decode_numbered_put(response: Response) -> Decoded {
    #[derive(Deserialize)]
    struct NumberedPutResponseJson {
        key: String,
        #[serde(default)]
        b64: bool,
        number: u64,
        revision: u64,
        #[serde(default)]
        length: u64,
    }
    let NumberedPutResponseJson { key, b64, number, revision, length } = from_slice(&response.body)?;
    Ok(Reply::Numbered(SequencedKey {
        key: decode_json_bytes(key, b64)?,
        number,
        revision: Revision(revision),
        length,
    }))
}

fn decode_raised_sequence(response: Response) -> Decoded {
    #[derive(Deserialize)]
    struct RaisedSequenceJson {
        last: u64,
    }
    Ok(Reply::Number(from_slice::<RaisedSequenceJson>(&response.body)?.last))
}

fn decode_changes(response: Response) -> Decoded {
    #[derive(Deserialize)]
    struct WatchResponseJson {
        changes: Vec<WatchChangeJson>,
        #[serde(default)]
        compacted: bool,
        token: String,
    }
    #[derive(Deserialize)]
    struct WatchChangeJson {
        r#type: String,
        key: String,
        shard: u32,
        revision: u64,
        version: Option<u64>,
        value: Option<String>,
        #[serde(default)]
        b64: bool,
    }
    let change = |json: WatchChangeJson| {
        Ok(Arc::new(KeyChange {
            shard: ShardId(json.shard),
            revision: Revision(json.revision),
            key: decode_json_bytes(json.key, json.b64)?,
            deleted: json.r#type == "delete",
            version: json.version.map(Version),
            value: json.value.map(|value| decode_json_bytes(value, json.b64)).transpose()?,
        }))
    };
    let WatchResponseJson { changes, compacted, token } = from_slice(&response.body)?;
    let changes = changes.into_iter().map(change).collect::<Result<_, base64::DecodeError>>()?;
    Ok(Reply::Changes(WatchLongPollResult { changes, compacted, token }))
}

fn decode_last_change_author(response: Response) -> Decoded {
    #[derive(Deserialize)]
    struct LastChangeAuthorJson {
        who: String,
        at_ms: u64,
        deleted: bool,
        version: u64,
        revision: u64,
    }
    let LastChangeAuthorJson { who, at_ms, deleted, version, revision } = from_slice(&response.body)?;
    let version = (!deleted).then_some(Version(version));
    Ok(Reply::LastChange(LastWriterRecord { token: who, at_ms, version, revision: Revision(revision) }))
}

fn decode_cluster(response: Response) -> Decoded {
    #[derive(Deserialize)]
    struct ClusterJson {
        cluster: String,
        #[serde(default)]
        epoch: u64,
        shards: u32,
        /// A limit that the node leaves out has its default.
        #[serde(default)]
        limits: ByteLimitsJson,
        nodes: Vec<NodeJson>,
        groups: Vec<GroupJson>,
        shard_groups: Vec<(u32, u32, u64)>,
    }
    #[derive(Default, Deserialize)]
    struct ByteLimitsJson {
        key_bytes_max: Option<usize>,
        value_bytes_max: Option<usize>,
        batch_bytes_max: Option<usize>,
    }
    #[derive(Deserialize)]
    struct NodeJson {
        id: u64,
        http: String,
    }
    #[derive(Deserialize)]
    struct GroupJson {
        id: u64,
        leader: Option<u64>,
        term: u64,
        replicas: Vec<u64>,
    }
    let (json, defaults) = (from_slice::<ClusterJson>(&response.body)?, Limits::default());
    let limits = Limits {
        key_bytes_max: json.limits.key_bytes_max.unwrap_or(defaults.key_bytes_max),
        value_bytes_max: json.limits.value_bytes_max.unwrap_or(defaults.value_bytes_max),
        batch_bytes_max: json.limits.batch_bytes_max.unwrap_or(defaults.batch_bytes_max),
    };
    let nodes =
        json.nodes.into_iter().map(|node| TopologyNode { id: NodeId(node.id), http: node.http }).collect();
    let groups =
        json.groups.iter().map(|it| TopologyGroup::new(it.id, it.leader, it.term, &it.replicas)).collect();
    let ClusterJson { cluster: name, epoch, shards, .. } = json;
    let cluster = ClusterTopology { name, epoch, shards, limits, nodes, groups, shard_groups: Vec::new() };
    Ok(Reply::Cluster(cluster.with_shard_ranges(&json.shard_groups)?))
}

/// The bytes of a JSON string, which is base64 if `b64` says so.
pub(crate) fn decode_json_bytes(text: String, b64: bool) -> Result<Bytes, base64::DecodeError> {
    Ok(if b64 { STANDARD.decode(text)?.into() } else { text.into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::GroupId;

    fn parse(json: &[u8]) -> Result<ClusterTopology, String> {
        let reply = decode_cluster(Response { body: copy_to_bytes(json), ..Response::default() });
        Ok(reply.map_err(|error| error.to_string())?.try_into().expect("the reply is a cluster"))
    }

    const GOOD: &str = r#"{"cluster":"c","epoch":9,"shards":4,"nodes":[{"id":2,"http":"h2:7102"},{"id":1,"http":"h1:7101"}],
        "groups":[{"id":1,"leader":null,"term":3,"replicas":[1,2]},{"id":2,"leader":2,"term":1,"replicas":[2]}],
        "shard_groups":[[2,3,2],[0,1,1]]}"#;

    /// Decoding sorts a cluster view and assigns one group to each shard.
    #[test]
    fn parses_what_nodes_answer() {
        let cluster = parse(GOOD.as_bytes()).expect("a good description");
        assert_eq!(cluster.nodes[0], TopologyNode { id: NodeId(1), http: "h1:7101".into() });
        assert_eq!(cluster.shard_groups, [1, 1, 2, 2].map(GroupId));
        assert_eq!(cluster.group(GroupId(2)).and_then(|group| group.leader), Some(NodeId(2)));
        assert_eq!(cluster.group(GroupId(9)), None);
        assert_eq!(cluster.epoch, 9);
        let untold = GOOD.replace("\"epoch\":9,", "");
        assert_eq!(parse(untold.as_bytes()).expect("a good description").epoch, 0);
    }

    /// The limits are those that the node reports, with defaults for the rest.
    #[test]
    fn limits_are_the_nodes() {
        let limits = |json: &str| parse(json.as_bytes()).expect("a good description").limits;
        assert_eq!(limits(GOOD), Limits::default());
        let body = GOOD.replacen("\"shards\"", "\"limits\":{\"value_bytes_max\":7},\"shards\"", 1);
        assert_eq!(limits(&body), Limits { value_bytes_max: 7, ..Limits::default() });
    }

    /// Gaps, overlaps, ranges and counts out of bounds are refused with the reason.
    #[test]
    fn refuses_maps_that_do_not_cover_each_shard_once() {
        for (from, to, reason) in [
            ("[2,3,2],[0,1,1]", "[0,1,1]", "gap"),
            ("[2,3,2],[0,1,1]", "[0,3,1],[3,3,2]", "overlaps"),
            ("[2,3,2]", "[2,4,2]", "out of bounds"),
            ("[2,3,2]", "[3,2,2]", "out of bounds"),
            ("\"shards\":4", "\"shards\":0", "out of bounds"),
            ("h1:7101", "h1", "expected host:port"),
        ] {
            let json = GOOD.replace(from, to);
            let error = parse(json.as_bytes()).expect_err("a bad description");
            assert!(error.contains(reason), "{error}");
        }
    }

    /// A named space has its own paths, `default` keeps the released ones, and a batch's write tokens follow its path.
    #[test]
    fn spaces_and_tokens_make_paths() {
        let path = |space, tokens: &[&str]| {
            let after = tokens.iter().map(|token| token.parse().unwrap()).collect();
            encode_request(
                &Request::new(space, Instant::now(), 0, Operation::Batch { message: Bytes::new(), after }),
                None,
            )
            .path
        };
        assert_eq!(path("billing", &[]), "/v1/spaces/billing/batch");
        assert_eq!(path("default", &[]), "/v1/batch");
        assert_eq!(path("default", &["3-5", "7-2"]), "/v1/batch?token=3-5,7-2");
    }
}

//! The handshake: which node connects, from where, to which node, in which cluster and for which lane; and the rejection if
//! any of that is wrong.
//!
//! ```text
//! hello    magic "flotilla" · protocol u16 · lane u8 · from u64 · to u64 · cluster text · at text · [claim]
//! welcome  protocol u16 · node u64 · [claim, if the hello had one]
//! refused  code u8 · text
//! text     length u16 · UTF-8
//! ```
//!
//! A rejection, a hello up to its protocol field, and the frame header around them are fixed for ever, so that builds with
//! different protocols can report the mismatch. The rest belongs to the protocol.
//!
//! `to` is the intended node. A node that answers at another's address (a swapped disk, a stale DNS record) must never be
//! mistaken for it: it would vote and acknowledge in its name. `to` 0 asks which node is there: the welcome names it, and
//! the connection ends. `at` is the sender's advertised address, empty if it has none.
//!
//! A node that requires a [claim](super::cluster_identity) refuses a hello without one with the code [`CLAIM_REQUIRED`], and waits
//! for a second hello. An earlier release logs the text instead, and disconnects.

use super::cluster_identity::ClusterClaim;
use super::frame::{FrameError, FrameKind, FrameReader, ReceivedFrame, encode_frame};
use super::handshake_error::{HandshakeError, HandshakeRejection};
use super::lane_kind::LaneKind;
use super::local::LocalNodeContext;
use super::message::encode_truncated_text;
use crate::codec::{DecodeError, decode_string, expect_end, take_bytes, take_u8, take_u16, take_u64};
use bytes::{BufMut, Bytes};
use proto::{GroupId, NodeId};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

/// The protocol version after the handshake. Raised when any payload changes.
pub(crate) const PROTOCOL: u16 = 2;

const MAGIC: &[u8; 8] = b"flotilla";

/// The largest frame before the handshake completes.
pub(crate) const HELLO_BYTES_MAX: usize = 1 << 10;

/// The longest cluster name, in bytes: it fits the hello with room to spare.
pub(crate) const CLUSTER_BYTES_MAX: usize = 255;

/// The longest advertised address, in bytes: it fits the hello beside the longest cluster name.
pub(crate) const ADDRESS_BYTES_MAX: usize = 255;

/// The target of a hello that asks which node is there.
pub(crate) const ANY_NODE: NodeId = NodeId(0);

/// The code of the refusal that asks for a hello with a claim.
const CLAIM_REQUIRED: u8 = 7;

/// The first message of the connecting node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HelloMessage {
    pub(crate) protocol: u16,
    pub(crate) lane: LaneKind,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) cluster: String,
    /// The sender's advertised address; empty if it has none.
    pub(crate) at: String,
    pub(crate) claim: Option<ClusterClaim>,
}

impl HelloMessage {
    /// The hello that `local` sends to `to`.
    pub(crate) fn new(local: &LocalNodeContext, lane: LaneKind, to: NodeId) -> Self {
        let at = local.addresses.own_address();
        let claim = local.identity.requires_claims().then(|| local.identity.claim());
        Self { protocol: PROTOCOL, lane, from: local.node, to, cluster: local.cluster.clone(), at, claim }
    }

    pub(crate) fn encode(&self) -> Bytes {
        encode_frame(FrameKind::Hello, GroupId(0), 0, 64, |into| {
            into.put_slice(MAGIC);
            into.put_u16_le(self.protocol);
            into.put_u8(self.lane as u8);
            into.put_u64_le(self.from.0);
            into.put_u64_le(self.to.0);
            encode_truncated_text(into, &self.cluster);
            encode_truncated_text(into, &self.at);
            if let Some(claim) = self.claim {
                claim.encode_into(into);
            }
        })
    }

    fn decode(frame: &ReceivedFrame) -> Result<Self, HandshakeRejection> {
        if frame.kind != FrameKind::Hello {
            return Err(HandshakeRejection::Malformed(format!("expected a hello, found {:?}", frame.kind)));
        }
        Self::decode_payload(frame.payload.clone())
            .map_err(|error| HandshakeRejection::Malformed(error.to_string()))?
    }

    fn decode_payload(mut from: Bytes) -> Result<Result<Self, HandshakeRejection>, DecodeError> {
        let what = "hello";
        if take_bytes(&mut from, MAGIC.len(), what)? != MAGIC[..] {
            return Err(DecodeError { what, why: "does not begin with flotilla's name" });
        }
        let protocol = take_u16(&mut from, what)?;
        if protocol != PROTOCOL {
            // The remaining bytes may use a layout that this build does not know.
            let why = format!("you speak {protocol}, this node speaks {PROTOCOL}");
            return Ok(Err(HandshakeRejection::Protocol(why)));
        }
        let lane = take_u8(&mut from, what)?;
        let lane = LaneKind::from_byte(lane).ok_or(DecodeError { what, why: "unknown lane" })?;
        let (sender, to) = (NodeId(take_u64(&mut from, what)?), NodeId(take_u64(&mut from, what)?));
        let (cluster, at) = (decode_string(&mut from, what)?, decode_string(&mut from, what)?);
        if at.len() > ADDRESS_BYTES_MAX {
            return Err(DecodeError { what, why: "address is too long" });
        }
        let claim = ClusterClaim::decode_optional(&mut from)?;
        expect_end(&from, what, Ok(Self { protocol, lane, from: sender, to, cluster, at, claim }))
    }

    /// Checks that `node` of `cluster` is the sender's intended peer.
    fn check_intended_peer(&self, node: NodeId, cluster: &str) -> Result<(), HandshakeRejection> {
        if self.cluster != cluster {
            let why = format!(
                "you are of {:?}, this node is of {cluster:?}; --set cluster={cluster} says the same",
                self.cluster
            );
            return Err(HandshakeRejection::Cluster(why));
        }
        if self.to != node && self.to != ANY_NODE {
            return Err(HandshakeRejection::Node(format!("you look for {}, this is {node}", self.to)));
        }
        if self.from == node {
            return Err(HandshakeRejection::NumberInUse(format!(
                "you call yourself {node}, and so does this node"
            )));
        }
        Ok(())
    }
}

/// Performs the connecting side of the handshake; returns the node that answered and its claim, or `None` if it asks
/// for a hello with a claim.
///
/// # Errors
/// [`HandshakeError`].
pub(crate) async fn perform_client_handshake<R, W>(
    hello: &HelloMessage,
    reader: &mut FrameReader<R>,
    writer: &mut W,
) -> Result<Option<(NodeId, Option<ClusterClaim>)>, HandshakeError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let failed = |error: &dyn std::fmt::Display| HandshakeError::Unreached(error.to_string());
    writer.write_all(&hello.encode()).await.map_err(|error| failed(&error))?;
    let answer = reader.next().await.map_err(|error| match error {
        FrameError::Http => HandshakeError::ForClients,
        error => failed(&error),
    })?;
    let mut answer = answer.ok_or_else(|| failed(&"connection ended before it was welcome"))?;
    match answer.kind {
        FrameKind::Welcome => {
            let (node, claim) = decode_welcome(answer.payload)?;
            if hello.to == ANY_NODE || hello.to == node {
                return Ok(Some((node, claim)));
            }
            Err(HandshakeRejection::Node(format!("{} was looked for, and welcome by {node}", hello.to))
                .into())
        }
        FrameKind::Refused if hello.claim.is_none() && answer.payload.first() == Some(&CLAIM_REQUIRED) => {
            Ok(None)
        }
        FrameKind::Refused => {
            let code = take_u8(&mut answer.payload, "refusal")?;
            Err(rejection_from_code(code, decode_string(&mut answer.payload, "refusal")?).into())
        }
        kind => Err(HandshakeError::Unreached(format!("peer answered the greeting with {kind:?}"))),
    }
}

fn decode_welcome(mut from: Bytes) -> Result<(NodeId, Option<ClusterClaim>), DecodeError> {
    let what = "welcome";
    let (protocol, node) = (take_u16(&mut from, what)?, NodeId(take_u64(&mut from, what)?));
    if protocol != PROTOCOL {
        return Err(DecodeError { what, why: "of another protocol" });
    }
    if node == ANY_NODE {
        return Err(DecodeError { what, why: "names no node" });
    }
    let claim = ClusterClaim::decode_optional(&mut from)?;
    expect_end(&from, what, (node, claim))
}

fn rejection_from_code(code: u8, why: String) -> HandshakeRejection {
    match code {
        1 => HandshakeRejection::Protocol(why),
        2 => HandshakeRejection::Cluster(why),
        3 => HandshakeRejection::Node(why),
        4 => HandshakeRejection::Busy(why),
        6 => HandshakeRejection::NumberInUse(why),
        _ => HandshakeRejection::Malformed(why),
    }
}

fn http_client_rejection() -> HandshakeRejection {
    HandshakeRejection::Malformed(FrameError::Http.to_string())
}

/// Reads and validates a hello.
///
/// # Errors
/// The rejection to send (see [`encode_handshake_rejection`]) and log.
pub(crate) async fn receive_hello<R>(
    reader: &mut FrameReader<R>,
    node: NodeId,
    cluster: &str,
) -> Result<HelloMessage, HandshakeRejection>
where
    R: AsyncRead + Unpin,
{
    let frame = reader.next().await.map_err(|error| HandshakeRejection::Malformed(error.to_string()))?;
    let frame =
        frame.ok_or_else(|| HandshakeRejection::Malformed("connection ended before the hello".into()))?;
    let hello = HelloMessage::decode(&frame)?;
    hello.check_intended_peer(node, cluster)?;
    Ok(hello)
}

/// The frame with which `node` accepts a connection.
pub(crate) fn encode_welcome(node: NodeId, claim: Option<ClusterClaim>) -> Bytes {
    encode_frame(FrameKind::Welcome, GroupId(0), 0, 10, |into| {
        into.put_u16_le(PROTOCOL);
        into.put_u64_le(node.0);
        if let Some(claim) = claim {
            claim.encode_into(into);
        }
    })
}

/// The reply to a client that mistook the peer address for the client address.
const PEER_PORT_HINT: &str = "nodes talk to each other at this address; clients are served at http_listen, which is port 7101 \
    unless it is set";

/// The frame that rejects a peer; for an HTTP client, an HTTP response instead.
pub(crate) fn encode_handshake_rejection(why: &HandshakeRejection) -> Bytes {
    if *why == http_client_rejection() {
        let problem = format!(
            r#"{{"type":"about:blank","title":"Bad Request","status":400,"code":"bad_request","detail":"{PEER_PORT_HINT}","retryable":false,"outcome":"none"}}"#
        );
        let length = problem.len();
        let head = "HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\nconnection: close";
        return Bytes::from(format!("{head}\r\ncontent-length: {length}\r\n\r\n{problem}"));
    }
    let (code, text) = why.code_and_text();
    encode_refusal(code, text)
}

/// The frame that asks for a hello with a claim; `text` is for a peer that cannot send one.
pub(crate) fn encode_claim_request(text: &str) -> Bytes {
    encode_refusal(CLAIM_REQUIRED, text)
}

fn encode_refusal(code: u8, text: &str) -> Bytes {
    encode_frame(FrameKind::Refused, GroupId(0), 0, 64, |into| {
        into.put_u8(code);
        encode_truncated_text(into, text);
    })
}

#[cfg(test)]
mod tests {
    use super::super::frame::HEADER;
    use super::*;

    fn hello() -> HelloMessage {
        HelloMessage {
            protocol: PROTOCOL,
            lane: LaneKind::Bulk,
            from: NodeId(1),
            to: NodeId(2),
            cluster: "c".into(),
            at: "a:1".into(),
            claim: None,
        }
    }

    async fn judge(bytes: &[u8]) -> Result<HelloMessage, HandshakeRejection> {
        receive_hello(&mut FrameReader::new(bytes, HELLO_BYTES_MAX), NodeId(2), "c").await
    }

    async fn answered(hello: &HelloMessage, answer: &[u8]) -> Result<NodeId, HandshakeError> {
        perform_client_handshake(
            hello,
            &mut FrameReader::new(answer, HELLO_BYTES_MAX),
            &mut tokio::io::sink(),
        )
        .await
        .map(|welcome| welcome.expect("no claim is required").0)
    }

    fn framed(kind: FrameKind, payload: &[u8]) -> Bytes {
        encode_frame(kind, GroupId(0), 0, 0, |into| into.put_slice(payload))
    }

    /// The greetings' layouts do not drift, and those of refusals never change.
    #[test]
    fn golden_bytes() {
        let want: &[u8] = &[
            b'f', b'l', b'o', b't', b'i', b'l', b'l', b'a', 2, 0, 3, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0,
            0, 0, 0, 1, 0, b'c', 3, 0, b'a', b':', b'1',
        ];
        assert_eq!(&hello().encode()[HEADER..], want);
        assert_eq!(&encode_welcome(NodeId(258), None)[HEADER..], [2, 0, 2, 1, 0, 0, 0, 0, 0, 0]);
        let refusals: [fn(String) -> HandshakeRejection; 6] = [
            HandshakeRejection::Protocol,
            HandshakeRejection::Cluster,
            HandshakeRejection::Node,
            HandshakeRejection::Busy,
            HandshakeRejection::Malformed,
            HandshakeRejection::NumberInUse,
        ];
        for (code, why) in (1..).zip(refusals) {
            assert_eq!(&encode_handshake_rejection(&why("no".into()))[HEADER..], [code, 2, 0, b'n', b'o']);
        }
    }

    /// Claims keep their layout, and one that is cut or of an unknown kind is malformed.
    #[tokio::test]
    async fn golden_claims() {
        let plain = hello().encode().slice(HEADER..);
        for (claim, start) in [
            (ClusterClaim::Unassigned, [0, 0, 0]),
            (ClusterClaim::Id(proto::ClusterId(258)), [1, 2, 1]),
            (ClusterClaim::MemberDisk(proto::Incarnation(3)), [2, 3, 0]),
        ] {
            let (golden, hello) =
                ([&start[..], &[0; 14]].concat(), HelloMessage { claim: Some(claim), ..hello() });
            assert_eq!(hello.encode()[HEADER + plain.len()..], golden);
            assert_eq!(encode_welcome(NodeId(2), Some(claim))[HEADER + 10..], golden);
            assert_eq!(judge(&hello.encode()).await, Ok(hello));
            for bad in (1..golden.len()).map(|length| &golden[..length]).chain([&[3; 17][..]]) {
                let judged = judge(&framed(FrameKind::Hello, &[&plain[..], bad].concat())).await;
                assert!(matches!(judged, Err(HandshakeRejection::Malformed(_))), "{bad:?}");
            }
        }
        assert_eq!(encode_claim_request("no")[HEADER..], [7, 2, 0, b'n', b'o']);
    }

    /// The longest names fit a hello.
    #[tokio::test]
    async fn the_longest_hello_fits() {
        let (cluster, at) = ("c".repeat(CLUSTER_BYTES_MAX), "a".repeat(ADDRESS_BYTES_MAX));
        let longest = HelloMessage { cluster: cluster.clone(), at, ..hello() };
        let bytes = longest.encode();
        let mut bytes = FrameReader::new(&bytes[..], HELLO_BYTES_MAX);
        assert_eq!(receive_hello(&mut bytes, NodeId(2), &cluster).await, Ok(longest));
    }

    /// Only the node that is meant, in its own cluster and protocol, answers with a welcome; and any node
    /// to a hello that asks which one is there.
    #[tokio::test]
    async fn unexpected_peers_are_rejected() {
        for to in [NodeId(2), ANY_NODE] {
            let known = HelloMessage { to, ..hello() };
            assert_eq!(judge(&known.encode()).await, Ok(known.clone()));
            let wrong_cluster = HelloMessage { cluster: "d".into(), ..known.clone() };
            assert!(matches!(judge(&wrong_cluster.encode()).await, Err(HandshakeRejection::Cluster(_))));
            let namesake = HelloMessage { from: NodeId(2), ..known.clone() };
            assert!(matches!(judge(&namesake.encode()).await, Err(HandshakeRejection::NumberInUse(_))));
            let newer = HelloMessage { protocol: PROTOCOL + 1, ..known };
            assert!(matches!(judge(&newer.encode()).await, Err(HandshakeRejection::Protocol(_))));
        }
        let wrong_node = HelloMessage { to: NodeId(3), ..hello() };
        assert!(matches!(judge(&wrong_node.encode()).await, Err(HandshakeRejection::Node(_))));
    }

    /// An invalid hello is rejected as malformed: another protocol's bytes, truncation at any point, an overlong address, an
    /// invalid lane, or stray bytes.
    #[tokio::test]
    async fn hostile_hellos_are_malformed() {
        let malformed =
            async |bytes: &[u8]| matches!(judge(bytes).await, Err(HandshakeRejection::Malformed(_)));
        assert!(malformed(b"GET / HTTP/1.1\r\nHost: n2\r\n\r\n").await);
        assert!(malformed(b"").await);
        assert!(malformed(&HelloMessage { at: "a".repeat(ADDRESS_BYTES_MAX + 1), ..hello() }.encode()).await);
        let whole = hello().encode().slice(HEADER..);
        for length in 0..whole.len() {
            assert!(malformed(&framed(FrameKind::Hello, &whole[..length])).await, "{length}");
        }
        assert!(malformed(&framed(FrameKind::Hello, &[&whole[..], &[0]].concat())).await);
        assert!(malformed(&framed(FrameKind::Hello, &[&whole[..10], &[9], &whole[11..]].concat())).await);
        assert!(malformed(&framed(FrameKind::Welcome, &whole)).await);
    }

    /// A node that asks which one is there gets its id; one that wants a certain node accepts no other's welcome.
    #[tokio::test]
    async fn the_welcome_names_the_node() {
        let anybody = HelloMessage { to: ANY_NODE, ..hello() };
        assert_eq!(answered(&anybody, &encode_welcome(NodeId(17), None)).await, Ok(NodeId(17)));
        assert_eq!(answered(&hello(), &encode_welcome(NodeId(2), None)).await, Ok(NodeId(2)));
        let other = answered(&hello(), &encode_welcome(NodeId(17), None)).await;
        assert!(matches!(other, Err(HandshakeError::Refused(HandshakeRejection::Node(_)))), "{other:?}");
    }

    /// The rejected side learns the kind of error and its text; for an unknown kind, only the text.
    #[tokio::test]
    async fn the_reason_arrives() {
        let why = HandshakeRejection::Node("you look for n3, this is n2".into());
        let error = answered(&hello(), &encode_handshake_rejection(&why)).await.unwrap_err();
        assert_eq!(error.to_string(), "node does not match: you look for n3, this is n2");
        assert_eq!(error, HandshakeError::Refused(why));
        let in_use = HandshakeRejection::NumberInUse("no".into());
        assert_eq!(
            answered(&hello(), &encode_handshake_rejection(&in_use)).await,
            Err(HandshakeError::Refused(in_use))
        );
        let unknown = answered(&hello(), &framed(FrameKind::Refused, &[99, 2, 0, b'n', b'o'])).await;
        assert_eq!(unknown, Err(HandshakeError::Refused(HandshakeRejection::Malformed("no".into()))));
    }

    /// Clients and nodes that connect to each other's port get an error in their own protocol.
    #[tokio::test]
    async fn addresses_are_mixed_up() {
        let answer = answered(&hello(), b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        assert_eq!(answer, Err(HandshakeError::ForClients));
        let why = judge(b"GET /v1/cluster HTTP/1.1\r\nHost: n2\r\n\r\n").await.expect_err("it is a client");
        let response = String::from_utf8(encode_handshake_rejection(&why).to_vec()).expect("text");
        let (head, body) = response.split_once("\r\n\r\n").expect("a head");
        assert!(
            head.starts_with("HTTP/1.1 400 ") && head.ends_with(&format!("content-length: {}", body.len()))
        );
        assert!(body.contains("clients are served at http_listen"), "{body}");
    }

    /// No other bytes pass for a welcome or a refusal: cut, with stray bytes, of another protocol, naming no node,
    /// or of another kind.
    #[tokio::test]
    async fn hostile_answers_are_none() {
        let anybody = HelloMessage { to: ANY_NODE, ..hello() };
        let unreached = async |answer: &[u8]| {
            matches!(answered(&anybody, answer).await, Err(HandshakeError::Unreached(_)))
        };
        let welcomed = encode_welcome(NodeId(17), None);
        for length in 0..welcomed.len() - HEADER {
            assert!(unreached(&framed(FrameKind::Welcome, &welcomed[HEADER..][..length])).await, "{length}");
            assert!(unreached(&welcomed[..HEADER + length]).await, "{length}");
        }
        assert!(unreached(&framed(FrameKind::Welcome, &[&welcomed[HEADER..], &[0]].concat())).await);
        assert!(unreached(&framed(FrameKind::Welcome, &[1, 0, 17, 0, 0, 0, 0, 0, 0, 0])).await);
        assert!(unreached(&encode_welcome(ANY_NODE, None)).await);
        assert!(unreached(&framed(FrameKind::Pong, &welcomed[HEADER..])).await);
        for cut in [&[][..], &[3], &[3, 2], &[3, 2, 0, b'n'], &[3, 1, 0, 0xff]] {
            assert!(unreached(&framed(FrameKind::Refused, cut)).await, "{cut:?}");
        }
        assert!(unreached(b"").await);
    }
}

//! Why a handshake fails.

use crate::codec::DecodeError;
use common::refusals::{Refusal, RefusalKind};

/// How two nodes' clusters differ. Both share one code, which earlier releases can print, so the text tells them apart.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClusterMismatch {
    Name,
    Id,
}

impl ClusterMismatch {
    fn decode(why: &str) -> Self {
        if why.starts_with(Self::Id.prefix()) { Self::Id } else { Self::Name }
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Name => "",
            Self::Id => "two clusters have the same name",
        }
    }
}

/// Why a node rejects a connection, each with a readable reason.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum HandshakeRejection {
    /// It speaks another protocol.
    #[error("protocol does not match: {0}")]
    Protocol(String),
    /// It is of another cluster.
    #[error("cluster does not match: {0}")]
    Cluster(String),
    /// It is not the intended node.
    #[error("node does not match: {0}")]
    Node(String),
    /// It is overloaded; a later attempt may succeed.
    #[error("node takes no connection: {0}")]
    Busy(String),
    /// It cannot decode the hello.
    #[error("greeting is malformed: {0}")]
    Malformed(String),
    /// It has the sender's own node id.
    #[error("number is in use: {0}")]
    NumberInUse(String),
}

/// Why a handshake failed, split by what the connecting node does next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// Correct the address or this node's identity: the node there rejects the connection.
    #[error(transparent)]
    Refused(#[from] HandshakeRejection),
    /// Correct the address: clients are served there.
    #[error("clients are served there, and not other nodes")]
    ForClients,
    /// Retry: there was no reply, or not one from a node.
    #[error("{0}")]
    Unreached(String),
}

impl From<DecodeError> for HandshakeError {
    fn from(error: DecodeError) -> Self {
        Self::Unreached(error.to_string())
    }
}

impl HandshakeRejection {
    pub(super) fn other_cluster_id(evidence: &str) -> Self {
        let prefix = ClusterMismatch::Id.prefix();
        Self::Cluster(format!(
            "{prefix}: {evidence}; find out which one has your data, stop the nodes of the other, and keep all \
             data directories, which may be the last copy"
        ))
    }

    /// Whether the two nodes belong to different clusters of the same name.
    pub fn is_other_cluster_id(&self) -> bool {
        matches!(self, Self::Cluster(why) if ClusterMismatch::decode(why) == ClusterMismatch::Id)
    }

    pub(super) fn to_refusal(&self) -> Refusal<'static> {
        let (reason, remedy) = match self {
            Self::Protocol(_) => ("a node speaks another version of the protocol", "upgrade the older node"),
            Self::Cluster(_) if self.is_other_cluster_id() => (
                "a node belongs to another cluster of this name",
                "stop the wrong nodes, and keep their data directories",
            ),
            Self::Cluster(_) => ("a node belongs to another cluster", "correct its cluster, members or join"),
            Self::Node(_) => {
                ("a node expects another node at this address", "correct members or peer_advertise")
            }
            Self::Busy(_) => (
                "the limit of connections is reached",
                "raise transport.connections_max, and if needed the hard limit of open files",
            ),
            Self::Malformed(_) => (
                "the other side does not speak the nodes' protocol",
                "send clients to http_listen, and compare the nodes' tls.mode",
            ),
            Self::NumberInUse(_) => ("another node has this node's id", "give each its own setting node"),
        };
        Refusal { kind: RefusalKind::Connection, source: "peers", reason, remedy }
    }

    /// The code and the text that cross the wire.
    pub(super) fn code_and_text(&self) -> (u8, &str) {
        match self {
            Self::Protocol(why) => (1, why),
            Self::Cluster(why) => (2, why),
            Self::Node(why) => (3, why),
            Self::Busy(why) => (4, why),
            Self::Malformed(why) => (5, why),
            Self::NumberInUse(why) => (6, why),
        }
    }
}

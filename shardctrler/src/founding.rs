//! Whether a cluster was founded on purpose, or by empty disks of another cluster that reached them too late.

use bincode::{Decode, Encode};
use proto::NodeId;

/// What has become known of a cluster's founding. The variants' numbers are on disk.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum FoundingVerdict {
    /// Another cluster called a founder as its member while this one was new, so this one serves no keys.
    Contested {
        /// The caller.
        by: NodeId,
        /// Its peer address.
        address: String,
    },
    /// A restore or the operator has shown that it replaces any other cluster. This is final.
    Confirmed,
}

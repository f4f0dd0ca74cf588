//! The service's ports and settings.

use service_host::CustomSetting;
use std::num::{NonZeroU16, NonZeroU32, NonZeroU64};
use std::str::FromStr;

/// A listener, and the tree that it serves.
#[derive(Clone, Copy)]
pub(crate) struct TreePort {
    pub(crate) listener: &'static str,
    pub(crate) tree: &'static str,
}

pub(crate) const MAIN_PORT: TreePort = TreePort { listener: "clients", tree: "etcd" };
pub(crate) const EVENTS_PORT: TreePort = TreePort { listener: "events", tree: "etcd-events" };

pub(crate) const ALL: [CustomSetting; 8] = [
    ADVERTISE,
    CLIENT_AUTHORITY,
    LOGIN_TTL_MS,
    PROGRESS_INTERVAL_MS,
    PUBLIC_MEMBER_LIST,
    REQUEST_BYTES_MAX,
    TXN_OPS_MAX,
    WATCH_BYTES_MAX,
];

pub(crate) const ADVERTISE: CustomSetting = CustomSetting::new::<AdvertisedAddress>(
    "advertise",
    "",
    "The host:port that the member list gives for this node. If empty, it follows from `listen`.",
);

pub(crate) const CLIENT_AUTHORITY: CustomSetting = CustomSetting::client_authority(
    "PEM file of the CAs that sign clients' certificates. Such a certificate gives access to all of etcd's keys, or after `etcdctl auth enable` to those of the user that it names. Other clients then need a token or a password. Never use `tls.authority` here: its certificates are those of nodes.",
);

pub(crate) const LOGIN_TTL_MS: CustomSetting = CustomSetting::new::<NonZeroU64>(
    "login_ttl_ms",
    "300000",
    "How long a user's login lasts after its last use at a node, in ms, as etcd's --auth-token-ttl. Keep it above a few seconds, and raise it for clients that never log in again.",
);

pub(crate) const PROGRESS_INTERVAL_MS: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "progress_interval_ms",
    "5000",
    "Time between the progress notifications of an idle watcher that asks for them, in ms.",
);

pub(crate) const REQUEST_BYTES_MAX: CustomSetting = CustomSetting::new::<RequestSizeLimit>(
    "request_bytes_max",
    "1572864",
    "Largest write, in bytes, as etcd's --max-request-bytes; up to 10485760. Larger values that are stored stay readable.",
);

pub(crate) const PUBLIC_MEMBER_LIST: CustomSetting = CustomSetting::new::<bool>(
    "public_member_list",
    "false",
    "Whether clients without credentials may list the nodes' addresses, as `etcdctl endpoint --cluster` does even with `--user`.",
);

pub(crate) const TXN_OPS_MAX: CustomSetting = CustomSetting::new::<NonZeroU16>(
    "txn_ops_max",
    "128",
    "Most comparisons, or operations of a branch, in a transaction.",
);

pub(crate) const WATCH_BYTES_MAX: CustomSetting = CustomSetting::new::<usize>(
    "watch_bytes_max",
    "0",
    "The memory for a node's watchers of each tree, of which one stream may take half. 0 is a sixteenth of the node's limit, up to 2 GiB.",
);

pub(crate) struct AdvertisedAddress(pub(crate) Option<String>);

impl FromStr for AdvertisedAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match proto::split_address(text) {
            _ if text.is_empty() => Ok(Self(None)),
            Some(_) => Ok(Self(Some(text.to_owned()))),
            None => Err(format!("must be host:port, not {text}")),
        }
    }
}

/// A value of [`REQUEST_BYTES_MAX`].
#[derive(Clone, Copy)]
pub(crate) struct RequestSizeLimit(usize);

impl RequestSizeLimit {
    /// The copies of a larger request in JSON would exceed the memory that a full node grants one request.
    const BYTES_MAX: usize = 10 << 20;

    pub(crate) fn value_bytes(self) -> usize {
        self.0
    }

    /// The longest value, with its key in a comparison and in both branches.
    pub(crate) fn write_bytes(self) -> usize {
        self.0 + (24 << 10)
    }

    /// The longest message of any method, as in etcd.
    pub(crate) fn message_bytes(self) -> usize {
        self.0 + (512 << 10)
    }
}

impl FromStr for RequestSizeLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bytes = text.parse().ok().filter(|bytes| (1..=Self::BYTES_MAX).contains(bytes));
        bytes
            .map(Self)
            .ok_or_else(|| format!("must be a whole number from 1 to {}, not {text}", Self::BYTES_MAX))
    }
}

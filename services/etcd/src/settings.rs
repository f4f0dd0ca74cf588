//! The service's ports and settings.

use service_host::CustomSetting;
use std::num::{NonZeroU16, NonZeroU32};
use std::str::FromStr;

/// A listener, and the tree that it serves.
#[derive(Clone, Copy)]
pub(crate) struct TreePort {
    pub(crate) listener: &'static str,
    pub(crate) tree: &'static str,
}

pub(crate) const MAIN_PORT: TreePort = TreePort { listener: "clients", tree: "etcd" };
pub(crate) const EVENTS_PORT: TreePort = TreePort { listener: "events", tree: "etcd-events" };

pub(crate) const ALL: [CustomSetting; 5] =
    [ADVERTISE, CLIENT_AUTHORITY, PROGRESS_INTERVAL_MS, TXN_OPS_MAX, WATCH_BYTES_MAX];

pub(crate) const ADVERTISE: CustomSetting = CustomSetting::new::<AdvertisedAddress>(
    "advertise",
    "",
    "The host:port that the member list gives for this node. If empty, it follows from `listen`.",
);

pub(crate) const CLIENT_AUTHORITY: CustomSetting = CustomSetting::client_authority(
    "PEM file of the CAs that sign clients' certificates. Such a certificate gives access to all of etcd's keys, and other clients then need a token. Never use `tls.authority` here: its certificates are those of nodes.",
);

pub(crate) const PROGRESS_INTERVAL_MS: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "progress_interval_ms",
    "5000",
    "Time between the progress notifications of an idle watcher that asks for them, in ms.",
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

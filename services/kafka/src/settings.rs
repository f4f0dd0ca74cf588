//! The service's settings, and the addresses under which this node is advertised to clients.

use service_host::{CustomSetting, Host, ListenerSettings, Settings};
use service_partitions::PARTITIONS_MAX;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;

/// The name of the listener that every broker has.
pub(crate) const LISTENER: &str = "kafka";

/// The others open if `listen` names them. They differ only in the addresses that their clients are given.
const LISTENERS: [&str; 3] = [LISTENER, "internal", "external"];

const CLUSTER_ID_BYTES_MAX: usize = 255;

pub(crate) const ADVERTISE: CustomSetting = CustomSetting::new::<AdvertisedAddresses>(
    "advertise",
    "",
    "The host:port at which clients reach this node. If empty, it is `listen`, with the host of the node's HTTP address
     in place of 0.0.0.0. For clients in other networks, add `internal=host:port` or `external=host:port` here and to
     `listen`, after a comma.",
);

pub(crate) const AUTO_CREATE_TOPICS: CustomSetting = CustomSetting::new::<BooleanSetting>(
    "auto_create_topics",
    "true",
    "Whether a client that may write to a topic creates it by using it.",
);

pub(crate) const CLUSTER_ID: CustomSetting = CustomSetting::new::<ChosenClusterId>(
    "cluster_id",
    "",
    "The cluster id that clients are given; the same on all nodes. If empty, it is the cluster's name, or its random id if the
     name is the default. Set it to keep an id across an upgrade or a restore.",
);

pub(crate) const DEFAULT_PARTITIONS: CustomSetting = CustomSetting::new::<PartitionCount>(
    "default_partitions",
    "1",
    "The number of partitions of a topic whose creator gives none.",
);

/// Disabled, at Kafka's port. Each client opens a connection to every broker, and a request may hold many batches.
pub(crate) fn default_settings() -> Settings {
    let settings = Settings::listening("127.0.0.1:9092");
    let doors = settings.doors.map(|listener| ListenerSettings {
        connections_max: 10_000,
        message_bytes_max: 16 << 20,
        ..listener
    });
    Settings { doors, ..settings }
}

/// The listeners of this node.
pub(crate) fn listener_names(host: &Host) -> impl Iterator<Item = &'static str> {
    LISTENERS.into_iter().filter(|name| *name == LISTENER || host.names_door(name))
}

/// The hosts and ports that the operator gave, by listener.
pub(crate) struct AdvertisedAddresses(BTreeMap<&'static str, (String, u16)>);

impl AdvertisedAddresses {
    /// The host and port for clients of the `listener` at `listen`, on a node that is a member with the address `http`.
    pub(crate) fn resolve(&self, listener: &str, listen: &str, http: &str) -> Option<(String, u16)> {
        self.0.get(listener).cloned().or_else(|| {
            let (host, port) = proto::split_address(listen)?;
            let host = if is_wildcard(host) { proto::split_address(http)?.0 } else { host };
            Some((host.to_owned(), port))
        })
    }

    pub(crate) fn listeners(&self) -> impl Iterator<Item = &'static str> {
        self.0.keys().copied()
    }
}

impl FromStr for AdvertisedAddresses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut addresses = BTreeMap::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (name, address) = part.split_once('=').unwrap_or((LISTENER, part));
            let Some(listener) = LISTENERS.into_iter().find(|known| *known == name.trim()) else {
                return Err(format!("must name one of the listeners {}, not {name:?}", LISTENERS.join(", ")));
            };
            let address = match proto::split_address(address.trim()) {
                Some((host, port @ 1..)) if !is_wildcard(host) => (host.to_owned(), port),
                _ => return Err(format!("must be a host:port that clients can connect to, not {address:?}")),
            };
            if addresses.insert(listener, address).is_some() {
                return Err(format!("must have one address for each listener, but has two for {listener}"));
            }
        }
        Ok(Self(addresses))
    }
}

fn is_wildcard(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
}

pub(crate) struct BooleanSetting(pub(crate) bool);

impl FromStr for BooleanSetting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.parse().map(Self).map_err(|_| format!("must be true or false, not {text:?}"))
    }
}

/// `None` if the operator has chosen none.
pub(crate) struct ChosenClusterId(pub(crate) Option<String>);

impl FromStr for ChosenClusterId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > CLUSTER_ID_BYTES_MAX || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!(
                "must be up to {CLUSTER_ID_BYTES_MAX} ASCII characters without spaces, not {text:?}"
            ));
        }
        Ok(Self((!text.is_empty()).then(|| text.to_owned())))
    }
}

pub(crate) struct PartitionCount(pub(crate) u32);

impl FromStr for PartitionCount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let count = text.parse().ok().filter(|count| (1..=PARTITIONS_MAX).contains(count));
        count.map(Self).ok_or_else(|| format!("must be a number from 1 to {PARTITIONS_MAX}, not {text:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The setting wins over the listener's address, and a wildcard is never advertised.
    #[test]
    fn the_advertised_address_is_one_that_clients_can_use() {
        for (setting, listen, host, port) in [
            ("", "127.0.0.1:9092", "127.0.0.1", 9092),
            ("", "0.0.0.0:9092", "n1", 9092),
            ("", "[::]:9093", "n1", 9093),
            ("external=a:1", "0.0.0.0:9092", "n1", 9092),
            ("external=a:1, b:2", "0.0.0.0:9092", "b", 2),
            ("[::1]:7231", "0.0.0.0:9092", "::1", 7231),
        ] {
            let setting: AdvertisedAddresses = setting.parse().unwrap();
            assert_eq!(setting.resolve(LISTENER, listen, "n1:7101"), Some((host.to_owned(), port)));
        }
        for bad in ["n1", "n1:0", "0.0.0.0:9092", "PLAINTEXT://n1:9092", "a:1,b:2", "outer=a:1"] {
            assert!(bad.parse::<AdvertisedAddresses>().is_err(), "{bad}");
        }
    }
}

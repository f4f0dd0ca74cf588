//! The service's settings, and the address under which this node is advertised to clients.

use service_host::{CustomSetting, ListenerSettings, Settings};
use service_partitions::PARTITIONS_MAX;
use std::net::IpAddr;
use std::str::FromStr;

/// The name of the service's listener.
pub(crate) const LISTENER: &str = "kafka";

pub(crate) const ADVERTISE: CustomSetting = CustomSetting::new::<AdvertisedAddress>(
    "advertise",
    "",
    "The host:port at which clients reach this node. If empty, it is `listen`, with the host of the node's HTTP address
     in place of 0.0.0.0.",
);

pub(crate) const AUTO_CREATE_TOPICS: CustomSetting = CustomSetting::new::<BooleanSetting>(
    "auto_create_topics",
    "true",
    "Whether a client that may write to a topic creates it by using it.",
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

/// A host and a port, if the operator gave them.
pub(crate) struct AdvertisedAddress(Option<(String, u16)>);

impl AdvertisedAddress {
    /// The host and port for clients of a node that listens at `listen` and is a member with the address `http`.
    pub(crate) fn resolve(self, listen: &str, http: &str) -> Option<(String, u16)> {
        self.0.or_else(|| {
            let (host, port) = proto::split_address(listen)?;
            let host = if is_wildcard(host) { proto::split_address(http)?.0 } else { host };
            Some((host.to_owned(), port))
        })
    }
}

impl FromStr for AdvertisedAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match proto::split_address(text) {
            None if text.is_empty() => Ok(Self(None)),
            Some((host, port @ 1..)) if !is_wildcard(host) => Ok(Self(Some((host.to_owned(), port)))),
            _ => Err(format!("must be a host:port that clients can connect to, not {text:?}")),
        }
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
            ("[::1]:7231", "0.0.0.0:9092", "::1", 7231),
        ] {
            let setting: AdvertisedAddress = setting.parse().unwrap();
            assert_eq!(setting.resolve(listen, "n1:7101"), Some((host.to_owned(), port)));
        }
        for bad in ["n1", "n1:0", "0.0.0.0:9092", "PLAINTEXT://n1:9092"] {
            assert!(bad.parse::<AdvertisedAddress>().is_err(), "{bad}");
        }
    }
}

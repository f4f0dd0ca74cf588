//! The name and the address that Sentinel clients are given.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{CustomSetting, Endpoint, Host};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

pub(crate) const ADVERTISE: CustomSetting = CustomSetting::new::<AdvertiseSetting>(
    "advertise",
    "",
    "The host:port at which Sentinel clients reach this node. If empty, it is `listen`, with the host of the node's HTTP
     address in place of 0.0.0.0.",
);

pub(crate) const MASTER_NAME: CustomSetting = CustomSetting::new::<MasterName>(
    "sentinel_master_name",
    "mymaster",
    "The name of the master that Sentinel clients ask for. Set the same on all nodes.",
);

/// Where clients reach a node's Redis port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(super) struct AdvertisedAddress {
    /// A name or an IP address.
    pub(super) host: String,
    pub(super) port: u16,
}

impl AdvertisedAddress {
    /// The address of this node, whose HTTP address is `http`; `None` if its Redis port is closed.
    pub(super) fn of(host: &Host, http: &str) -> Option<Self> {
        let listen = host.door_address("redis")?;
        let AdvertiseSetting(configured) = host.custom_setting(&ADVERTISE);
        configured.or_else(|| Endpoint::new(listen, http).map(|at| Self { host: at.host, port: at.port }))
    }
}

/// As in Sentinel's events.
impl fmt::Display for AdvertisedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.host, self.port)
    }
}

struct AdvertiseSetting(Option<AdvertisedAddress>);

impl FromStr for AdvertiseSetting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_wildcard = |host: &str| host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified());
        match Endpoint::new(text, text) {
            None if text.is_empty() => Ok(Self(None)),
            Some(Endpoint { host, port: port @ 1.., .. }) if !is_wildcard(&host) => {
                Ok(Self(Some(AdvertisedAddress { host, port })))
            }
            _ => Err(format!("must be a host:port that clients can connect to, not {text:?}")),
        }
    }
}

/// One word, because clients split events at spaces.
pub(super) struct MasterName(pub(super) String);

impl FromStr for MasterName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            true => Ok(Self(text.to_owned())),
            false => Err(format!("must be one word of printable ASCII, not {text:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node does not start with an address or a name that clients cannot use.
    #[test]
    fn unusable_settings_are_refused() {
        for good in ["", "db.example:6379", "[::1]:6379"] {
            assert!(good.parse::<AdvertiseSetting>().is_ok(), "{good}");
        }
        for bad in ["db.example", "db.example:0", "0.0.0.0:6379", "[::]:6379", "a b:1"] {
            assert!(bad.parse::<AdvertiseSetting>().is_err(), "{bad}");
        }
        assert!(["", "my master"].iter().all(|bad| bad.parse::<MasterName>().is_err()));
    }
}

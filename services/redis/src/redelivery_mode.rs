//! The setting that decides whether blocking pops store receipts.

use service_host::CustomSetting;
use std::str::FromStr;

pub(crate) const REDELIVERY: CustomSetting = CustomSetting::new::<RedeliveryMode>(
    "redelivery",
    "sentinel",
    "When an item of BLPOP, BRPOP or BLMPOP returns to its list if the reply is not sent: `always`, `never`, or `sentinel`
     for once a client has asked a cluster of several nodes for its Sentinel master. An item can then be delivered twice.",
);

/// The setting `redelivery`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RedeliveryMode {
    Always,
    Never,
    /// Applications that are written for Redis' failover expect that it can undo a pop. Others may rely on it never doing so.
    WithSentinel,
}

impl FromStr for RedeliveryMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "always" => Ok(Self::Always),
            "never" => Ok(Self::Never),
            "sentinel" => Ok(Self::WithSentinel),
            _ => Err(format!("must be always, never or sentinel, not {text:?}")),
        }
    }
}

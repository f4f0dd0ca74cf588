//! `[audit]`: which changes this node records with their author.

use super::List;
use serde::{Deserialize, Serialize};

/// Each field's meaning stands in the sample.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Audit {
    /// The spaces whose keys keep who changed them last.
    pub(crate) writes: List,
}

impl Audit {
    /// Checks the values alone; the message starts with the name of the offending field.
    pub(super) fn validate(&self) -> Result<(), String> {
        // `true` is a valid name of a space, but here it is meant as a switch.
        let is_wrong =
            |name: &&String| !proto::is_space_name(name) || ["true", "false"].contains(&name.as_str());
        match self.writes.0.iter().find(is_wrong) {
            Some(name) => Err(format!("writes must name spaces, as in \"default,billing\", not {name:?}")),
            None => Ok(()),
        }
    }
}

//! `[audit]`: which changes this node records with their author.

use super::list::List;

proto::settings! {
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct AuditConfig {
        /// Spaces whose keys record their last writer. `flotilla kv who KEY` shows it. Give all nodes the same list, as in
        /// "default,billing".
        pub(crate) writes: List = List::new(); reloadable = true,
    }
}

impl AuditConfig {
    /// Checks the values alone; the message starts with the name of the offending field.
    pub(super) fn validate(&self) -> Result<(), String> {
        // `true` is a valid name of a space, but here it is meant as a switch.
        let is_wrong =
            |name: &&String| !proto::is_space_name(name) || ["true", "false"].contains(&name.as_str());
        match self.writes.iter().find(is_wrong) {
            Some(name) => Err(format!("writes must name spaces, as in \"default,billing\", not {name:?}")),
            None => Ok(()),
        }
    }
}

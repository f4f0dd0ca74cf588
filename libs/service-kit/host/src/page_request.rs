//! What the console passes to a service's page.

use access::Caller;
use std::collections::BTreeMap;

/// A request for a console page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsolePageRequest {
    /// The caller.
    pub caller: Caller,
    /// What follows `/<name>/` in the address; empty for the page itself.
    pub path: String,
    /// The query's parameters, decoded.
    pub query: BTreeMap<String, String>,
}

//! The machine that a request comes from.
//!
//! In Consul each machine has its own agent, and IDs, node checks and maintenance are local to it. Here all machines share one
//! agent, so the source address of a request takes that role.

use crate::permission::RegistrationFilter;
use crate::response::ConsulApiError;
use crate::rows::NODE;
use crate::state::ConsulApiState;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use serde_json::{Map, Value};
use service_host::{Host, HttpPeer};
use service_registry_engine::{MACHINE_FIELD, machine_name_for_host, without_brackets};
use std::net::IpAddr;
use tokio::net::lookup_host;
use tokio::sync::OnceCell;

/// The field beside an instance or a node check that names the machine that registered it. Earlier releases wrote none.
pub(crate) const CALLER: &str = "Caller";

/// Whether the agent is known to have registered the entry with these fields. `/v1/registry` names instances and checks per
/// service, so an equal ID there is a coincidence, and no reason to remove the entry.
pub(crate) fn is_agent_entry(fields: &Map<String, Value>) -> bool {
    fields.contains_key(CALLER)
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct CallerMachine {
    /// The machine's name in the registry: `flotilla@ADDRESS`, or `flotilla` in a cluster on `localhost`.
    pub(crate) node: String,
    pub(crate) address: IpAddr,
    /// Other services do not exist for this caller, whatever their IDs.
    pub(crate) allowed: RegistrationFilter,
}

/// The machine of this node, and so of its callers on `localhost`.
#[derive(Default)]
struct LocalMachineName(OnceCell<String>);

impl FromRequestParts<ConsulApiState> for CallerMachine {
    type Rejection = ConsulApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ConsulApiState) -> Result<Self, ConsulApiError> {
        let visitor = parts.extensions.get::<HttpPeer>().expect("the host names the peer of each request");
        let address = visitor.peer.ip().to_canonical();
        let mut node = machine_name_for_host(&address.to_string());
        if node == NODE {
            let own = state.host.shared::<LocalMachineName>();
            node.clone_from(own.0.get_or_try_init(|| resolve_local_machine(&state.host)).await?);
        }
        Ok(Self { node, address, allowed: RegistrationFilter::of_request(parts) })
    }
}

impl CallerMachine {
    /// The machine of a service that this caller registers at `address`. An IP address identifies it, so that one tool can
    /// register the services of many machines. `localhost` and host names do not, and stand for the caller's.
    pub(crate) fn machine_for(&self, address: &str) -> String {
        let (machine, is_name) =
            (machine_name_for_host(address), without_brackets(address).parse::<IpAddr>().is_err());
        if machine == NODE || (is_name && self.node != NODE) { self.node.clone() } else { machine }
    }

    /// Whether the entry with these fields is this caller's: it registered the entry, or runs on the entry's machine, or no
    /// caller is recorded.
    pub(crate) fn owns_entry(&self, fields: &Map<String, Value>) -> bool {
        let is_own = |name: &Value| *name == self.node;
        fields.get(CALLER).is_none_or(is_own) || fields.get(MACHINE_FIELD).is_some_and(is_own)
    }
}

/// The machine at this node's advertised address, by IP address where its name resolves to one that others can use.
async fn resolve_local_machine(host: &Host) -> Result<String, ConsulApiError> {
    let listed = host
        .listed()
        .await?
        .ok_or_else(|| ConsulApiError::internal("the cluster does not list this node"))?;
    let name = listed.http.rsplit_once(':').map_or(&*listed.http, |(name, _)| name);
    let resolved = lookup_host(&listed.http).await.into_iter().flatten().map(|address| address.ip());
    // `IpAddr` sorts IPv4 first.
    let address = resolved.filter(|address| !address.is_loopback()).min();
    Ok(address
        .map_or_else(|| machine_name_for_host(name), |address| machine_name_for_host(&address.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A service runs at its IP address; at `localhost` or a host name it runs on the machine that registers it, if that is known.
    #[test]
    fn a_service_is_on_the_machine_at_its_address() {
        let caller = |address: &str| CallerMachine {
            node: machine_name_for_host(address),
            address: address.parse().unwrap(),
            allowed: RegistrationFilter::default(),
        };
        let addresses = ["10.0.0.2", "[fd00::2]", "127.0.0.1", "db"];
        assert_eq!(
            addresses.map(|address| caller("10.0.0.1").machine_for(address)),
            ["flotilla@10.0.0.2", "flotilla@fd00::2", "flotilla@10.0.0.1", "flotilla@10.0.0.1"]
        );
        assert_eq!(
            addresses.map(|address| caller("127.0.0.1").machine_for(address)),
            ["flotilla@10.0.0.2", "flotilla@fd00::2", NODE, "flotilla@db"]
        );
    }
}

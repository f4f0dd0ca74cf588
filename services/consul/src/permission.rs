//! What a token with scopes may do. A scope for the registry opens the routes of services, and only for its names.
//!
//! A route that is not listed here needs a scope for all of Consul, so a new one is closed until it checks names itself.

use crate::response::ConsulApiError;
use axum::http::StatusCode;
use axum::http::request::Parts;
use service_host::{Caller, HttpPeer, Right};

/// The paths whose handlers check or filter the names of services, or show none.
const PATHS_FOR_SOME_SERVICES: [&str; 9] = [
    "/v1/agent/check",
    "/v1/agent/health/service/",
    "/v1/agent/self",
    "/v1/agent/service",
    "/v1/catalog/datacenters",
    "/v1/catalog/service",
    "/v1/health/checks/",
    "/v1/health/service/",
    "/v1/status/",
];

/// The paths that reach nothing but the registry. Their machines and node checks concern all services.
const PATHS_FOR_ALL_SERVICES: [&str; 3] = ["/v1/agent/", "/v1/catalog/", "/v1/health/"];

/// A request's token and the right that its method needs. It is empty for a caller without scopes, whom the listener has checked.
#[derive(Clone, Debug, Default)]
pub(crate) struct RegistrationFilter(Option<(Caller, Right)>);

impl RegistrationFilter {
    pub(crate) fn of_request(head: &Parts) -> Self {
        let right = if head.method.is_safe() { Right::Read } else { Right::Write };
        let peer = head.extensions.get::<HttpPeer>().filter(|peer| !peer.caller.scopes().is_empty());
        Self(peer.map(|peer| (peer.caller.clone(), right)))
    }

    pub(crate) fn check_path(&self, path: &str) -> Result<(), ConsulApiError> {
        let Some((caller, right)) = &self.0 else { return Ok(()) };
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
        if is_in(&PATHS_FOR_SOME_SERVICES) {
            Ok(())
        } else if is_in(&PATHS_FOR_ALL_SERVICES) {
            self.check_all_services()
        } else {
            caller.may_use_whole_service(*right, "consul").map_err(|error| permission_denied(&error.message))
        }
    }

    pub(crate) fn check_service(&self, service: &str) -> Result<(), ConsulApiError> {
        let Some((caller, right)) = &self.0 else { return Ok(()) };
        caller.may_access_registration(*right, service).map_err(|error| permission_denied(&error.message))
    }

    pub(crate) fn check_all_services(&self) -> Result<(), ConsulApiError> {
        self.check_service("")
    }

    pub(crate) fn includes(&self, service: &str) -> bool {
        self.0.as_ref().is_none_or(|(caller, right)| caller.reaches_registration(*right, service))
    }

    /// Equal for requests that see the same services.
    pub(crate) fn listing_key(&self) -> Option<String> {
        self.0.as_ref().map(|(caller, _)| format!("{:?}", caller.scopes()))
    }
}

/// Consul's clients recognise the first words.
fn permission_denied(why: &str) -> ConsulApiError {
    ConsulApiError::new(StatusCode::FORBIDDEN, format!("Permission denied: {why}"))
}

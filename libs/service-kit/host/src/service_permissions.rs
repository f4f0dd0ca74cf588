//! What the routes, ports and pages of each service demand, collected so that the node can say what a token reaches.

use crate::host::Host;
use access::{Caller, PermissionTarget, ServiceAdmission};
use http_routes::RoutePermission;
use proto::{DEFAULT_SPACE, Right};
use std::collections::BTreeMap;

/// The service that shows the other services' pages.
const CONSOLE: &str = "console";

/// By the services' names.
#[derive(Debug, Default)]
pub(crate) struct ServicePermissions(BTreeMap<&'static str, Requirements>);

#[derive(Debug)]
struct Requirements {
    /// Those of the routes and ports that take a token.
    permissions: Vec<RoutePermission>,
    has_page: bool,
}

impl ServicePermissions {
    pub(crate) fn add_service(
        &mut self,
        name: &'static str,
        permissions: impl IntoIterator<Item = RoutePermission>,
        has_page: bool,
    ) {
        let permissions = permissions.into_iter().filter(|it| !matches!(it, RoutePermission::Open { .. }));
        self.0.insert(name, Requirements { permissions: permissions.collect(), has_page });
    }

    /// Other nodes may run the service. Its routes are unknown here, so the least that one could demand counts.
    pub(crate) fn add_disabled_service(&mut self, host: &Host) {
        self.add_service(
            host.name(),
            [host.required_permission(Right::Read).admitting_add_only(true)],
            false,
        );
    }
}

impl ServiceAdmission for ServicePermissions {
    fn check_service(&self, service: &str, caller: &Caller) -> Result<(), &'static str> {
        let admits = |service: &Requirements| {
            service.permissions.iter().any(|it| it.check_caller(caller, || DEFAULT_SPACE).is_ok())
        };
        let service = self.0.get(service).ok_or("this node does not know it")?;
        if admits(service) || (service.has_page && self.0.get(CONSOLE).is_some_and(admits)) {
            return Ok(());
        }
        let lacks_keys = caller.may(Right::Read, PermissionTarget::AllKeys).is_err();
        Err(match service.permissions.first() {
            Some(RoutePermission::Service { reaches_all_keys: true, .. }) if lacks_keys => {
                "it also needs --keys '*'"
            }
            Some(_) => "it needs the role write",
            None if service.has_page => "its page also needs --service console --keys '*'",
            None => "its protocol carries no token",
        })
    }
}

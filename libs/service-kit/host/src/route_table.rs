//! `GET /v1/services/routes`: every route and console page of the services that run on this node.
//!
//! The list is made from the routes that the node serves, so it cannot differ from them. The permission matrix in
//! `tests/e2e` reads it.

use crate::host::Host;
use crate::listener::Listener;
use axum::http::Method;
use http_routes::ServiceRoute;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(crate) struct RouteList {
    routes: BTreeSet<RouteEntry>,
    /// The services that have a page in the console.
    pub(crate) pages: Vec<&'static str>,
    /// `x-endpoints` in `/openapi.json`. These paths cannot be among its `paths`: some are also the node's, as `/v1/txn` is.
    #[serde(skip)]
    pub(crate) endpoints: Vec<Value>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
struct RouteEntry {
    service: &'static str,
    /// The service's own port that serves it; absent for the node's port.
    #[serde(skip_serializing_if = "Option::is_none")]
    door: Option<&'static str>,
    path: String,
    /// Absent at a service's own port.
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<String>,
}

impl RouteList {
    /// Adds a route on the node's port, unless it rejects every request. `GET` includes `HEAD`.
    pub(crate) fn add_route(&mut self, ServiceRoute { methods, path, doc, .. }: &ServiceRoute) {
        let Some(service) = doc.as_ref().map(|doc| doc.tag) else { return };
        for method in methods.iter().filter(|method| *method != Method::HEAD || methods[0] != Method::GET) {
            let (path, method) = (path.clone(), Some(method.to_string()));
            self.routes.insert(RouteEntry { service, door: None, path, method });
        }
    }

    /// Adds the routes of an HTTP listener.
    pub(crate) fn add_listener(&mut self, host: &Host, door: &Listener) {
        let (service, mut paths) = (host.name(), Value::Null);
        for (method, path, operation) in &door.http_routes {
            self.routes.insert(RouteEntry {
                service,
                door: Some(door.name),
                path: path.clone(),
                method: None,
            });
            paths[path.replace("{*", "{")][method.to_lowercase()] = operation.clone();
        }
        if !paths.is_null() {
            let listen = host.door_address(door.name);
            self.endpoints
                .push(json!({"service": service, "name": door.name, "listen": listen, "paths": paths}));
        }
    }
}

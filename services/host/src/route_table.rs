//! `GET /v1/services/routes`: every route and console page of the services that run on this node.
//!
//! The host fills the table from the routers that it serves, so the list cannot differ from them. The permission matrix in
//! `tests/tests/processes` reads it.

use crate::host::Host;
use axum::Json;
use axum::extract::State;
use axum::routing::MethodFilter;
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

const METHODS: [(MethodFilter, &str); 9] = [
    (MethodFilter::CONNECT, "CONNECT"),
    (MethodFilter::DELETE, "DELETE"),
    (MethodFilter::GET, "GET"),
    (MethodFilter::HEAD, "HEAD"),
    (MethodFilter::OPTIONS, "OPTIONS"),
    (MethodFilter::PATCH, "PATCH"),
    (MethodFilter::POST, "POST"),
    (MethodFilter::PUT, "PUT"),
    (MethodFilter::TRACE, "TRACE"),
];

/// The routes of all services of a node, which share it.
#[derive(Debug, Default)]
pub(crate) struct RouteTable(Mutex<BTreeSet<RouteEntry>>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct RouteEntry {
    service: &'static str,
    /// The HTTP door that serves it; `None` for the node's own port.
    #[serde(skip_serializing_if = "Option::is_none")]
    door: Option<&'static str>,
    path: String,
    /// `None` at a door, whose router names its methods only in the `Allow` header of a 405.
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<&'static str>,
}

/// What `GET /v1/services/routes` answers.
#[derive(Serialize)]
pub(crate) struct RouteList {
    routes: BTreeSet<RouteEntry>,
    /// The services that have a page in the console.
    pages: Vec<&'static str>,
}

impl RouteTable {
    /// Adds a route on the node's own port.
    pub(crate) fn add_route(&self, service: &'static str, path: &str, filter: MethodFilter) {
        let methods = METHODS.into_iter().filter(|(method, _)| filter.or(*method) == filter);
        let entry = |(_, name)| RouteEntry { service, door: None, path: path.to_owned(), method: Some(name) };
        self.lock().extend(methods.map(entry));
    }

    /// Adds the paths of an HTTP door.
    pub(crate) fn add_door(&self, service: &'static str, door: &'static str, paths: &[String]) {
        let entry =
            |path: &String| RouteEntry { service, door: Some(door), path: path.clone(), method: None };
        self.lock().extend(paths.iter().map(entry));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<RouteEntry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) async fn list(State(host): State<Host>) -> Json<RouteList> {
    let routes = host.shared::<RouteTable>().lock().clone();
    Json(RouteList { routes, pages: host.pages().iter().map(|page| page.service()).collect() })
}

//! Converts between routes and an axum [`Router`], for programs that embed a node or host services without one. A node's own
//! services need neither conversion: the node takes their routes directly.

use crate::permission::{RoutePermission, sign_in_redirect};
use crate::problem::Problem;
use crate::table::{Route, RouteTable};
use access::{AuditGuard, Authenticator, BudgetHolder, Caller};
use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use proto::DEFAULT_SPACE;
use std::sync::Arc;
use tower_service::Service as _;

/// A service's route. The handler is a router of this one path, which axum's `Path` extractor needs.
pub type ServiceRoute = Route<Router>;

/// One route for each path of `router`. The router checks methods and permissions itself.
pub fn routes_from_router(router: &Router) -> Vec<ServiceRoute> {
    let mut paths = registered_path_patterns(router);
    if format!("{router:?}").contains("default_fallback: false") {
        paths.push("/{**path}".to_owned());
    }
    let route = |path| Route::new(&[], path, RoutePermission::Open { is_audited: false }, router.clone());
    paths.into_iter().map(route).collect()
}

/// The path patterns of `router`. axum shows them only in its `Debug` output; the test below notices if that changes.
pub fn registered_path_patterns(router: &Router) -> Vec<String> {
    let description = format!("{router:?}");
    let routes = description.split("fallback_router").next().unwrap_or_default();
    routes.split('"').filter(|part| part.starts_with('/')).map(str::to_owned).collect()
}

/// A router that serves `routes` and checks their permissions. A request without a [`Caller`] in its extensions has no token.
///
/// # Panics
/// As [`RouteTable::new`].
pub fn into_router(routes: Vec<ServiceRoute>, authenticator: Arc<Authenticator>) -> Router {
    let table = Arc::new(RouteTable::new(Vec::new(), routes));
    Router::new().fallback(async move |request| handle_request(&table, &authenticator, request).await)
}

async fn handle_request(
    table: &RouteTable<Router>,
    authenticator: &Authenticator,
    request: Request,
) -> Response {
    let (mut head, body) = request.into_parts();
    let lookup = table.look_up_route(&head.method, head.uri.path());
    let Some(route) = table.matched_route(lookup) else {
        return table.no_route_problem(lookup).into_response();
    };
    head.extensions.get_or_insert_default::<BudgetHolder>();
    let anonymous = || authenticator.identify(None).unwrap_or_default();
    let caller = head.extensions.get_or_insert_with::<Caller, _>(anonymous).clone();
    if let Err(denial) = route.permission.check_caller(&caller, || DEFAULT_SPACE) {
        return sign_in_redirect(&head, &denial).unwrap_or_else(|| Problem::from(denial).into_response());
    }
    let witness = (route.permission.is_audited(&head.method))
        .then(|| AuditGuard::new(authenticator, &caller, format!("{} {}", head.method, head.uri.path())));
    let Ok(response) = route.handler.clone().call(Request::from_parts(head, body)).await;
    if let Some(witness) = witness {
        witness.saw(response.status().as_u16());
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::routing::get;

    /// The paths of a router are those of its routes, merged and nested ones included; a fallback adds a route for all others.
    #[test]
    fn routers_show_their_paths() {
        let inner = Router::new().route("/{id}", get(""));
        let router =
            Router::new().route("/a/{*rest}", get("").put("")).merge(inner.clone()).nest("/b", inner);
        assert_eq!(routes_from_router(&router).len(), 3);
        let router = router.fallback("");
        let mut paths = registered_path_patterns(&router);
        paths.sort();
        assert_eq!(paths, ["/a/{*rest}", "/b/{id}", "/{id}"]);
        assert_eq!(routes_from_router(&router).last().unwrap().path, "/{**path}");
    }
}

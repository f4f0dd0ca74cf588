//! A path, its methods, and who answers each. The resources of `api` say what there is.

use crate::http::about::About;
use crate::http::exchange::{Answering, Exchange};
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::target;

/// All that is served, by resource.
pub(crate) type Routes = &'static [&'static [Route]];

/// A path with its methods.
#[derive(Debug)]
pub(crate) struct Route {
    /// As documents and metrics write it, with names in braces as [`target::follow`] reads them.
    pub(crate) path: &'static str,
    pub(crate) endpoints: &'static [Endpoint],
}

/// The methods of what is read: the second leaves the body out.
pub(crate) const READ: &[&str] = &["GET", "HEAD"];

/// What some methods do under a path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Endpoint {
    pub(crate) methods: &'static [&'static str],
    pub(crate) answer: fn(Exchange) -> Answering,
    pub(crate) needs: Needs,
    pub(crate) about: &'static About,
}

impl Route {
    pub(crate) fn methods(&self) -> impl Iterator<Item = &'static str> {
        self.endpoints.iter().flat_map(|endpoint| endpoint.methods).copied()
    }
}

/// Every route with its place.
pub(crate) fn all(routes: Routes) -> impl Iterator<Item = (usize, &'static Route)> {
    routes.iter().copied().flatten().enumerate()
}

/// Where a path leads, taken as it came: nothing is decoded or normalised.
pub(crate) fn find(routes: Routes, path: &str) -> Option<(usize, &'static Route)> {
    all(routes).find(|(_, route)| target::follow(route.path, path, |_, _| {}))
}

/// Has the endpoint answer that is asked for. Refuses a path that is not served and a method that the path does not have.
pub(crate) fn answer(route: Option<&'static Route>, exchange: Exchange) -> Answering {
    let Some(route) = route else {
        return Box::pin(exchange.look(async |_| Err(Problem::unknown_path())));
    };
    let method = exchange.request.method().as_str();
    match route.endpoints.iter().find(|endpoint| endpoint.methods.contains(&method)) {
        Some(endpoint) => {
            let Endpoint { needs, about, .. } = *endpoint;
            (endpoint.answer)(Exchange {
                takes: about.takes,
                accepts_body: about.body.is_some(),
                needs,
                ..exchange
            })
        }
        None => {
            let allow = route.methods().collect::<Vec<_>>().join(", ");
            Box::pin(exchange.look(async |_| Err(Problem::method_not_allowed(allow))))
        }
    }
}

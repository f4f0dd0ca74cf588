//! The one handler type that axum's routers see.
//!
//! axum wraps each handler type in some thirty generic functions, which the service's crate would compile for every route.

use crate::metrics::OperationName;
use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures_util::future::BoxFuture;
use std::sync::Arc;

/// Any axum handler whose state is `S`.
#[derive(Clone)]
pub(crate) struct BoxedHandler<S>(Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>);

impl<S: 'static> BoxedHandler<S> {
    pub(crate) fn new<T: 'static>(handler: impl Handler<T, S>) -> Self {
        Self(Arc::new(move |request, state| Box::pin(handler.clone().call(request, state))))
    }

    /// Names the operation of each response that the handler has not named.
    pub(crate) fn with_default_operation(self, name: &str) -> Self {
        let name = Arc::<str>::from(name);
        Self(Arc::new(move |request, state| {
            let (response, name) = ((self.0)(request, state), name.clone());
            Box::pin(async move {
                let mut response = response.await;
                response.extensions_mut().get_or_insert_with(|| OperationName(name.to_string()));
                response
            })
        }))
    }
}

impl<S: Clone + 'static> Handler<(), S> for BoxedHandler<S> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        (self.0)(request, state)
    }
}

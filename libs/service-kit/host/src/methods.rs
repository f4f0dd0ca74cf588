//! Converts between HTTP methods and axum's filters for them.

use axum::http::Method;
use axum::routing::MethodFilter;

const NAMES: [&str; 9] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "CONNECT"];

/// The filter for the method `name`; panics if HTTP has none of that name.
pub(crate) fn method_filter(name: &str) -> MethodFilter {
    let filter = name.parse::<Method>().ok().and_then(|method| method.try_into().ok());
    filter.unwrap_or_else(|| panic!("a route starts with an HTTP method, not {name}"))
}

/// The methods that `filter` accepts; at least one.
pub(crate) fn accepted_methods(filter: MethodFilter) -> Vec<Method> {
    let accepted = NAMES.into_iter().filter(|name| filter.or(method_filter(name)) == filter);
    accepted.filter_map(|name| name.parse().ok()).collect()
}

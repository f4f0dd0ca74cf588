//! Decides whether a request without a verified signature has the rights of whoever reaches the port.
//!
//! A cluster without tokens trusts its network, and a browser inside that network sends requests for any page that it shows. So
//! such a request must pass the node's host and site checks. That includes presigned URLs while tokens are off, because anybody
//! can make one then. A request that is refused here may still read what is public.

use crate::error::{ErrorCode, S3Error};
use access::Caller;
use axum::http::header::{ORIGIN, REFERER};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Uri};
use service_host::RequestAuthorizer;

/// The authorizer that the listener adds to each request.
pub(crate) fn authorizer(head: &Parts) -> &RequestAuthorizer {
    head.extensions.get().expect("a self-authenticating listener adds an authorizer to each request")
}

pub(crate) async fn admit(head: &Parts) -> Result<Caller, S3Error> {
    let authorizer = authorizer(head);
    if !authorizer.allows_anonymous() {
        let why = "sign the request with a key from `flotilla token create --s3`";
        return Err(S3Error::new(ErrorCode::AccessDenied, why));
    }
    let attributed = attribute_to_referrer(head);
    authorizer.check_host_and_site(attributed.as_deref().unwrap_or(head)).await.map_err(|error| {
        let why = format!(
            "{}; public reads need no such entry, nor do signed requests while tokens are on",
            error.message
        );
        S3Error::new(ErrorCode::AccessDenied, why)
    })?;
    Ok(authorizer.anonymous()?)
}

/// The head by which the site check judges an embedded read, as that of an `<img>`. Such a read names its page only in
/// `Referer`, which a page can withhold but not forge. A page on the browser's own machine is no other site.
fn attribute_to_referrer(head: &Parts) -> Option<Box<Parts>> {
    const SITE: &str = "sec-fetch-site";
    let page = Uri::try_from(head.headers.get(REFERER)?.as_bytes()).ok()?;
    if !head.method.is_safe() || head.headers.contains_key(ORIGIN) || !head.headers.contains_key(SITE) {
        return None;
    }
    let mut attributed = Box::new(head.clone());
    if matches!(page.host()?, "localhost" | "127.0.0.1" | "[::1]") {
        attributed.headers.remove(SITE);
    } else {
        let origin = format!("{}://{}", page.scheme()?, page.host()?);
        attributed.headers.insert(ORIGIN, HeaderValue::try_from(origin).ok()?);
    }
    Some(attributed)
}

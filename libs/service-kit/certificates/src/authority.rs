//! The HTTP client through which `instant-acme` reaches an authority.

use crate::pem::{PemSections, decode_certificates};
use axum::http::header::{CONTENT_TYPE, DATE, RETRY_AFTER};
use axum::http::{HeaderMap, Method, Request, Response, StatusCode};
use bytes::Bytes;
use common::error::root_cause;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use rustls::{ClientConfig, RootCertStore};
use service_host::{Failure, external_http_client};
use std::sync::Arc;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The wait after a 429 that names none.
const RATE_LIMIT_WAIT: Duration = Duration::from_secs(3_600);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 86_400);

type AcmeResponseSummary = (StatusCode, Option<Duration>);

#[derive(Clone)]
pub(crate) struct AcmeHttpClient {
    http: reqwest::Client,
    /// The status and requested wait of the last request, if it was answered. The library's errors lack them.
    last_response: Arc<Mutex<Option<AcmeResponseSummary>>>,
}

impl AcmeHttpClient {
    /// Trusts the CAs in `directory_ca`, or else the machine's.
    pub(crate) fn new(directory_ca: Option<&str>) -> Result<Self, Failure> {
        let mut builder = external_http_client().https_only(true).timeout(REQUEST_TIMEOUT);
        if let Some(pem) = directory_ca {
            let mut roots = RootCertStore::empty();
            for certificate in decode_certificates(&PemSections::split(pem)?.certificates)? {
                roots.add(certificate)?;
            }
            let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
            let config =
                ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
            builder =
                builder.tls_backend_preconfigured(config.with_root_certificates(roots).with_no_client_auth());
        }
        Ok(Self { http: builder.build()?, last_response: Arc::default() })
    }

    /// The wait that the last response has asked for, if it was a refusal.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        self.last_response.lock().and_then(|(_, wait)| wait)
    }

    /// Whether the last request, which has failed, may succeed later.
    pub(crate) fn is_temporary_failure(&self) -> bool {
        self.last_response.lock().is_none_or(|(status, wait)| wait.is_some() || !status.is_client_error())
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Failure> {
        *self.last_response.lock() = None;
        let (head, body) = request.into_parts();
        let (url, is_post, body) =
            (head.uri.to_string(), head.method == Method::POST, body.collect().await?.to_bytes());
        let response = self.http.request(head.method, &url).headers(head.headers).body(body).send().await;
        let response = response.map_err(|error| format!("cannot reach {url}: {}", root_cause(&error)))?;
        let (parts, body) = Response::<reqwest::Body>::from(response).into_parts();
        *self.last_response.lock() = Some((parts.status, requested_wait(parts.status, &parts.headers)));
        // The library reads a problem document only after a POST.
        let has_problem = is_post
            && parts
                .headers
                .get(CONTENT_TYPE)
                .and_then(|it| it.to_str().ok())
                .is_some_and(|it| it.contains("json"));
        if !parts.status.is_success() && !has_problem {
            return Err(format!("{url} answered {}", parts.status).into());
        }
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes();
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl HttpClient for AcmeHttpClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let client = self.clone();
        Box::pin(async move { client.send(request).await.map_err(Error::Other) })
    }
}

fn requested_wait(status: StatusCode, headers: &HeaderMap) -> Option<Duration> {
    let [retry_after, date] =
        [RETRY_AFTER, DATE].map(|name| headers.get(name).and_then(|it| it.to_str().ok()));
    let seconds = retry_after.and_then(|text| text.parse().ok()).map(Duration::from_secs);
    // A date is on the authority's clock.
    let [until, now] = [retry_after, date].map(|text| httpdate::parse_http_date(text?).ok());
    let wait = seconds.or_else(|| until?.duration_since(now?).ok()).map(|wait| wait.min(RETRY_AFTER_MAX));
    match status {
        StatusCode::TOO_MANY_REQUESTS => wait.or(Some(RATE_LIMIT_WAIT)),
        _ => wait.filter(|_| !status.is_success()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_says_how_long_to_wait() {
        for (status, retry_after, seconds) in [
            (429, "120", Some(120)),
            (429, "soon", Some(3_600)),
            (429, "18446744073709551615", Some(7 * 86_400)),
            (503, "Tue, 01 Jan 2030 00:01:00 GMT", Some(60)),
            (503, "", None),
            (200, "3", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, retry_after.parse().unwrap());
            headers.insert(DATE, "Tue, 01 Jan 2030 00:00:00 GMT".parse().unwrap());
            let wait = requested_wait(StatusCode::from_u16(status).unwrap(), &headers);
            assert_eq!(wait, seconds.map(Duration::from_secs), "{status} {retry_after}");
        }
    }
}

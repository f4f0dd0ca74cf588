//! Downloads an endpoint's page within its limits of time and size. The client has none of the node's credentials, and follows
//! no redirects, so only the address in the definition sees the target's token.

use super::target::ScrapeEndpoint;
use crate::compression::decompress_gzip;
use crate::exposition::ExpositionFormat;
use crate::pushed_samples::{DECODED_BYTES_MAX, DecodeError};
use bytes::Bytes;
use reqwest::StatusCode;
use reqwest::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use reqwest::redirect::Policy;
use service_host::{
    BudgetHolder, Failure, MemoryAccount, MemoryClass, MemoryError, RequestMemory, external_http_client,
    root_cause,
};
use service_series::MemoryCharge;
use tokio::time::timeout;

/// The plain format comes first: it has no exemplars, which would be dropped.
const ACCEPTED_FORMATS: &str =
    "text/plain;version=0.0.4,application/openmetrics-text;version=1.0.0;q=0.5,*/*;q=0.1";

/// A page as it was received.
#[derive(Clone)]
pub(crate) struct FetchedPage {
    pub(super) body: Bytes,
    pub(super) format: ExpositionFormat,
    is_gzip: bool,
}

/// Why a scrape has no page.
#[derive(Debug)]
pub(super) enum ScrapeError {
    /// The endpoint is down.
    Endpoint(String),
    /// This node had no memory for it, which says nothing about the endpoint.
    NoMemory,
}

impl From<DecodeError> for ScrapeError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Node(error) if error.retryable() => Self::NoMemory,
            error => Self::Endpoint(error.to_string()),
        }
    }
}

impl FetchedPage {
    pub(crate) fn plain(body: Vec<u8>, format: ExpositionFormat) -> Self {
        Self { body: body.into(), format, is_gzip: false }
    }

    pub(super) fn decompress(self, charge: &mut MemoryCharge) -> Result<Self, DecodeError> {
        Ok(if self.is_gzip { Self::plain(decompress_gzip(&self.body, charge)?, self.format) } else { self })
    }
}

/// The HTTP client of all endpoints of a node.
#[derive(Clone)]
pub(super) struct PageFetcher {
    http: reqwest::Client,
    pub(super) account: MemoryAccount,
}

impl PageFetcher {
    pub(super) fn new(memory: &RequestMemory) -> Result<Self, Failure> {
        // A server may close an idle connection just as the next request arrives, which would look like an outage.
        let http = external_http_client().redirect(Policy::none()).pool_max_idle_per_host(0).build()?;
        Ok(Self { http, account: memory.account("metrics scrapes", MemoryClass::Write) })
    }

    /// The page, or why there is none.
    pub(super) async fn fetch(&self, endpoint: &ScrapeEndpoint) -> Result<FetchedPage, ScrapeError> {
        let (holder, mut has_waited) = (BudgetHolder::default(), false);
        let downloaded = tokio::select! {
            downloaded = timeout(endpoint.timeout, self.download(endpoint, &holder, &mut has_waited)) => downloaded,
            () = holder.evicted() => return Err(ScrapeError::NoMemory),
        };
        match downloaded {
            Ok(Ok(page)) => Ok(page),
            Ok(Err(error)) if error.is::<MemoryError>() => Err(ScrapeError::NoMemory),
            Ok(Err(error)) => Err(ScrapeError::Endpoint(root_cause(&*error))),
            Err(_) if has_waited => Err(ScrapeError::NoMemory),
            Err(_) => Err(ScrapeError::Endpoint(format!(
                "no complete response within {} ms",
                endpoint.timeout.as_millis()
            ))),
        }
    }

    /// Sets `has_waited` if it had to wait for memory, so that a timeout may not be the endpoint's fault.
    async fn download(
        &self,
        endpoint: &ScrapeEndpoint,
        holder: &BudgetHolder,
        has_waited: &mut bool,
    ) -> Result<FetchedPage, Failure> {
        let mut request = self.http.get(endpoint.url.clone());
        request = request.header(ACCEPT, ACCEPTED_FORMATS).header(ACCEPT_ENCODING, "gzip");
        request =
            request.header("x-prometheus-scrape-timeout-seconds", endpoint.timeout.as_secs_f64().to_string());
        if let Some(token) = &endpoint.bearer_token {
            request = request.bearer_auth(token);
        }
        let mut response = request.send().await?;
        if response.status() != StatusCode::OK {
            return Err(format!("the response has the status {}", response.status()).into());
        }
        let header =
            |name| response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let format = ExpositionFormat::of_content_type(header(CONTENT_TYPE));
        let is_gzip = header(CONTENT_ENCODING).eq_ignore_ascii_case("gzip");
        let (mut body, mut reservation) = (Vec::new(), self.account.with_holder(holder).empty());
        loop {
            holder.upload().record_blocked();
            let chunk = response.chunk().await?;
            holder.upload().record_progress(chunk.as_ref().map_or(0, Bytes::len));
            let Some(chunk) = chunk else { break };
            let bytes = body.len() + chunk.len();
            if bytes > DECODED_BYTES_MAX {
                return Err(DecodeError::TooLarge.to_string().into());
            }
            if bytes > reservation.units() {
                let more = bytes.next_power_of_two() - reservation.units();
                if reservation.try_grow(more).is_err() {
                    *has_waited = true;
                    reservation.grow(more).await?;
                }
                body.reserve_exact(reservation.units() - body.len());
            }
            body.extend_from_slice(&chunk);
        }
        Ok(FetchedPage { body: Bytes::from_owner(reservation.attach_to(body)), format, is_gzip })
    }
}

//! One look at whether something is well: by HTTP, or by whether it takes a connection.

use crate::check::{Check, Finding, Status};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Method, StatusCode};
use service_host::{Failure, deepest};
use std::pin::pin;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

/// A probe's timeout is counted in steps of at most this length.
const TIMEOUT_STEP: Duration = Duration::from_millis(250);

/// A step that ends later than this after its time shows that the process did not run.
const TIMER_DELAY_MAX: Duration = Duration::from_millis(100);

/// At most this many steps of one probe are not counted, so that a probe on an overloaded node ends too.
const STALLS_MAX: u32 = 20;

/// Makes checks. Clones are cheap and the same.
#[derive(Clone, Debug)]
pub struct Prober(reqwest::Client);

impl Prober {
    /// One that asks without proxies.
    ///
    /// # Errors
    /// Where the system lets no client be made.
    pub fn new() -> Result<Self, Failure> {
        Ok(Self(service_host::web().build()?))
    }

    /// What is found now; `None` where others report. Time in which this process does not run does not count towards the
    /// check's timeout.
    pub async fn ask(&self, check: &Check) -> Option<Finding> {
        ask(&self.0, check).await
    }
}

async fn ask(http: &reqwest::Client, check: &Check) -> Option<Finding> {
    let limit = Duration::from_millis(check.timeout_ms);
    let critical = |why: String| Finding::new(Status::Critical, why);
    if let Some(address) = &check.tcp {
        return Some(match running_timeout(limit, TcpStream::connect(address.as_str())).await {
            Some(Ok(_)) => Finding::new(Status::Passing, format!("TCP connect {address}: Success")),
            Some(Err(error)) => critical(format!("TCP connect {address}: {error}")),
            None => critical(format!("TCP connect {address}: no answer in {limit:?}")),
        });
    }
    let url = check.http.as_ref()?;
    let method = check.method.as_deref().unwrap_or("GET");
    let answered = async {
        let method = Method::from_bytes(method.as_bytes())?;
        let request = http.request(method, url).headers(headers(check)?);
        Ok::<StatusCode, Failure>(request.send().await?.status())
    };
    Some(match running_timeout(limit, answered).await {
        Some(Ok(status)) => {
            let word = match status {
                StatusCode::TOO_MANY_REQUESTS => Status::Warning,
                status if status.is_success() => Status::Passing,
                _ => Status::Critical,
            };
            Finding::new(word, format!("HTTP {method} {url}: {status}"))
        }
        Some(Err(error)) => critical(format!("HTTP {method} {url}: {}", deepest(&*error))),
        None => critical(format!("HTTP {method} {url}: no answer in {limit:?}")),
    })
}

/// The output of `probe`; `None` once this process has run for `limit` without one.
async fn running_timeout<T>(limit: Duration, probe: impl Future<Output = T>) -> Option<T> {
    let (mut probe, mut left, mut stalls) = (pin!(probe), limit, 0);
    while !left.is_zero() {
        let (step, started) = (left.min(TIMEOUT_STEP), Instant::now());
        if let Ok(output) = timeout(step, &mut probe).await {
            return Some(output);
        }
        if started.elapsed() > step + TIMER_DELAY_MAX && stalls < STALLS_MAX {
            stalls += 1;
        } else {
            left -= step;
        }
    }
    None
}

fn headers(check: &Check) -> Result<HeaderMap, Failure> {
    let mut headers = HeaderMap::new();
    for (name, values) in &check.headers {
        for value in values {
            headers.append(HeaderName::from_bytes(name.as_bytes())?, HeaderValue::from_str(value)?);
        }
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::sync::oneshot;
    use tokio::time::advance;

    const LIMIT: Duration = Duration::from_millis(200);

    /// An answer that is read only after a pause of this process is no timeout.
    #[tokio::test(start_paused = true)]
    async fn a_pause_is_no_timeout() {
        let (answer, answered) = oneshot::channel();
        let mut probe = pin!(running_timeout(LIMIT, answered));
        assert_eq!((&mut probe).now_or_never(), None);
        advance(Duration::from_millis(900)).await;
        assert_eq!((&mut probe).now_or_never(), None);
        answer.send("ok").unwrap();
        assert_eq!(probe.await, Some(Ok("ok")));
    }

    /// A probe without an answer ends at its timeout.
    #[tokio::test(start_paused = true)]
    async fn silence_is_a_timeout() {
        let started = Instant::now();
        assert_eq!(running_timeout(3 * LIMIT, std::future::pending::<()>()).await, None);
        assert_eq!(started.elapsed(), 3 * LIMIT);
    }
}

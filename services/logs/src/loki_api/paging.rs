//! Joins the pages of a response. Each is a request of its own, which runs when the client has taken its predecessor.

use super::admission::run_request;
use super::response::ApiError;
use axum::body::Body;
use axum::response::Response;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use service_host::{BudgetHolder, Host};
use service_series::{MemoryMeter, PageSize};

/// A page that has yet to be read. Most responses have only one.
pub(super) trait UnreadPage: Send + Sync {
    fn read<'a>(
        &'a self,
        host: &'a Host,
        meter: &'a MemoryMeter,
        size: PageSize,
    ) -> BoxFuture<'a, Result<PageOutcome, ApiError>>;
}

/// The next page and its size; `None` after the last.
pub(super) type NextPage = Option<(Box<dyn UnreadPage>, PageSize)>;

pub(super) enum PageOutcome {
    Written(Box<Response>, NextPage),
    /// With the size to try instead.
    TooLarge(PageSize),
}

impl PageOutcome {
    /// Of a page that can be made smaller, and which comes with its successor.
    pub(super) fn of_divisible(
        page: Result<(Response, Option<impl UnreadPage + 'static>), ApiError>,
        meter: &MemoryMeter,
        size: PageSize,
    ) -> Result<Self, ApiError> {
        match page {
            Ok((response, next)) => {
                let next =
                    next.map(|next| (Box::new(next) as Box<dyn UnreadPage>, size.after_success(meter)));
                Ok(Self::Written(Box::new(response), next))
            }
            Err(error) => size.after_failure(meter).map(Self::TooLarge).ok_or(error),
        }
    }
}

/// A page that fails after the first breaks the response, so that no client takes a part for the whole.
pub(super) async fn respond_in_pages(
    host: Host,
    holder: BudgetHolder,
    first: Box<dyn UnreadPage>,
) -> Result<Response, ApiError> {
    let (response, next) = read_page(host.clone(), holder.clone(), first, PageSize::default()).await?;
    if next.is_none() {
        return Ok(response);
    }
    let rest = stream::try_unfold(next, move |next: NextPage| {
        let reading = next.map(|(page, size)| read_page(host.clone(), holder.clone(), page, size));
        async move {
            let Some(reading) = reading else { return Ok::<_, axum::Error>(None) };
            let (response, next) = reading.await.map_err(|error| axum::Error::new(error.0))?;
            Ok(Some((response.into_body().into_data_stream(), next)))
        }
    });
    Ok(response.map(|first| Body::from_stream(first.into_data_stream().chain(rest.try_flatten()))))
}

fn read_page(
    host: Host,
    holder: BudgetHolder,
    page: Box<dyn UnreadPage>,
    mut size: PageSize,
) -> BoxFuture<'static, Result<(Response, NextPage), ApiError>> {
    Box::pin(async move {
        loop {
            let outcome = run_request(&host, &holder, |meter| try_page(&*page, &host, meter, size)).await?;
            match outcome {
                PageOutcome::Written(response, next) => return Ok((*response, next)),
                PageOutcome::TooLarge(smaller) => size = smaller,
            }
        }
    })
}

async fn try_page(
    page: &dyn UnreadPage,
    host: &Host,
    meter: MemoryMeter,
    size: PageSize,
) -> Result<PageOutcome, ApiError> {
    page.read(host, &meter, size).await
}

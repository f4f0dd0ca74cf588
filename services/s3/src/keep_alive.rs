//! Keeps a client waiting for an operation that takes longer than its read timeout, such as a large copy.
//!
//! As S3 does, the response then begins with status 200 and the XML declaration, continues with spaces, and ends with
//! the result or an error document. SDKs look for such an error in the responses of these operations.

use crate::error::S3Error;
use crate::xml::{DECLARATION, XmlWriter, xml_response};
use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::timeout;

/// The shortest default read timeout among the SDKs is 30 s.
const INTERVAL: Duration = Duration::from_secs(10);

/// The response to `operation`. Only a result within the first interval keeps its own status and headers.
pub(crate) async fn respond_when_done(
    request_id: String,
    operation: impl Future<Output = Result<(HeaderMap, XmlWriter), S3Error>> + Send + 'static,
) -> Result<Response, S3Error> {
    let mut operation = Box::pin(operation);
    if let Ok(result) = timeout(INTERVAL, &mut operation).await {
        return result.map(IntoResponse::into_response);
    }
    let rest = stream::unfold(Some((operation, request_id)), async |state| {
        let (mut operation, request_id) = state?;
        let Ok(result) = timeout(INTERVAL, &mut operation).await else {
            return Some((" ".to_owned(), Some((operation, request_id))));
        };
        let mut document =
            result.map_or_else(|error| error.to_document(&request_id), |(_, xml)| xml).finish();
        Some((document.split_off(DECLARATION.len()), None))
    });
    let pieces = stream::iter([DECLARATION.to_owned()]).chain(rest);
    Ok(xml_response(Body::from_stream(pieces.map(Ok::<_, Infallible>))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;
    use crate::xml::reader::Element;

    async fn fail_after(delay: Duration) -> Result<Response, S3Error> {
        respond_when_done("id".to_owned(), async move {
            tokio::time::sleep(delay).await;
            Err(S3Error::new(ErrorCode::NoSuchKey, "gone"))
        })
        .await
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_failure_arrives_in_the_body() {
        assert_eq!(fail_after(INTERVAL / 2).await.unwrap_err().code, ErrorCode::NoSuchKey);
        let response = fail_after(INTERVAL * 7 / 2).await.unwrap();
        let body = axum::body::to_bytes(response.into_body(), 1 << 10).await.unwrap();
        assert!(body.starts_with(format!("{DECLARATION}  <Error>").as_bytes()));
        assert_eq!(Element::parse(&body, "Error").unwrap().required("Code").unwrap().text(), "NoSuchKey");
    }
}

//! An attempt's output over HTTP.

use axum::http::header::CONTENT_TYPE;
use axum::response::{AppendHeaders, IntoResponse, Response};
use service_work_engine::{AttemptOutput, OutputStream, count_missing_output};

/// A response with the exact bytes of one stream, or of both. Its headers report what is missing.
pub fn output_response(output: &AttemptOutput, stream: Option<OutputStream>) -> Response {
    let (bytes, lines) = count_missing_output(output);
    let missing = [
        ("flotilla-truncated-bytes", bytes),
        ("flotilla-truncated-lines", lines),
        ("flotilla-end-missing", output.is_end_missing.into()),
    ];
    let missing = AppendHeaders(missing.into_iter().filter(|(_, count)| *count > 0));
    ([(CONTENT_TYPE, "application/octet-stream")], missing, output.bytes(stream)).into_response()
}

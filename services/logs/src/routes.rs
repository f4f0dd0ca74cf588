//! The routes under `/v1/logs`.

use crate::{loki, loki_api, overview, page, push, repair, search};
use service_host::Right::{Admin, Read, Write};
use service_host::{BodyContentDoc, Routes};

pub(crate) fn routes() -> Routes {
    loki_api::add_routes(Routes::new())
        .route(
            "POST /",
            Write,
            push::push_lines,
            "pushLines",
            "Store lines of text or JSON, or OTLP's records",
        )
        .with_response_doc(BodyContentDoc::json_response_body::<push::PushReply>())
        .admit_add_only()
        // A push bounds its body itself, so that a refusal names the sender and is counted.
        .body_bytes_max(usize::MAX)
        .route("POST /loki/api/v1/push", Write, loki::push_streams, "pushLoki", "Store lines as Loki does")
        .admit_add_only()
        .retry_with_503()
        .body_bytes_max(usize::MAX)
        .route("GET /", Read, search::search_lines, "searchLines", "Read a page of matching lines")
        .route("GET /tail", Read, search::tail_lines, "tailLines", "Wait for new matching lines")
        .long_poll()
        .route("GET /export", Read, search::export_lines, "exportLines", "Download matching lines as text")
        .with_response_doc(BodyContentDoc::TEXT)
        .route("GET /histogram", Read, overview::count_lines, "countLines", "Count matching lines over time")
        .route("GET /sources", Read, overview::list_sources, "listSources", "List hosts and programs")
        .route("GET /usage", Read, overview::show_usage, "showUsage", "Show how much is stored")
        .route(
            "GET /senders",
            Read,
            overview::list_senders,
            "listSenders",
            "Count accepted and dropped lines",
        )
        .route(
            "DELETE /segments/{blob}",
            Admin,
            repair::discard_segment,
            "discardSegment",
            "Give up a damaged segment",
        )
        .route("GET /rows", Read, page::tail_rows, "tailRows", "Wait for new lines of the console's page")
        .long_poll()
        .route("GET /assets/{asset}", Read, page::serve_asset, "getAsset", "The page's script and styles")
}

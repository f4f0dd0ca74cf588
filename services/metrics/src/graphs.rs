//! The console's page `/graphs`, and the routes that its script calls.
//!
//! ```text
//!   GET /search ──▶ name_index ──▶ suggestion     finds metrics by typed text, and proposes queries for them
//!   GET /graph  ──▶ trace                         evaluates a query at the resolution of a chart
//! ```
//! The script, in `assets/`, keeps all of its state in the URL. It draws what these routes return, and never receives more
//! names, series or points than it can show.

mod fuzzy;
mod graph;
mod name_index;
mod page;
mod search;
mod suggestion;
mod trace;
mod window;

use service_host::Right::Read;
use service_host::{BodyContentDoc, ConsolePage, NavGroup, Routes};

pub(crate) fn add_routes(routes: Routes) -> Routes {
    routes
        .route(
            "GET /search",
            Read,
            search::search_metrics,
            "search",
            "Find metrics by name, label or pattern",
        )
        .route("GET /graph", Read, graph::get_graph, "getGraph", "Evaluate a query for a chart")
        .route(
            "GET /assets/{name}",
            Read,
            page::serve_asset,
            "getAsset",
            "A script or style of the Graphs page",
        )
        .with_response_doc(BodyContentDoc::BYTES)
}

/// `/metrics` is the node's own exposition, so the page has another name than its service.
pub(crate) fn console_page() -> ConsolePage {
    ConsolePage::new("Graphs", page::render_page).named("graphs").in_group(NavGroup::Observability)
}

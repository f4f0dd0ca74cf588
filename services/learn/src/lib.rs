//! The console's tab `/lab/learn`. The lab embeds and renders the pages; this service lets the settings turn them on and
//! off apart from `/lab`.

use service_host::{Host, Parts, Service};

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    LearnService
}

struct LearnService;

impl Service for LearnService {
    fn name(&self) -> &'static str {
        "learn"
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn description(&self) -> &'static str {
        "Serves the pages on distributed systems at /lab/learn. Their styles and demonstrations come from the service lab."
    }

    fn required_services(&self) -> &'static [&'static str] {
        &["lab"]
    }

    fn parts(&self, _host: &Host) -> Parts {
        Parts::new().page(lab_library::learn_page())
    }
}

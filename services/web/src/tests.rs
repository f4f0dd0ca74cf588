//! Sites as a browser meets them: rule files go in, responses come out.

mod headers;
mod proxy;
mod redirects;
mod rule_files;

use crate::response::write_head;
use crate::routing::{ResponseSource, route_request};
use crate::rules::{SiteRules, StoredRules};
use crate::site::{ContentLocation, SiteFile};
use crate::site_request::SiteRequest;
use crate::warnings::BoundedWarnings;
use service_http1::{Request, empty_header_slots};
use std::fs;
use std::sync::Arc;

const FILES: [&str; 9] = [
    "/404.html",
    "/a b?#ü%/index.html",
    "/a.css",
    "/about.html",
    "/blog/index.html",
    "/de/index.html",
    "/img/a.jpg",
    "/index.html",
    "/secret/a.pdf",
];

/// [`FILES`] with rules.
struct TestSite {
    stored: StoredRules,
    rules: SiteRules,
    warnings: String,
}

impl TestSite {
    /// Takes the rule files the way from a folder through a manifest to a node.
    fn publish(files: &[(&str, &[u8])]) -> Self {
        let (folder, mut warnings) = (tempfile::tempdir().expect("a folder"), BoundedWarnings::default());
        for (name, bytes) in files {
            fs::write(folder.path().join(name), bytes).expect("written");
        }
        let stored = SiteRules::read_from_folder(folder.path(), &mut warnings).expect("readable").to_stored();
        let site = Self::stored(&serde_json::to_string(&stored).expect("JSON"));
        assert_eq!(site.warnings, "", "a node applies all that the publisher accepted");
        Self { warnings: warnings.to_string(), ..site }
    }

    fn stored(json: &str) -> Self {
        let (stored, mut warnings) =
            (serde_json::from_str(json).expect("stored rules"), BoundedWarnings::default());
        Self { rules: SiteRules::from_stored(&stored, &mut warnings), stored, warnings: warnings.to_string() }
    }

    fn with(name: &str, text: &str) -> Self {
        let site = Self::publish(&[(name, text.as_bytes())]);
        assert_eq!(site.warnings, "");
        site
    }

    /// The outcome in short, and the response's head. `request` is a target, and perhaps header lines below it.
    fn request(&self, request: &str) -> (String, String) {
        let (target, headers) = request.split_once('\n').unwrap_or((request, "Host: site.test"));
        let (head, mut room) = (format!("GET {target} HTTP/1.0\n{headers}\n\n"), empty_header_slots());
        let (request, _) = Request::read(head.as_bytes(), &mut room).expect("HTTP").expect("a whole head");
        let Ok(visitor) = SiteRequest::new(&request, false) else { return ("400".to_owned(), String::new()) };
        let file = |path: &str| {
            let content = (ContentLocation::Stored("x".to_owned()), 1);
            FILES.contains(&path).then(|| Arc::new(SiteFile::new(path, content, None, ("x", 0))))
        };
        let (resolved, mut out) = (route_request(&self.rules, &visitor, &file), Vec::new());
        let outcome = match &resolved.found {
            ResponseSource::Proxy(url) => return (format!("proxy {url}"), String::new()),
            ResponseSource::File(file, status, _) => format!("{status} {}", file.path),
            ResponseSource::Redirect(location, status) => format!("{status} {location}"),
            ResponseSource::StatusOnly(status) => status.to_string(),
            ResponseSource::Refused(refusal) => refusal.status.to_string(),
        };
        write_head(&request, &resolved, "today", true, &mut out);
        (outcome, String::from_utf8(out).expect("text"))
    }

    #[track_caller]
    fn check(&self, cases: &[(&str, &str)]) {
        for (request, expected) in cases {
            assert_eq!(self.request(request).0, *expected, "{request}");
        }
    }

    /// The values of a header, a line each.
    fn header(&self, request: &str, name: &str) -> String {
        let head = self.request(request).1;
        let values = head.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        values.collect::<Vec<_>>().join("\n")
    }
}

//! Decides what answers a request: a file, a redirect, another origin or an error page.

use crate::headers::HeaderOverrides;
use crate::redirects::RedirectRule;
use crate::request_path::{RequestPath, escape_url};
use crate::rules::SiteRules;
use crate::site::SiteFile;
use crate::site_request::{SiteRequest, VaryHeaders};
use crate::target::ExpandedTarget;
use service_http1::HttpRejection;
use std::sync::Arc;

/// The rewrite limit for sites of older releases, where a rewrite to a path without a file consults the rules again. Netlify and
/// Cloudflare Pages never do.
const LEGACY_CHAIN_MAX: usize = 2;

/// The source of a response, and the request headers that it depends on.
#[derive(Debug)]
pub(crate) struct RoutingDecision {
    pub(crate) found: ResponseSource,
    pub(crate) vary: VaryHeaders,
}

/// The source of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResponseSource {
    /// A file, with the status and the site's headers.
    File(Arc<SiteFile>, u16, HeaderOverrides),
    /// An encoded `Location` header, with the status.
    Redirect(String, u16),
    /// The encoded URL at another origin.
    Proxy(String),
    /// A status for which the site has no page.
    StatusOnly(u16),
    Refused(HttpRejection),
}

impl From<ResponseSource> for RoutingDecision {
    fn from(found: ResponseSource) -> Self {
        Self { found, vary: VaryHeaders::default() }
    }
}

/// Resolves a request in a site with `rules`, whose files `file` finds by their decoded paths.
pub(crate) fn route_request(
    rules: &SiteRules,
    visitor: &SiteRequest<'_>,
    file: &dyn Fn(&str) -> Option<Arc<SiteFile>>,
) -> RoutingDecision {
    let (router, path) = (SiteRouter { rules, visitor, file }, &visitor.path);
    let page = router.find_page(&path.decoded);
    if !rules.redirects.has_forced
        && let Some(page) = page
    {
        return router.file_response(page, 200).into();
    }
    let lookup = rules.redirects.lookup(visitor, path);
    // The first rule counts, and unless it is forced a file shadows it.
    if !lookup.rule.as_ref().is_some_and(|(rule, _)| rule.is_forced)
        && let Some(found) = page
            .map(|page| router.file_response(page, 200))
            .or_else(|| router.redirect_to_folder(lookup.is_canonical))
    {
        return RoutingDecision {
            found,
            vary: if lookup.may_be_forced { lookup.vary } else { VaryHeaders::default() },
        };
    }
    let chain_max = if rules.is_legacy { LEGACY_CHAIN_MAX } else { 0 };
    RoutingDecision { found: router.apply_rule(lookup.rule, 200, chain_max), vary: lookup.vary }
}

struct SiteRouter<'a> {
    rules: &'a SiteRules,
    visitor: &'a SiteRequest<'a>,
    file: &'a dyn Fn(&str) -> Option<Arc<SiteFile>>,
}

impl SiteRouter<'_> {
    /// Finds the file itself, the folder's index, or the page whose extension the path omits.
    fn find_page(&self, path: &str) -> Option<Arc<SiteFile>> {
        match path.ends_with('/') {
            true => (self.file)(&format!("{path}index.html")),
            false => (self.file)(path).or_else(|| (self.file)(&format!("{path}.html"))),
        }
    }

    /// The index of a folder that is named without its slash.
    fn find_index(&self, path: &str) -> Option<Arc<SiteFile>> {
        if path.ends_with('/') { None } else { (self.file)(&format!("{path}/index.html")) }
    }

    /// Redirects to the folder with its slash, unless a rule would redirect back from there.
    fn redirect_to_folder(&self, is_canonical: bool) -> Option<ResponseSource> {
        let path = &self.visitor.path;
        let index = self.find_index(&path.decoded)?;
        if is_canonical {
            return Some(self.file_response(index, 200));
        }
        let (folder, mark) =
            (path.encoded_range(1..path.decoded.len()), if path.query.is_empty() { "" } else { "?" });
        Some(ResponseSource::Redirect(format!("/{folder}/{mark}{}", escape_url(path.query)), 301))
    }

    /// `status` is that of the rules before this one in a chain.
    fn apply_rule(
        &self,
        rule: Option<(&RedirectRule, Option<ExpandedTarget>)>,
        status: u16,
        chain_max: usize,
    ) -> ResponseSource {
        let Some((rule, destination)) = rule else { return self.error_page(404) };
        let Some(destination) = destination else {
            return ResponseSource::Refused(HttpRejection {
                status: 400,
                why: "the URL does not fit into the target of its rule",
            });
        };
        let url = destination.to_string();
        if rule.is_redirect() {
            return ResponseSource::Redirect(url, rule.status);
        }
        if !destination.origin.is_empty() {
            return ResponseSource::Proxy(url);
        }
        let status = if rule.status == 200 { status } else { rule.status };
        let Some(path) = RequestPath::parse(&url) else { return self.error_page(404) };
        match self.find_page(&path.decoded).or_else(|| self.find_index(&path.decoded)) {
            Some(file) => self.file_response(file, status),
            None if chain_max > 0 => {
                self.apply_rule(self.rules.redirects.lookup(self.visitor, &path).rule, status, chain_max - 1)
            }
            None if status >= 400 && !self.rules.is_legacy => self.error_page(status),
            None => self.error_page(404),
        }
    }

    fn error_page(&self, status: u16) -> ResponseSource {
        (self.file)("/404.html")
            .map_or(ResponseSource::StatusOnly(status), |page| self.file_response(page, status))
    }

    fn file_response(&self, file: Arc<SiteFile>, status: u16) -> ResponseSource {
        match self.rules.headers.overrides_for_response(self.visitor, &file.path, status) {
            Some(headers) => ResponseSource::File(file, status, headers),
            None => ResponseSource::Refused(HttpRejection {
                status: 500,
                why: "the site's _headers are too long for this path",
            }),
        }
    }
}

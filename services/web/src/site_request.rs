//! The request properties that rules can test, and the `Vary` header that lists them for caches.
//!
//! The server has no GeoIP database. All of this comes from the request, so a condition is never access control.

use crate::request_path::RequestPath;
use service_http1::{HttpRejection, Request, strip_port};
use std::borrow::Cow;

/// The longest path, in bytes as sent. It bounds the time that matching takes.
const PATH_BYTES_MAX: usize = 8 << 10;

/// Where CDNs put the visitor's country: Cloudflare, CloudFront, Netlify, and the usual name in hand-written configurations.
const COUNTRY_HEADERS: [&str; 4] =
    ["cf-ipcountry", "cloudfront-viewer-country", "x-country", "x-country-code"];

/// A request as rules see it.
pub(crate) struct SiteRequest<'a> {
    pub(crate) request: &'a Request<'a, 'a>,
    pub(crate) path: RequestPath<'a>,
    /// In lowercase, without port and final dot.
    pub(crate) host: Cow<'a, str>,
    is_encrypted: bool,
}

/// A condition of a redirect. It holds if one of its lowercase values matches.
#[derive(Clone, Debug)]
pub(crate) enum RedirectCondition {
    Country(Vec<String>),
    Language(Vec<String>),
    Cookie(Vec<String>),
    /// Implied by a source that starts with `http://`.
    PlainHttp,
}

/// The request headers that a response depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VaryHeaders(pub(crate) Vec<&'static str>);

impl<'a> SiteRequest<'a> {
    /// `is_encrypted` describes the connection.
    ///
    /// # Errors
    /// If the target is not a valid path within a site.
    pub(crate) fn new(request: &'a Request<'a, 'a>, is_encrypted: bool) -> Result<Self, HttpRejection> {
        let path = RequestPath::parse(request.target)
            .ok_or(HttpRejection { status: 400, why: "the path is invalid" })?;
        if request.target.len() - path.query.len() > PATH_BYTES_MAX {
            return Err(HttpRejection { status: 414, why: "the path is too long" });
        }
        let host = strip_port(request.host).trim_end_matches('.');
        let host = match host.bytes().any(|byte| byte.is_ascii_uppercase()) {
            true => Cow::Owned(host.to_ascii_lowercase()),
            false => Cow::Borrowed(host),
        };
        Ok(Self { request, path, host, is_encrypted })
    }

    /// The scheme that the browser used, which may have ended at a proxy in front.
    pub(crate) fn scheme(&self) -> &'static str {
        let forwarded = self.first_header_item("x-forwarded-proto").unwrap_or_default();
        if self.is_encrypted || forwarded.eq_ignore_ascii_case("https") { "https" } else { "http" }
    }

    /// The first item of a header's list, without its parameters.
    fn first_header_item(&self, name: &str) -> Option<&'a str> {
        let value = std::str::from_utf8(self.request.header(name)?).ok()?;
        value.split([',', ';']).next().map(str::trim).filter(|item| !item.is_empty())
    }

    fn cookie(&self, name: &str) -> Option<&'a str> {
        let cookies = self.request.headers_of("cookie").flat_map(|line| line.split(|byte| *byte == b';'));
        let mut pairs = cookies.filter_map(|cookie| std::str::from_utf8(cookie).ok()?.split_once('='));
        let (_, value) = pairs.find(|(known, _)| known.trim().eq_ignore_ascii_case(name))?;
        Some(value.trim().trim_matches('"'))
    }

    fn country(&self) -> Option<&'a str> {
        let chosen = self.cookie("nf_country").filter(|country| !country.is_empty());
        chosen.or_else(|| COUNTRY_HEADERS.iter().find_map(|name| self.first_header_item(name)))
    }

    fn language(&self) -> Option<&'a str> {
        let chosen = self.cookie("nf_lang").filter(|language| !language.is_empty());
        chosen.or_else(|| self.first_header_item("accept-language"))
    }
}

impl RedirectCondition {
    /// Reads `Name=value,value`.
    ///
    /// # Errors
    /// The cause, for a warning.
    pub(crate) fn parse_condition(word: &str) -> Result<Self, String> {
        let (name, values) =
            word.split_once('=').ok_or_else(|| format!("{word} is neither a status nor a condition"))?;
        let values: Vec<String> = values.split(',').map(str::to_ascii_lowercase).collect();
        let condition = match name.to_ascii_lowercase().as_str() {
            "country" => Self::Country,
            "language" => Self::Language,
            "cookie" => Self::Cookie,
            "role" => return Err("flotilla does not check roles".to_owned()),
            "sign" | "signed" => return Err("flotilla does not sign proxied requests".to_owned()),
            _ => return Err(format!("{name} is not a condition; use Country, Language or Cookie")),
        };
        match values.iter().any(|value| value.is_empty() || value.contains('=')) {
            true => Err(format!("{name} takes names separated by commas, without spaces or values")),
            false => Ok(condition(values)),
        }
    }

    pub(crate) fn is_satisfied(&self, visitor: &SiteRequest<'_>) -> bool {
        match self {
            Self::Country(codes) => {
                visitor.country().is_some_and(|own| codes.iter().any(|code| code.eq_ignore_ascii_case(own)))
            }
            Self::Language(ranges) => visitor
                .language()
                .is_some_and(|own| ranges.iter().any(|range| matches_language_range(own, range))),
            Self::Cookie(names) => names.iter().any(|name| visitor.cookie(name).is_some()),
            Self::PlainHttp => visitor.scheme() == "http",
        }
    }
}

/// Basic filtering of RFC 4647: `en` covers `en-GB`, but not the other way round.
fn matches_language_range(language: &str, range: &str) -> bool {
    language.split_at_checked(range.len()).is_some_and(|(start, rest)| {
        start.eq_ignore_ascii_case(range) && (rest.is_empty() || rest.starts_with('-'))
    })
}

impl VaryHeaders {
    /// Adds the headers that `condition` reads.
    pub(crate) fn add_condition_headers(&mut self, condition: &RedirectCondition) {
        let names: &[&[&'static str]] = match condition {
            RedirectCondition::Country(_) => &[&COUNTRY_HEADERS, &["cookie"]],
            RedirectCondition::Language(_) => &[&["accept-language", "cookie"]],
            RedirectCondition::Cookie(_) => &[&["cookie"]],
            RedirectCondition::PlainHttp => &[&["x-forwarded-proto"]],
        };
        for name in names.iter().copied().flatten() {
            if !self.0.contains(name) {
                self.0.push(name);
            }
        }
    }
}

//! A site: its files by their paths, and which of them answers for what a browser asks.

use crate::kind::kind_of;
use crate::rules::{Headers, Redirect};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

/// What is said of how long a file may be kept, unless the site says otherwise: ask again each time whether it is the same.
const CACHE: (&str, &str) = ("cache-control", "public, max-age=0, must-revalidate");

/// A redirect that has another page shown may lead to another such one, so often.
const HOPS_MAX: usize = 4;

/// The last second that an HTTP date can express, at the end of the year 9999.
const DATE_MAX: u64 = 253_402_300_799;

/// All that is published of a site, as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// By their paths from the site's root, which begin with a slash.
    pub(crate) files: BTreeMap<String, Entry>,
    pub(crate) redirects: Vec<Redirect>,
    pub(crate) headers: Vec<Headers>,
}

/// A file, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Of what it holds: SHA-256 in hexadecimal digits.
    pub(crate) hash: String,
    pub(crate) bytes: u64,
    /// When it was changed last, in seconds since 1970.
    pub(crate) modified: u64,
    /// The same, compressed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gzip: Option<Compressed>,
}

/// A file that was compressed when it was published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Compressed {
    pub(crate) hash: String,
    pub(crate) bytes: u64,
}

/// Where a file's bytes are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// In the cluster, by their sum.
    Stored(String),
    Disk(PathBuf),
}

/// A file that can be served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) content: Content,
    pub(crate) bytes: u64,
    pub(crate) gzip: Option<(Content, u64)>,
    /// In quotes.
    pub(crate) etag: String,
    /// In seconds since 1970.
    pub(crate) modified: u64,
    /// No other content that this path has had carries this date or a later one, in seconds since 1970.
    pub(crate) current_since: u64,
    /// The headers that it always has, each with its line's end.
    pub(crate) head: Vec<u8>,
}

impl File {
    pub(crate) fn new(
        path: &str,
        (content, bytes): (Content, u64),
        gzip: Option<(Content, u64)>,
        (etag, modified): (&str, u64),
        more: &[(String, String)],
    ) -> Self {
        let modified = modified.min(DATE_MAX);
        let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(modified));
        let mut headers = vec![
            ("content-type", kind_of(path)),
            ("last-modified", &date),
            ("x-content-type-options", "nosniff"),
        ];
        headers.push(CACHE);
        // What the site says takes the place of what is said anyway.
        headers.retain(|(name, _)| more.iter().all(|(said, _)| said != name));
        headers.extend(more.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let head = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect::<String>();
        Self {
            content,
            bytes,
            gzip,
            etag: format!("\"{etag}\""),
            modified,
            current_since: modified,
            head: head.into_bytes(),
        }
    }
}

/// What answers for a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Found<F> {
    /// A file, with its status.
    File(F, u16),
    /// Another place.
    Elsewhere(String, u16),
    Nothing,
}

/// A path as a browser writes it, decoded; `None` where it is none, or leads out of the site.
pub(crate) fn path_of(target: &str) -> Option<String> {
    let raw = target.split(['?', '#']).next()?;
    let path = percent_decode_str(raw).decode_utf8().ok()?;
    let is_odd = path.contains(['\0', '\\']) || path.split('/').any(|part| matches!(part, "." | ".."));
    (path.starts_with('/') && !is_odd).then(|| path.into_owned())
}

/// What answers for `path` where `file` tells the file at a place: the file itself, the folder's index, the page without its
/// ending; else where a rule leads, or the page that says that nothing is there.
pub(crate) fn find<F>(path: &str, redirects: &[Redirect], file: impl Fn(&str) -> Option<F>) -> Found<F> {
    let mut path = path.to_owned();
    let mut status = 200;
    for hop in 0..HOPS_MAX {
        // The first rule counts, and where it is not forced a file comes before it. So does a file that a rule leads to: a
        // forced rule for all paths fits its own target too.
        let rule = redirects.iter().find_map(|rule| Some((rule.to(&path)?, rule)));
        if hop > 0 || !rule.as_ref().is_some_and(|(_, rule)| rule.is_forced) {
            let index = format!("{path}index.html");
            let found = match path.ends_with('/') {
                true => file(&index),
                false => file(&path).or_else(|| file(&format!("{path}.html"))),
            };
            if let Some(found) = found {
                return Found::File(found, status);
            }
            if !path.ends_with('/')
                && let Some(index) = file(&format!("{path}/index.html"))
            {
                // Only from the address that it asked for is a browser sent on: a forced rule would bring it back for ever.
                return match hop {
                    0 => Found::Elsewhere(format!("{path}/"), 301),
                    _ => Found::File(index, status),
                };
            }
        }
        match rule.map(|(to, rule)| (to, rule.status)) {
            Some((to, 200)) => path = to,
            Some((to, missing @ (404 | 410))) => (path, status) = (to, missing),
            Some((to, status)) => return Found::Elsewhere(to, status),
            None => break,
        }
    }
    file("/404.html").map_or(Found::Nothing, |page| Found::File(page, 404))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::redirects;

    #[test]
    fn paths_stay_within() {
        assert_eq!(path_of("/a%20b/%C3%BC?x=/..").as_deref(), Some("/a b/ü"));
        for out in ["/../a", "/a/%2e%2e/b", "/a/..%2fb", "/a\\b", "/%00", "a", "/%ff", "/.", "*"] {
            assert_eq!(path_of(out), None, "{out}");
        }
    }

    #[test]
    fn pages_are_found() {
        let files = ["/index.html", "/about.html", "/blog/index.html", "/a.css", "/404.html"];
        let rules =
            redirects("/old /about\n/a.css /b.css 302!\n/app/* /about.html 200\n/gone /404.html 410\n")
                .unwrap();
        let found = |path: &str| find(path, &rules, |at| files.iter().find(|file| **file == at).copied());
        for (path, wanted) in [
            ("/", Found::File("/index.html", 200)),
            ("/about", Found::File("/about.html", 200)),
            ("/blog", Found::Elsewhere("/blog/".into(), 301)),
            ("/blog/", Found::File("/blog/index.html", 200)),
            ("/a.css", Found::Elsewhere("/b.css".into(), 302)),
            ("/old", Found::Elsewhere("/about".into(), 301)),
            ("/app/x/y", Found::File("/about.html", 200)),
            ("/gone", Found::File("/404.html", 410)),
            ("/none", Found::File("/404.html", 404)),
        ] {
            assert_eq!(found(path), wanted, "{path}");
        }
        let round = redirects("/* /x 200\n").unwrap();
        assert_eq!(find("/a", &round, |_| None::<()>), Found::Nothing);
    }

    /// A forced rule shows its target for all paths, also where it fits the target itself.
    #[test]
    fn forced_rules_show_their_target() {
        let files = ["/index.html", "/about.html", "/blog/index.html"];
        for (rule, wanted) in [
            ("/* /index.html 200!", Found::File("/index.html", 200)),
            ("/* /about 404!", Found::File("/about.html", 404)),
            ("/* /blog 200!", Found::File("/blog/index.html", 200)),
            ("/* /none 200!", Found::Nothing),
        ] {
            let rules = redirects(rule).unwrap();
            for path in ["/", "/about", "/blog", "/blog/", "/x/y"] {
                let found = find(path, &rules, |at| files.iter().find(|file| **file == at).copied());
                assert_eq!(found, wanted, "{rule}: {path}");
            }
        }
    }

    /// A date beyond what HTTP can express does not keep a site from being served.
    #[test]
    fn any_date_is_served() {
        let file = File::new("/a", (Content::Stored("x".into()), 1), None, ("x", u64::MAX), &[]);
        assert!(String::from_utf8(file.head).unwrap().contains("last-modified: Fri, 31 Dec 9999"));
    }
}

//! The target of a rule, and text with placeholders. A capture stays text in the part of the URL where the rule puts it: it cannot
//! start a query, add a parameter, climb out of a folder or choose a domain.

use crate::pattern::{WILDCARDS_MAX, split_http_url};
use crate::request_path::{escape_url, has_dot_segment};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use std::fmt;

/// Text in which `:name` stands for a capture.
#[derive(Clone, Debug, Default)]
pub(crate) struct CaptureTemplate(Vec<TemplatePart>);

#[derive(Clone, Debug)]
enum TemplatePart {
    Text(String),
    /// A capture, by its position.
    Capture(usize),
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct RedirectTarget {
    /// Scheme and authority; empty for a path of this site.
    origin: CaptureTemplate,
    path: CaptureTemplate,
    query: Option<CaptureTemplate>,
    fragment: Option<CaptureTemplate>,
}

/// A target with its captures filled in. All parts are percent-encoded.
#[derive(Clone, Debug)]
pub(crate) struct ExpandedTarget {
    pub(crate) origin: String,
    pub(crate) path: String,
    pub(crate) query: String,
    fragment: Option<String>,
}

impl CaptureTemplate {
    /// Reads `text`; a colon is text unless one of `names` follows it.
    ///
    /// # Errors
    /// The cause, for a warning.
    pub(crate) fn parse_template(text: &str, names: &[(String, usize)]) -> Result<Self, String> {
        let (mut template, mut text_start) = (Self::default(), 0);
        for (at, _) in text.match_indices(':') {
            let fitting = names.iter().rev().filter(|(name, _)| text[at + 1..].starts_with(name));
            // The longest, so that `:name` does not cut `:names` short.
            let longest = fitting.max_by_key(|(name, _)| name.len());
            if let Some((name, position)) = longest.filter(|_| at >= text_start) {
                template.push_text(&text[text_start..at]);
                template.0.push(TemplatePart::Capture(*position));
                text_start = at + 1 + name.len();
            }
        }
        template.push_text(&text[text_start..]);
        match template.capture_count() > WILDCARDS_MAX {
            true => Err(format!("it uses more than {WILDCARDS_MAX} placeholders")),
            false => Ok(template),
        }
    }

    pub(crate) fn capture_count(&self) -> usize {
        self.0.iter().filter(|part| matches!(part, TemplatePart::Capture(_))).count()
    }

    pub(crate) fn render_template(&self, captures: &[String]) -> String {
        self.rendered_pieces(captures).collect()
    }

    fn push_text(&mut self, text: &str) {
        if !text.is_empty() {
            self.0.push(TemplatePart::Text(text.to_owned()));
        }
    }

    fn rendered_pieces<'a>(&'a self, captures: &'a [String]) -> impl Iterator<Item = &'a str> {
        self.0.iter().map(|part| match part {
            TemplatePart::Text(text) => text.as_str(),
            TemplatePart::Capture(position) => &captures[*position],
        })
    }

    /// Never puts two slashes side by side, which at the start of a path would name a host.
    fn render_path(&self, captures: &[String]) -> String {
        self.rendered_pieces(captures).fold(String::new(), |path, piece| match path.ends_with('/') {
            true => path + piece.trim_start_matches('/'),
            false => path + piece,
        })
    }

    fn render_query(&self, captures: &[String]) -> String {
        let escape = |capture: &String| {
            capture.replace('&', "%26").replace('+', "%2B").replace(';', "%3B").replace('=', "%3D")
        };
        self.render_template(&captures.iter().map(escape).collect::<Vec<_>>())
    }

    /// `None` if a capture is more than a part of one label.
    fn render_origin(&self, captures: &[String]) -> Option<String> {
        let is_label = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let is_safe =
            |part: &TemplatePart| !matches!(part, TemplatePart::Capture(at) if !is_label(&captures[*at]));
        self.0.iter().all(is_safe).then(|| self.render_template(captures))
    }
}

impl RedirectTarget {
    /// Whether a word of a rule is a path or a URL.
    pub(crate) fn is_path_or_url(word: &str) -> bool {
        word.starts_with('/') || scheme_length(word).is_some()
    }

    /// Reads a path or a URL.
    ///
    /// # Errors
    /// The cause, for a warning.
    pub(crate) fn parse(text: &str, names: &[(String, usize)]) -> Result<Self, String> {
        let authority = split_http_url(text).map(|(_, _, rest)| text.len() - rest.len()).or_else(|| {
            let rest = text.strip_prefix("//")?;
            Some(2 + rest.find(['/', '?', '#']).unwrap_or(rest.len()))
        });
        let (origin, rest) = text.split_at(authority.or(scheme_length(text)).unwrap_or(0));
        let (rest, fragment) = rest.split_once('#').map_or((rest, None), |(rest, end)| (rest, Some(end)));
        let (path, query) = rest.split_once('?').map_or((rest, None), |(path, end)| (path, Some(end)));
        let template = |text: &str| CaptureTemplate::parse_template(&escape_url(text), names);
        let mut target = Self {
            origin: CaptureTemplate::parse_template(origin, names)?,
            path: template(path)?,
            query: query.map(template).transpose()?,
            fragment: fragment.map(template).transpose()?,
        };
        if authority.is_some() {
            target.check_authority().map_err(|cause| format!("{text} {cause}"))?;
        }
        Ok(target)
    }

    /// Whether it is a path of this site.
    pub(crate) fn is_local(&self) -> bool {
        self.origin.0.is_empty()
    }

    /// Fills in the captures, and `query` unless the target has its own. `None` if a capture would leave its place.
    pub(crate) fn render(&self, captures: &[String], query: &str) -> Option<ExpandedTarget> {
        let path = self.path.render_path(captures);
        if self.path.capture_count() > 0 && has_dot_segment(&percent_decode_str(&path).decode_utf8_lossy()) {
            return None;
        }
        Some(ExpandedTarget {
            origin: self.origin.render_origin(captures)?,
            path,
            query: self.query.as_ref().map_or_else(|| escape_url(query), |own| own.render_query(captures)),
            fragment: self.fragment.as_ref().map(|fragment| fragment.render_template(captures)),
        })
    }

    fn check_authority(&mut self) -> Result<(), &'static str> {
        // In `https://example.com:splat` the capture is the path.
        if let [TemplatePart::Text(host), TemplatePart::Capture(_)] = self.origin.0.as_slice()
            && host.ends_with(char::is_alphanumeric)
        {
            let capture = self.origin.0.pop();
            self.path.0.splice(..0, [TemplatePart::Text("/".to_owned())].into_iter().chain(capture));
        }
        let has_captures = self.origin.capture_count() > 0;
        let is_domain = |text: &str| text.trim_end_matches('.').matches('.').count() >= 2;
        if has_captures && !matches!(self.origin.0.last(), Some(TemplatePart::Text(text)) if is_domain(text))
        {
            return Err("lets the visitor choose the domain; a placeholder may only name a subdomain");
        }
        let sample = self.origin.render_template(&vec!["x".to_owned(); 2 * WILDCARDS_MAX]);
        let url =
            Url::parse(&if sample.starts_with("//") { format!("http:{sample}") } else { sample.clone() });
        match url {
            Ok(_) if escape_url(&sample) == sample => Ok(()),
            Ok(url) if !has_captures && !sample.is_ascii() => {
                self.origin = CaptureTemplate(vec![TemplatePart::Text(url.origin().ascii_serialization())]);
                Ok(())
            }
            _ => Err("has no valid host"),
        }
    }
}

/// The length of the `scheme:` that a URL starts with.
fn scheme_length(word: &str) -> Option<usize> {
    let (scheme, rest) = word.split_once(':')?;
    let is_scheme = scheme.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    let is_opaque = ["mailto", "sms", "tel"].iter().any(|opaque| scheme.eq_ignore_ascii_case(opaque));
    (is_scheme && (is_opaque || rest.starts_with("//"))).then_some(scheme.len() + 1)
}

impl fmt::Display for ExpandedTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = if self.query.is_empty() { "" } else { "?" };
        write!(f, "{}{}{mark}{}", self.origin, self.path, self.query)?;
        self.fragment.iter().try_for_each(|fragment| write!(f, "#{fragment}"))
    }
}

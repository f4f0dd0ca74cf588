//! The source of a rule: a path or an absolute URL with `*` and `:name`.
//!
//! Matching takes time proportional to the path's length times the pattern's, whatever the number of `*`.

use percent_encoding::percent_decode_str;
use std::ops::Range;

/// The most `*` and placeholders in one pattern.
pub(crate) const WILDCARDS_MAX: usize = 32;

/// A parsed source pattern.
#[derive(Clone, Debug, Default)]
pub(crate) struct UrlPattern {
    /// `None` matches every host.
    host: Option<Vec<PatternToken>>,
    /// Whether the source starts with `http://`.
    pub(crate) is_plain_http: bool,
    path: Vec<PatternToken>,
    /// Whether a request's trailing slash takes part in the match.
    keeps_slash: bool,
    /// One for each wildcard, those of the host first. `*` stands for a splat.
    wildcards: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PatternToken {
    Literal(String),
    /// At least one character of one path segment or host label.
    Placeholder,
    /// Any text.
    Splat,
    /// A final `/*`, which also matches the folder without its slash.
    Subtree,
}

/// Splits `scheme://authority` off an HTTP URL: whether it is plain HTTP, the authority, and the rest.
pub(crate) fn split_http_url(url: &str) -> Option<(bool, &str, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let is_plain = scheme.eq_ignore_ascii_case("http");
    let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    (is_plain || scheme.eq_ignore_ascii_case("https")).then_some((is_plain, authority, rest))
}

impl UrlPattern {
    /// Reads a source without query and fragment. `uses` is the text that may refer to its placeholders.
    ///
    /// # Errors
    /// The cause, for a warning.
    pub(crate) fn parse(source: &str, uses: &str) -> Result<Self, String> {
        let mut pattern = Self::default();
        let path = match split_http_url(source) {
            Some((_, "", _)) => return Err(format!("{source} has no host")),
            Some((is_plain_http, authority, path)) => {
                pattern.is_plain_http = is_plain_http;
                let mut host =
                    pattern.tokenize(service_http1::strip_port(authority).trim_end_matches('.'), uses)?;
                for token in &mut host {
                    if let PatternToken::Literal(text) = token {
                        text.make_ascii_lowercase();
                    }
                }
                pattern.host = Some(host);
                path.to_owned()
            }
            None if source.starts_with('/') => source.to_owned(),
            None if source.starts_with('*') => format!("/{source}"),
            None => return Err(format!("{source} must start with /, http:// or https://")),
        };
        // Without its slash, `/*/` would match every file.
        pattern.keeps_slash = path.ends_with('*') || path.ends_with("*/");
        let path = if pattern.keeps_slash { &path } else { path.trim_end_matches('/') };
        let folder = path.strip_suffix("/*").filter(|folder| !folder.contains('*'));
        pattern.path = pattern.tokenize(folder.map_or(path, |folder| folder.trim_end_matches('/')), uses)?;
        if folder.is_some() {
            pattern.push_subtree();
        }
        pattern.check_wildcard_limit()
    }

    /// Parses a source in the legacy format: a placeholder is a whole segment, a final `*` a subtree, and nothing is decoded.
    ///
    /// # Errors
    /// The cause, for a warning.
    pub(crate) fn parse_legacy(source: &str) -> Result<Self, String> {
        let mut pattern = Self { keeps_slash: source.ends_with('*'), ..Self::default() };
        for segment in source.trim_end_matches('*').split('/').filter(|segment| !segment.is_empty()) {
            push_literal(&mut pattern.path, "/");
            match segment.strip_prefix(':') {
                Some(name) => {
                    pattern.path.push(PatternToken::Placeholder);
                    pattern.wildcards.push(name.to_owned());
                }
                None => push_literal(&mut pattern.path, segment),
            }
        }
        if pattern.keeps_slash {
            pattern.push_subtree();
        }
        pattern.check_wildcard_limit()
    }

    /// The names by which a target refers to captures, each with its capture's position. The last `*` is `splat`; of several,
    /// each is also `splat1`, `splat2` and so on.
    pub(crate) fn capture_names(&self) -> Vec<(String, usize)> {
        let (splats, mut names): (Vec<_>, Vec<_>) =
            self.wildcards.iter().cloned().zip(0..).partition(|(name, _)| name == "*");
        names.extend(splats.last().map(|(_, position)| ("splat".to_owned(), *position)));
        if splats.len() > 1 {
            names.extend(splats.iter().zip(1..).map(|((_, at), number)| (format!("splat{number}"), *at)));
        }
        names
    }

    /// The number of captures.
    pub(crate) fn capture_count(&self) -> usize {
        self.wildcards.len()
    }

    /// The captures, if the lowercase `host` and the decoded `path` match. `encode` turns a range of `path` into a capture.
    pub(crate) fn captures(
        &self,
        host: &str,
        path: &str,
        encode: impl Fn(Range<usize>) -> String,
    ) -> Option<Vec<String>> {
        let path = if self.keeps_slash { path } else { path.trim_end_matches('/') };
        let in_path = WildcardMatcher::find_wildcard_ranges(&self.path, path, b'/')?;
        let in_host = self
            .host
            .as_ref()
            .map_or(Some(Vec::new()), |tokens| WildcardMatcher::find_wildcard_ranges(tokens, host, b'.'))?;
        let in_host = in_host.into_iter().map(|range| host[range].to_owned());
        Some(in_host.chain(in_path.into_iter().map(encode)).collect())
    }

    /// The texts that every matching path contains. None is empty.
    pub(crate) fn required_literals(&self) -> impl Iterator<Item = &str> {
        self.path.iter().filter_map(|token| match token {
            PatternToken::Literal(text) => Some(text.as_str()),
            _ => None,
        })
    }

    fn push_subtree(&mut self) {
        self.path.push(PatternToken::Subtree);
        self.wildcards.push("*".to_owned());
    }

    fn check_wildcard_limit(self) -> Result<Self, String> {
        match self.wildcards.len() > WILDCARDS_MAX {
            true => Err(format!("the source has more than {WILDCARDS_MAX} wildcards")),
            false => Ok(self),
        }
    }

    fn tokenize(&mut self, text: &str, uses: &str) -> Result<Vec<PatternToken>, String> {
        let (mut tokens, mut literal_start) = (Vec::new(), 0);
        for (at, mark) in text.match_indices(['*', ':']) {
            let (token, name, end) = match (mark, placeholder_name(&text[..at], &text[at + 1..], uses)) {
                ("*", _) => (PatternToken::Splat, "*", at + 1),
                (_, Some(name)) => (PatternToken::Placeholder, name, at + 1 + name.len()),
                (_, None) => continue,
            };
            push_encoded(&mut tokens, &text[literal_start..at])?;
            tokens.push(token);
            self.wildcards.push(name.to_owned());
            literal_start = end;
        }
        push_encoded(&mut tokens, &text[literal_start..])?;
        Ok(tokens)
    }
}

/// The name of the placeholder whose colon stands between `before` and `after`, if it is one.
///
/// Cloudflare reads every `:word` as a placeholder, Netlify only whole segments. Where they differ, the rule's own use decides:
/// `/wiki/Help:Contents` is text, and `/:post-id` is one name if the target says `:post-id`.
fn placeholder_name<'a>(before: &str, after: &'a str, uses: &str) -> Option<&'a str> {
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let is_used = |name: &str| uses.contains(&format!(":{name}"));
    let word = &after[..after.find(|letter| !is_word(letter)).unwrap_or(after.len())];
    let segment = after.split('/').next().unwrap_or_default();
    if !word.starts_with(|letter: char| letter.is_ascii_alphabetic()) || before.ends_with(':') {
        None
    } else if before.ends_with(is_word) {
        (word.starts_with(char::is_lowercase) && is_used(word)).then_some(word)
    } else if segment.chars().all(|letter| is_word(letter) || letter == '-') && is_used(segment) {
        Some(segment)
    } else {
        Some(word)
    }
}

fn push_encoded(tokens: &mut Vec<PatternToken>, encoded: &str) -> Result<(), String> {
    let decoded = percent_decode_str(encoded).decode_utf8();
    let mut decoded = decoded.map_err(|_| format!("{encoded} is not percent-encoded UTF-8"))?.into_owned();
    while decoded.contains("//") {
        decoded = decoded.replace("//", "/");
    }
    push_literal(tokens, &decoded);
    Ok(())
}

fn push_literal(tokens: &mut Vec<PatternToken>, text: &str) {
    match tokens.last_mut() {
        Some(PatternToken::Literal(last)) => last.push_str(text),
        _ if text.is_empty() => {}
        _ => tokens.push(PatternToken::Literal(text.to_owned())),
    }
}

/// A greedy search for the ends of all wildcards.
struct WildcardMatcher<'a> {
    text: &'a str,
    separator: u8,
    /// For each wildcard, the lowest end that has failed. The search reaches a wildcard at ever lower offsets, so it never needs
    /// to try an end twice.
    failed_from: [usize; WILDCARDS_MAX],
    /// The captures of the successful match, in reverse order.
    ranges: Vec<Range<usize>>,
}

impl<'a> WildcardMatcher<'a> {
    fn find_wildcard_ranges(
        tokens: &[PatternToken],
        text: &'a str,
        separator: u8,
    ) -> Option<Vec<Range<usize>>> {
        let is_possible = tokens.iter().enumerate().all(|(position, token)| match token {
            PatternToken::Literal(literal) if position == 0 => text.starts_with(literal),
            PatternToken::Literal(literal) => text.contains(literal),
            _ => true,
        });
        if !is_possible {
            return None;
        }
        let failed_from = [text.len() + 1; WILDCARDS_MAX];
        let mut matcher = Self { text, separator, failed_from, ranges: Vec::new() };
        matcher.matches(tokens, 0, 0).then(|| matcher.ranges.into_iter().rev().collect())
    }

    fn matches(&mut self, tokens: &[PatternToken], at: usize, wildcard: usize) -> bool {
        let (text, rest) = (self.text, &self.text[at..]);
        let Some((token, tokens)) = tokens.split_first() else { return rest.is_empty() };
        let ends = match token {
            PatternToken::Literal(literal) => {
                return rest.starts_with(literal) && self.matches(tokens, at + literal.len(), wildcard);
            }
            PatternToken::Subtree if rest.is_empty() || rest.starts_with('/') => {
                self.ranges.push(text.len().min(at + 1)..text.len());
                return true;
            }
            PatternToken::Subtree => return false,
            PatternToken::Splat => at..self.failed_from[wildcard],
            PatternToken::Placeholder => {
                let untried = rest.bytes().take(self.failed_from[wildcard].saturating_sub(at + 1));
                at + 1..at + 1 + untried.take_while(|byte| *byte != self.separator).count()
            }
        };
        self.failed_from[wildcard] = self.failed_from[wildcard].min(ends.start);
        let end =
            ends.rev().find(|end| text.is_char_boundary(*end) && self.matches(tokens, *end, wildcard + 1));
        self.ranges.extend(end.map(|end| at..end));
        end.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn captures(source: &str, path: &str) -> Option<Vec<String>> {
        let pattern = UrlPattern::parse(source, "").expect("a valid source");
        pattern.captures("a.example.test", path, |range| path[range].to_owned())
    }

    /// Splats and placeholders match anywhere, and a trailing slash makes no difference.
    #[test]
    fn wildcards_match_anywhere() {
        for (source, path, expected) in [
            ("/a/", "/a", Some("")),
            ("/a", "/a/", Some("")),
            ("/a", "/A", None),
            ("/", "/a", None),
            ("/a/*", "/a", Some("")),
            ("/a/*", "/a/b/c/", Some("b/c/")),
            ("/a/*", "/ab", None),
            ("/a*", "/ab/c", Some("b/c")),
            ("*.jpg", "/a/b.jpg.jpg", Some("a/b.jpg")),
            ("/*/", "/a.css", None),
            ("/*/*", "/a.css", None),
            ("/*/x/*.js", "/a/x/b/x/c.js", Some("a/x/b,c")),
            ("/:name.:kind", "/a.b.c", Some("a.b,c")),
            ("/post-:id", "/post-1/2", None),
            ("/wiki/Help:Contents", "/wiki/Helper", None),
            ("/c%C3%A9line%2A", "/céline*", Some("")),
            ("HTTPS://:site.Example.test:8443/*", "/x", Some("a,x")),
            ("https://:site.test/*", "/x", None),
        ] {
            assert_eq!(
                captures(source, path).map(|all| all.join(",")).as_deref(),
                expected,
                "{source} {path}"
            );
        }
    }

    /// A match that takes exponential time with plain backtracking terminates.
    #[test]
    fn many_wildcards_do_not_backtrack() {
        let path = format!("/b{}", "a".repeat(4_000));
        assert_eq!(captures(&format!("/{}b", "*a".repeat(30)), &path), None);
        assert_eq!(captures(&format!("/{}b", "*:x%61".repeat(15)), &path), None);
    }

    fn backtracking(tokens: &[PatternToken], text: &str) -> Option<Vec<String>> {
        let Some((token, tokens)) = tokens.split_first() else { return text.is_empty().then(Vec::new) };
        let ends = match token {
            PatternToken::Literal(literal) => return backtracking(tokens, text.strip_prefix(literal)?),
            PatternToken::Placeholder => 1..=text.find('/').unwrap_or(text.len()),
            PatternToken::Splat | PatternToken::Subtree => 0..=text.len(),
        };
        let attempt = |end| Some([vec![text.get(..end)?.to_owned()], backtracking(tokens, &text[end..])?]);
        ends.rev().find_map(attempt).map(|parts| parts.concat())
    }

    proptest! {
        /// The matcher captures what plain backtracking captures.
        #[test]
        fn same_as_backtracking(source in "/(\\*|:x|-|ü|/-){0,5}", path in "/(-|ü|/-){0,7}") {
            let (source, path) = (source + "-", path + "-");
            let pattern = UrlPattern::parse(&source, "").unwrap();
            prop_assert_eq!(captures(&source, &path), backtracking(&pattern.path, &path));
        }
    }
}

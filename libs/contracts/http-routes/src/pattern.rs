//! Path patterns. They match a path as it arrived: nothing is decoded or normalised, because a key is any bytes.
//!
//! | In a pattern | matches |
//! |---|---|
//! | `{name}` | one segment, not empty |
//! | `{*name}` | the rest of the path, not empty |
//! | `{**name}` | the rest of the path, even if empty |

/// A parsed pattern.
#[derive(Debug)]
pub(crate) struct PathPattern {
    placeholders: Vec<PathPlaceholder>,
    /// The literal text after the last placeholder.
    suffix: String,
}

#[derive(Debug)]
struct PathPlaceholder {
    /// The literal text before it.
    prefix: String,
    name: String,
    takes_rest: bool,
    may_be_empty: bool,
}

impl PathPattern {
    pub(crate) fn parse(mut text: &str) -> Self {
        let mut placeholders = Vec::new();
        while let Some((prefix, rest)) = text.split_once('{') {
            let (name, rest) = rest.split_once('}').expect("a pattern closes each brace");
            let (takes_rest, may_be_empty) = (name.starts_with('*'), name.starts_with("**"));
            let (prefix, name) = (prefix.to_owned(), name.trim_start_matches('*').to_owned());
            placeholders.push(PathPlaceholder { prefix, name, takes_rest, may_be_empty });
            text = rest;
        }
        Self { placeholders, suffix: text.to_owned() }
    }

    /// Whether `path` matches. Calls `capture` with each placeholder's name and text.
    #[inline]
    pub(crate) fn match_and_capture<'p>(
        &self,
        mut path: &'p str,
        mut capture: impl FnMut(&str, &'p str),
    ) -> bool {
        for PathPlaceholder { prefix, name, takes_rest, may_be_empty } in &self.placeholders {
            let Some(rest) = path.strip_prefix(prefix.as_str()) else { return false };
            let end = if *takes_rest { rest.len() } else { rest.find('/').unwrap_or(rest.len()) };
            if end == 0 && !may_be_empty {
                return false;
            }
            capture(name, &rest[..end]);
            path = &rest[end..];
        }
        self.suffix == path
    }

    pub(crate) fn placeholder_names(&self) -> impl Iterator<Item = &str> {
        self.placeholders.iter().map(|placeholder| placeholder.name.as_str())
    }

    /// A sort key. Where two patterns first differ, literal text precedes a segment, and a segment precedes the rest.
    pub(crate) fn precedence_key(&self) -> Vec<u8> {
        let mut key = Vec::new();
        for PathPlaceholder { prefix, takes_rest, may_be_empty, .. } in &self.placeholders {
            // UTF-8 uses no byte from 0xfd on.
            key.extend(prefix.bytes().chain([0xfd + u8::from(*takes_rest) + u8::from(*may_be_empty)]));
        }
        key.extend(self.suffix.bytes());
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Placeholders capture their text unchanged, and a path with a segment too many or too few does not match.
    #[test]
    fn patterns() {
        let parts = |pattern, path| {
            let mut parts = Vec::new();
            let capture = |name: &str, text| parts.push((name.to_owned(), text));
            PathPattern::parse(pattern).match_and_capture(path, capture).then_some(parts)
        };
        let shard = "/v1/cluster/shards/{id}/move";
        assert_eq!(parts(shard, "/v1/cluster/shards/17/move"), Some(vec![("id".into(), "17")]));
        for path in ["/v1/cluster/shards//move", "/v1/cluster/shards/17", "/v1/cluster/shards/1/7/move", ""] {
            assert_eq!(parts(shard, path), None, "{path}");
        }
        let both = |of, key| Some(vec![("of".into(), of), ("key".into(), key)]);
        assert_eq!(parts("/{of}/kv/{**key}", "/a/kv//b/../%2F"), both("a", "/b/../%2F"));
        assert_eq!(parts("/{of}/kv/{**key}", "/a/kv/"), both("a", ""));
        assert_eq!(parts("/{of}/kv/{*key}", "/a/kv/b/c"), both("a", "b/c"));
        assert_eq!(parts("/{of}/kv/{*key}", "/a/kv/"), None);
        assert_eq!((parts("/v1/kv", "/v1/kv"), parts("/v1/kv", "/v1/kv/")), (Some(vec![]), None));
    }
}

//! "Did you mean" suggestions for mistyped names.

use strsim::levenshtein as distance;

/// The candidate closest to `name` by edit distance, if it is close enough.
pub(crate) fn closest_match<'a>(
    name: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let far = 2.max(name.len() / 3);
    let ranked = candidates.into_iter().map(|candidate| (distance(name, candidate), candidate));
    ranked.filter(|(distance, _)| *distance <= far).min().map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A typo finds the intended name; an unrelated word finds nothing.
    #[test]
    fn nearest_name() {
        let names = ["heartbeat_interval_ms", "http_listen", "peer_listen"];
        assert_eq!(closest_match("heartbeat_intervall_ms", names), Some("heartbeat_interval_ms"));
        assert_eq!(closest_match("http_listn", names), Some("http_listen"));
        assert_eq!(closest_match("colour", names), None);
    }

    /// The distance counts edits in both directions.
    #[test]
    fn distances() {
        for (from, to, edits) in
            [("", "abc", 3), ("abc", "", 3), ("kitten", "sitting", 3), ("same", "same", 0)]
        {
            assert_eq!(distance(from, to), edits, "{from} {to}");
        }
    }
}

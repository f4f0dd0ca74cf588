//! `BUCKET/KEY` as a command-line argument, with or without `s3://` or `files://`.

use client::files::FileUrl;
use service_objects::check_bucket_name;
use std::fmt;
use std::str::FromStr;

/// A file, a folder, or with an empty key a whole bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RemotePath {
    pub bucket: String,
    pub key: String,
}

impl RemotePath {
    /// Whether this can only be a bucket or a folder.
    pub(super) fn is_folder(&self) -> bool {
        self.key.is_empty() || self.key.ends_with('/')
    }

    /// The prefix of the files in the folder of this name. `a` becomes `a/`, so that it does not match `ab`.
    pub(super) fn as_folder(&self) -> Self {
        self.join("")
    }

    pub(super) fn join(&self, name: &str) -> Self {
        let separator = if self.is_folder() { "" } else { "/" };
        Self { bucket: self.bucket.clone(), key: format!("{}{separator}{name}", self.key) }
    }

    /// The last segment, without a trailing slash.
    pub(super) fn name(&self) -> &str {
        self.key.rsplit('/').find(|segment| !segment.is_empty()).unwrap_or(&self.bucket)
    }
}

impl FromStr for RemotePath {
    type Err = String;

    /// Catches local paths and other URLs. The node has the last word on bucket names.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = strip_scheme(text);
        let (bucket, key) = text.split_once('/').unwrap_or((text, ""));
        let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        let is_valid = (3..=63).contains(&bucket.len())
            && bucket.starts_with(is_alphanumeric)
            && bucket.ends_with(is_alphanumeric)
            && bucket.chars().all(|c| is_alphanumeric(c) || matches!(c, '-' | '.'));
        if !is_valid {
            return Err("expected BUCKET or BUCKET/KEY; a bucket's name has 3 to 63 lowercase letters, digits, dots and \
                        hyphens, and starts and ends with a letter or digit"
                .to_owned());
        }
        Ok(Self { bucket: bucket.to_owned(), key: key.to_owned() })
    }
}

impl fmt::Display for RemotePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.bucket, self.key)
    }
}

/// Parses an argument that names a whole bucket.
pub(super) fn parse_bucket(text: &str) -> Result<String, String> {
    let name = strip_scheme(text).trim_end_matches('/');
    check_bucket_name(name).map(|()| name.to_owned()).map_err(|error| error.to_string())
}

fn strip_scheme(text: &str) -> &str {
    text.strip_prefix("s3://").or_else(|| text.strip_prefix(FileUrl::SCHEME)).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Paths join with exactly one slash, and their name is the last segment.
    #[test]
    fn paths_join_and_have_names() {
        for (text, joined, name) in [
            ("docs", "docs/x", "docs"),
            ("docs/", "docs/x", "docs"),
            ("docs/a", "docs/a/x", "a"),
            ("docs/a/b/", "docs/a/b/x", "b"),
        ] {
            let path: RemotePath = text.parse().unwrap();
            assert_eq!((path.join("x").to_string().as_str(), path.name()), (joined, name));
        }
    }

    /// The schemes of S3 tools and of jobs change nothing.
    #[test]
    fn schemes_are_optional() {
        for scheme in ["", "s3://", "files://"] {
            assert_eq!(format!("{scheme}docs/a").parse::<RemotePath>().unwrap().to_string(), "docs/a");
            assert_eq!(parse_bucket(&format!("{scheme}docs/")).unwrap(), "docs");
        }
    }

    /// Local paths, other URLs and the reserved segment `-` are not buckets.
    #[test]
    fn other_paths_are_refused() {
        for text in ["", "/docs/a", "./a", ".../a", "-/uploads", "https://docs/a", "s3://", "Docs/a"] {
            assert!(text.parse::<RemotePath>().is_err(), "{text}");
        }
    }

    proptest! {
        /// Any text is refused, or parses to a path that survives printing.
        #[test]
        fn paths_survive_printing(text in "[a-c./-]{0,6}\\PC{0,6}") {
            if let Ok(path) = text.parse::<RemotePath>() {
                prop_assert_eq!(path.to_string().parse(), Ok(path));
            }
        }
    }
}

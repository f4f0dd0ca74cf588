//! `files://BUCKET/KEY`: how jobs and sites name a file or a folder that the cluster stores.

use std::fmt;

/// A file or folder of the cluster. The key is literal text: it has no escapes and no wildcards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileUrl {
    bucket: String,
    key: String,
}

impl FileUrl {
    /// The start of every such URL.
    pub const SCHEME: &str = "files://";

    /// Parses `text`; `None` if it does not start with [`SCHEME`](Self::SCHEME), as a local path does not.
    ///
    /// # Errors
    /// The text has the scheme, but no bucket's name follows.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        let Some(path) = text.strip_prefix(Self::SCHEME) else { return Ok(None) };
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
        if !bucket.starts_with(is_plain)
            || !bucket.chars().all(|letter| is_plain(letter) || ".-".contains(letter))
        {
            return Err(format!(
                "expected files://BUCKET/KEY, with a bucket of lowercase letters, digits, . and -: {text}"
            ));
        }
        Ok(Some(Self { bucket: bucket.to_owned(), key: key.to_owned() }))
    }

    /// A path that a user has typed, with `s3://` replaced by [`SCHEME`](Self::SCHEME). Never apply it to a stored job: there
    /// `s3://` is a local path, for which no right to a bucket was checked.
    #[doc(hidden)]
    pub fn normalize_scheme(text: &str) -> String {
        text.strip_prefix("s3://").map_or_else(|| text.to_owned(), |path| format!("{}{path}", Self::SCHEME))
    }

    /// The bucket's name.
    pub fn bucket(&self) -> &str {
        &self.bucket
    }

    /// The key; empty for a whole bucket.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// `BUCKET/KEY`, as permissions and `/v1/files` name it.
    pub fn path(&self) -> String {
        format!("{}/{}", self.bucket, self.key)
    }

    /// The folder of this name: its key is empty or ends with a slash.
    #[must_use]
    pub fn to_folder(&self) -> Self {
        let slash = if self.key.is_empty() || self.key.ends_with('/') { "" } else { "/" };
        self.with_key(format!("{}{slash}", self.key))
    }

    /// The file `name` in the folder of this name.
    #[must_use]
    pub fn join(&self, name: &str) -> Self {
        self.with_key(self.to_folder().key + name)
    }

    /// Another key of the same bucket.
    #[must_use]
    pub fn with_key(&self, key: String) -> Self {
        Self { bucket: self.bucket.clone(), key }
    }

    /// The path of `file` below the folder of this name; `None` if it is elsewhere.
    pub fn relative_path<'f>(&self, file: &'f Self) -> Option<&'f str> {
        file.key.strip_prefix(&self.to_folder().key).filter(|_| self.bucket == file.bucket)
    }
}

impl fmt::Display for FileUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}/{}", Self::SCHEME, self.bucket, self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> FileUrl {
        FileUrl::parse(text).unwrap().unwrap()
    }

    /// A folder contains the keys below its slash, and not those that merely start with its name.
    #[test]
    fn folders_end_at_a_slash() {
        assert_eq!(url("files://logs").join("a").to_string(), "files://logs/a");
        assert_eq!(url("files://logs/a").join("b"), url("files://logs/a/").join("b"));
        assert_eq!(url("files://logs/a").relative_path(&url("files://logs/a/b/c")), Some("b/c"));
        assert_eq!(url("files://logs/a").relative_path(&url("files://logs/ab")), None);
        assert_eq!(url("files://logs/a").relative_path(&url("files://other/a/b")), None);
    }

    /// Local paths are left alone, and a bucket's name cannot lead to another route.
    #[test]
    fn only_buckets_follow_the_scheme() {
        assert_eq!(FileUrl::parse("files/a"), Ok(None));
        for bad in
            ["files://", "files:///a", "files://-/uploads", "files://../kv", "files://a?b", "files://Ä"]
        {
            assert!(FileUrl::parse(bad).is_err(), "{bad}");
        }
    }
}

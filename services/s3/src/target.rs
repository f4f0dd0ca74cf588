//! The bucket and key that a request addresses, in path style or virtual-hosted style.
//!
//! A key is an opaque string. Nothing here resolves `..` or merges slashes, and no key ever becomes a file name.

use crate::error::S3Error;
use crate::query::url_decode;
use std::str::FromStr;

/// An empty `key` addresses the bucket, and an empty `bucket` the service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) bucket: String,
    pub(crate) key: String,
}

impl Target {
    /// Parses a percent-encoded path. It begins with the bucket unless the host has named one.
    pub(crate) fn parse(host_bucket: Option<&str>, path: &str) -> Result<Self, S3Error> {
        let path = url_decode(path)?;
        let path = path.strip_prefix('/').unwrap_or(&path);
        let (bucket, key) = match host_bucket {
            Some(bucket) => (bucket, path),
            None => path.split_once('/').unwrap_or((path, "")),
        };
        if bucket.is_empty() && !key.is_empty() {
            return Err(S3Error::invalid_argument("the path", "must begin with a bucket"));
        }
        Ok(Self { bucket: bucket.to_owned(), key: key.to_owned() })
    }
}

/// The domain whose subdomains name buckets; empty for path style only.
#[derive(Clone, Debug)]
pub(crate) struct VirtualHostDomain(String);

impl FromStr for VirtualHostDomain {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        match name.is_empty() || name.split('.').all(is_label) {
            true => Ok(Self(name.to_owned())),
            false => Err("must be a host name without scheme and port, as s3.internal"),
        }
    }
}

impl VirtualHostDomain {
    /// Whether a `Host` header names the domain or one of its buckets.
    pub(crate) fn contains(&self, host: &str) -> bool {
        let name = host.split_once(':').map_or(host, |(name, _port)| name);
        !self.0.is_empty() && (name.eq_ignore_ascii_case(&self.0) || self.bucket_of(host).is_some())
    }

    /// The bucket that a `Host` header names.
    pub(crate) fn bucket_of<'a>(&self, host: &'a str) -> Option<&'a str> {
        let name = host.split_once(':').map_or(host, |(name, _port)| name);
        let (bucket, domain) = name.split_at_checked(name.len().checked_sub(self.0.len())?)?;
        bucket.strip_suffix('.').filter(|_| !domain.is_empty() && domain.eq_ignore_ascii_case(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_not_normalized() {
        let target = Target::parse(None, "/abc//a/../b+%20%2F").unwrap();
        assert_eq!((target.bucket.as_str(), target.key.as_str()), ("abc", "/a/../b+ /"));
        assert_eq!(Target::parse(Some("abc"), "//a/../b+%20%2F").unwrap(), target);
        assert!(Target::parse(None, "//key").is_err() && Target::parse(None, "/abc/%ff").is_err());
    }

    #[test]
    fn only_subdomains_name_buckets() {
        let domain: VirtualHostDomain = "s3.internal".parse().unwrap();
        assert_eq!(domain.bucket_of("my.bucket.S3.internal:9000"), Some("my.bucket"));
        for host in ["s3.internal", "xs3.internal", "127.0.0.1:9000", "[::1]:9000"] {
            assert_eq!(domain.bucket_of(host), None, "{host}");
        }
        assert_eq!("".parse::<VirtualHostDomain>().unwrap().bucket_of("example."), None);
        assert!("s3.internal:9000".parse::<VirtualHostDomain>().is_err());
    }
}

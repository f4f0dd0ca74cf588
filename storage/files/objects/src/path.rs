//! The names of buckets and objects. A key is plain text: `..` and `//` mean nothing, and no name reaches a file system.

use crate::{Error, KEY_BYTES_MAX};
use bincode::{Decode, Encode};
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

/// A valid bucket name and key. Its text form is `bucket/key`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ObjectPath {
    bucket: String,
    key: String,
}

impl ObjectPath {
    /// Checks both names.
    ///
    /// # Errors
    /// [`Error::InvalidBucketName`], [`Error::InvalidKey`] or [`Error::KeyTooLong`].
    pub fn new(bucket: &str, key: &str) -> Result<Self, Error> {
        check_bucket_name(bucket)?;
        if key.len() > KEY_BYTES_MAX {
            return Err(Error::KeyTooLong);
        }
        if key.is_empty() || key.contains('\0') {
            return Err(Error::InvalidKey);
        }
        Ok(Self { bucket: bucket.to_owned(), key: key.to_owned() })
    }

    /// The bucket's name.
    pub fn bucket(&self) -> &str {
        &self.bucket
    }

    /// The key within the bucket.
    pub fn key(&self) -> &str {
        &self.key
    }
}

impl FromStr for ObjectPath {
    type Err = Error;

    fn from_str(path: &str) -> Result<Self, Error> {
        let (bucket, key) = path.split_once('/').ok_or(Error::InvalidKey)?;
        Self::new(bucket, key)
    }
}

impl fmt::Display for ObjectPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.bucket, self.key)
    }
}

/// Checks a name against S3's rules, under which it is also a valid host name.
///
/// # Errors
/// [`Error::InvalidBucketName`].
pub fn check_bucket_name(name: &str) -> Result<(), Error> {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        !label.is_empty() && !label.starts_with('-') && !label.ends_with('-') && label.bytes().all(is_allowed)
    };
    let is_valid =
        (3..=63).contains(&name.len()) && name.split('.').all(is_label) && name.parse::<Ipv4Addr>().is_err();
    if is_valid { Ok(()) } else { Err(Error::InvalidBucketName) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bucket names follow S3's rules.
    #[test]
    fn bucket_names_are_checked() {
        for good in ["abc", "a-b.c", "1.2.3", &"a".repeat(63)] {
            assert_eq!(check_bucket_name(good), Ok(()), "{good}");
        }
        for bad in ["", "ab", "Abc", "a_b", "-ab", "ab-", "a..b", "a.-b", "a/b", "10.0.0.1", &"a".repeat(64)]
        {
            assert_eq!(check_bucket_name(bad), Err(Error::InvalidBucketName), "{bad}");
        }
    }

    /// Dots and slashes are ordinary text; NUL, an empty key and a long key are rejected.
    #[test]
    fn keys_are_plain_text() {
        for key in ["..", "/", "a//b/../c", "{x}", &"é".repeat(512)] {
            assert_eq!(format!("abc/{key}").parse::<ObjectPath>().unwrap().key(), key);
        }
        for bad in ["abc", "abc/", "abc/a\0b"] {
            assert_eq!(bad.parse::<ObjectPath>(), Err(Error::InvalidKey));
        }
        assert_eq!(ObjectPath::new("abc", &"a".repeat(1025)), Err(Error::KeyTooLong));
    }
}

//! The operator's list of the buckets that may be public. A token that writes a bucket can remove its public access block, but
//! cannot change this list.

use crate::request::S3Request;
use service_host::CustomSetting;
use service_objects::check_bucket_name;
use std::str::FromStr;

pub(crate) const PUBLIC_BUCKETS: CustomSetting = CustomSetting::new::<PublicBuckets>(
    "public_buckets",
    "*",
    "Buckets whose policies and ACLs may allow reads to everybody, with commas between them; * for all, empty for none.",
);

#[derive(Debug, PartialEq, Eq)]
enum PublicBuckets {
    All,
    Named(Vec<String>),
}

/// Whether the list has the request's bucket.
pub(crate) fn may_be_public(request: &S3Request) -> bool {
    match request.host.custom_setting(&PUBLIC_BUCKETS) {
        PublicBuckets::All => true,
        PublicBuckets::Named(names) => names.contains(&request.target.bucket),
    }
}

impl FromStr for PublicBuckets {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        if list.trim() == "*" {
            return Ok(Self::All);
        }
        let parse = |name: &str| match check_bucket_name(name) {
            Ok(()) => Ok(name.to_owned()),
            Err(_) => Err(format!("must be * or list names of buckets, not {name:?}")),
        };
        let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
        names.map(parse).collect::<Result<_, _>>().map(Self::Named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pattern or a folder is refused, because it would match no bucket.
    #[test]
    fn the_list_has_whole_names() {
        assert_eq!("*".parse(), Ok(PublicBuckets::All));
        assert_eq!("".parse(), Ok(PublicBuckets::Named(Vec::new())));
        assert_eq!("one, two".parse(), Ok(PublicBuckets::Named(vec!["one".into(), "two".into()])));
        assert!(["web-*", "one,*", "one/open/"].iter().all(|list| list.parse::<PublicBuckets>().is_err()));
    }
}

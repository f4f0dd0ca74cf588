//! What policies allow, and which are refused.

use super::PolicyAction::{GetObject, GetObjectVersion, ListBucket};
use super::*;

const POLICY: &str = r#"{"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Principal": "*", "Action": ["s3:GetObject", "s3:ListBucket"],
     "Resource": ["arn:aws:s3:::media/open/*", "arn:aws:s3:::media/u/*/small/*.png", "arn:aws:s3:::media/logo"]},
    {"Sid": "", "Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": "S3:listbucket", "Resource": "arn:aws:s3:::media",
     "Condition": {"StringLike": {"s3:prefix": "open/*"}}}]}"#;

fn parse(document: &str) -> Result<BucketPolicy, S3Error> {
    BucketPolicy::parse(document.as_bytes(), "media")
}

#[test]
fn a_policy_allows_only_what_it_names() {
    let policy = parse(POLICY).unwrap();
    for (action, allowed, denied) in [
        (
            GetObject,
            &["open/a/b", "logo", "u/7/small/a.png"][..],
            &["open", "Open/a", "logo2", "u/small/a.png", "u/7/small/a.png2"][..],
        ),
        (GetObjectVersion, &[], &["open/a"]),
        (ListBucket, &["open/", "open/a"], &["", "open", "logo"]),
    ] {
        assert!(allowed.iter().all(|subject| policy.allows(action, subject)), "{action:?}");
        assert!(!denied.iter().any(|subject| policy.allows(action, subject)), "{action:?}");
    }
    assert!(!parse(&POLICY.replace("StringLike", "StringEquals")).unwrap().allows(ListBucket, "open/"));
    assert!(!parse(r#"{"Statement": []}"#).unwrap().is_public());
}

#[test]
fn other_policies_are_refused_by_name() {
    use ErrorCode::{MalformedPolicy, NotImplemented};
    for (old, new, code, named) in [
        ("Allow", "Deny", NotImplemented, "Deny"),
        ("s3:GetObject", "s3:*", NotImplemented, "s3:*"),
        ("Resource", "NotResource", NotImplemented, "NotResource"),
        (r#"["*"]"#, r#""ann""#, NotImplemented, "ann"),
        ("StringLike", "IpAddress", NotImplemented, "IpAddress"),
        ("s3:prefix", "aws:Referer", NotImplemented, "aws:Referer"),
        ("logo", "${aws:username}", NotImplemented, "aws:username"),
        ("logo", "log?", NotImplemented, "log?"),
        ("media/logo", "media2/logo", MalformedPolicy, "media2"),
        ("S3:listbucket", "s3:GetObject", MalformedPolicy, "s3:prefix"),
        (r#""Sid": """#, r#""Effect": "Deny""#, MalformedPolicy, "same name"),
        ("2012", "2013", MalformedPolicy, "Version"),
        ("logo", &"a".repeat(POLICY_BYTES_MAX), MalformedPolicy, "longer"),
    ] {
        let error = parse(&POLICY.replace(old, new)).unwrap_err();
        assert!(error.code == code && error.message.contains(named), "{error:?}");
    }
}

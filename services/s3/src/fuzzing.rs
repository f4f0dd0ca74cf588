//! The checks that `tests/fuzz` runs on the documents that configure a bucket. Each panics if its input shows a fault.

use crate::canned_acl::{ALL_USERS, Acl};
use crate::lifecycle_xml::{parse_rules, write_rules};
use crate::policy::{BucketPolicy, PolicyAction};
use crate::xml::reader::Element;
use crate::{access_block, acl};
use serde_json::Value;

pub use crate::payload::fuzzing::check;

/// A policy publishes an object only if a statement allows that to everybody, by a reading that shares no code with the parser.
pub fn check_policy(document: &[u8]) {
    let Ok(policy) = BucketPolicy::parse(document, "abc") else { return };
    let json: Value = serde_json::from_slice(document).expect("an accepted policy is JSON");
    let statements = items(&json["Statement"]);
    for statement in statements {
        let principal = &statement["Principal"];
        assert!(statement["Effect"] == "Allow" && (principal == "*" || items(&principal["AWS"]) == ["*"]));
    }
    for key in ["a", "a/g", "a/é.png", "ab/c/g", "b/a/g", "open/a", "open", "*"] {
        let arn = format!("arn:aws:s3:::abc/{key}");
        let grants = |statement: &Value| {
            texts(&statement["Action"]).any(|action| action.eq_ignore_ascii_case("s3:GetObject"))
                && texts(&statement["Resource"]).any(|pattern| matches(pattern.as_bytes(), arn.as_bytes()))
        };
        assert_eq!(policy.allows(PolicyAction::GetObject, key), statements.iter().any(grants), "{key}");
        assert!(!policy.allows(PolicyAction::ListBucket, key) || policy.is_public());
    }
}

/// Rules that a client reads and puts again stay the same.
pub fn check_lifecycle(document: &[u8]) {
    let Ok(rules) = parse_rules(document) else { return };
    let written = write_rules(&rules).finish();
    assert_eq!(parse_rules(written.as_bytes()).expect("the rules are accepted again"), rules);
}

/// An ACL is public only if it names everybody. The document is also read as a public access block.
pub fn check_acl(document: &[u8]) {
    fn names_everybody(element: &Element) -> bool {
        element.text() == ALL_USERS || element.all_children().iter().any(names_everybody)
    }
    if acl::parse_document(document).is_ok_and(|acl| acl == Acl::PublicRead) {
        assert!(Element::parse(document, "AccessControlPolicy").is_ok_and(|root| names_everybody(&root)));
    }
    drop(access_block::parse_flags(document));
}

/// Policies with every accepted element.
pub fn sample_policies() -> Vec<Vec<u8>> {
    let read =
        r#"{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::abc/a*/*g"}"#;
    let list = r#"{"Sid":"s","Effect":"Allow","Principal":{"AWS":["*"]},"Action":["s3:ListBucket"],
        "Resource":["arn:aws:s3:::abc"],"Condition":{"StringLike":{"s3:prefix":["open/*"]},"StringEquals":{"s3:prefix":"a"}}}"#;
    let versions = r#"{"Effect":"Allow","Principal":{"AWS":"*"},"Resource":["arn:aws:s3:::abc","arn:aws:s3:::abc/open/*"],
        "Action":["s3:GetObject","s3:GetObjectVersion","s3:GetBucketLocation"]}"#;
    vec![
        format!(r#"{{"Statement":{read}}}"#).into(),
        format!(r#"{{"Version":"2012-10-17","Id":"\u003a","Statement":[{list},{versions}]}}"#).into(),
    ]
}

/// Rules with every accepted element.
pub fn sample_lifecycles() -> Vec<Vec<u8>> {
    let rules = [
        "<ID>a&amp;b</ID><Prefix>logs/</Prefix><Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>",
        "<Filter><And><Prefix>a&#xD;</Prefix><Tag><Key>k</Key><Value>v</Value></Tag><ObjectSizeGreaterThan>1\
         </ObjectSizeGreaterThan><ObjectSizeLessThan>9</ObjectSizeLessThan></And></Filter><Expiration><Days>3</Days></Expiration>",
        "<Filter/><Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>\
         <NoncurrentVersionExpiration><NoncurrentDays>2</NoncurrentDays><NewerNoncurrentVersions>5</NewerNoncurrentVersions>\
         </NoncurrentVersionExpiration><AbortIncompleteMultipartUpload><DaysAfterInitiation>7</DaysAfterInitiation>\
         </AbortIncompleteMultipartUpload>",
    ];
    let document = |rule| {
        format!(
            "<LifecycleConfiguration><Rule><Status>Enabled</Status>{rule}</Rule></LifecycleConfiguration>"
        )
    };
    rules.map(|rule| document(rule).into()).into()
}

/// A public ACL and a public access block.
pub fn sample_acls() -> Vec<Vec<u8>> {
    let acl = format!(
        "<AccessControlPolicy><Owner><ID>flotilla</ID></Owner><AccessControlList>\
         <Grant><Grantee><ID>flotilla</ID></Grantee><Permission>FULL_CONTROL</Permission></Grant>\
         <Grant><Grantee><URI>{ALL_USERS}</URI></Grantee><Permission>READ</Permission></Grant>\
         </AccessControlList></AccessControlPolicy>"
    );
    let block = "<PublicAccessBlockConfiguration><BlockPublicAcls>TRUE</BlockPublicAcls>\
                 <RestrictPublicBuckets>false</RestrictPublicBuckets></PublicAccessBlockConfiguration>";
    vec![acl.into(), block.into()]
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn texts(value: &Value) -> impl Iterator<Item = &str> {
    items(value).iter().filter_map(Value::as_str)
}

/// Whether `subject` matches `pattern`, in which `*` stands for any text.
fn matches(pattern: &[u8], subject: &[u8]) -> bool {
    // For each length, whether the pattern so far matches that much of the subject.
    let mut reached = Vec::from_iter((0..=subject.len()).map(|length| length == 0));
    for byte in pattern {
        let is_reached = |length: usize| match byte {
            b'*' => reached[..=length].contains(&true),
            _ => length > 0 && reached[length - 1] && subject[length - 1] == *byte,
        };
        reached = (0..=subject.len()).map(is_reached).collect();
    }
    reached[subject.len()]
}

//! Authenticates a browser's form upload by its policy: a signed JSON document that limits the form's fields.
//!
//! The signature covers only the policy, so the policy must have a condition for every field.

use super::signature::{Validity, access_denied};
use super::{AuthenticatedCaller, Proof, UnverifiedSignature, admit, now_s, v2, v4};
use crate::error::{ErrorCode, S3Error};
use access::TokenMode;
use axum::http::request::Parts;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use service_host::Host;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The fields that need no condition, besides those that begin with `x-ignore-`.
const EXEMPT_FIELDS: [&str; 5] = ["awsaccesskeyid", "file", "policy", "signature", "x-amz-signature"];

/// What a form may upload.
pub(crate) struct PostPermission {
    pub(crate) authenticated: AuthenticatedCaller,
    /// The allowed lengths of the file, in bytes.
    pub(crate) length_range: RangeInclusive<u64>,
}

pub(super) struct Policy {
    expiration_s: i64,
    conditions: Vec<PolicyCondition>,
    pub(super) length_range: RangeInclusive<u64>,
}

struct PolicyCondition {
    /// In lowercase, without `$`.
    field: String,
    value: String,
    is_prefix: bool,
}

/// Authenticates a form by the `fields` before its file. Their names are in lowercase, and `${filename}` is already replaced.
/// A policy's conditions also hold while tokens are off.
pub(crate) async fn authenticate_post_policy(
    host: &Host,
    head: &Parts,
    fields: &BTreeMap<String, String>,
    bucket: &str,
) -> Result<PostPermission, S3Error> {
    let claim = match host.authenticator().mode() {
        TokenMode::Off => None,
        TokenMode::Optional | TokenMode::Required => parse_signature(fields)?,
    };
    let authenticated = admit(host, head, claim).await?;
    let Some(policy) = fields.get("policy") else {
        return Ok(PostPermission { authenticated, length_range: 0..=u64::MAX });
    };
    let policy = Policy::parse(policy)?;
    policy.check(fields, bucket, now_s(host).await?)?;
    Ok(PostPermission { authenticated, length_range: policy.length_range })
}

/// `None` for a form without credentials.
pub(super) fn parse_signature(
    fields: &BTreeMap<String, String>,
) -> Result<Option<UnverifiedSignature>, S3Error> {
    let field = |name: &str| {
        fields.get(name).ok_or_else(|| {
            S3Error::new(ErrorCode::InvalidArgument, format!("a signed form needs the field {name}"))
        })
    };
    let has_any = |names: [&str; 2]| names.iter().any(|name| fields.contains_key(*name));
    let (access_key_id, proof) = if has_any(["x-amz-credential", "x-amz-signature"]) {
        if field("x-amz-algorithm")? != v4::ALGORITHM {
            return Err(S3Error::new(ErrorCode::InvalidArgument, "x-amz-algorithm must be AWS4-HMAC-SHA256"));
        }
        let (access_key_id, proof) = v4::parse_form(
            field("x-amz-credential")?,
            field("x-amz-date")?,
            field("policy")?,
            field("x-amz-signature")?,
        )?;
        (access_key_id, Proof::V4(proof))
    } else if has_any(["awsaccesskeyid", "signature"]) {
        (field("awsaccesskeyid")?.clone(), Proof::V2(v2::form_proof(field("policy")?, field("signature")?)))
    } else {
        return Ok(None);
    };
    // The policy has the expiry. It is parsed only once it is known to be authentic.
    Ok(Some(UnverifiedSignature { access_key_id, validity: Validity::During(i64::MIN..=i64::MAX), proof }))
}

fn invalid_policy(why: &str) -> S3Error {
    S3Error::new(ErrorCode::InvalidPolicyDocument, format!("the policy is invalid: {why}"))
}

impl Policy {
    pub(super) fn parse(encoded: &str) -> Result<Self, S3Error> {
        let json = BASE64.decode(encoded.split_ascii_whitespace().collect::<String>()).ok();
        let document: Value = json
            .and_then(|json| serde_json::from_slice(&json).ok())
            .ok_or_else(|| invalid_policy("it must be JSON in base64"))?;
        let expiration = document["expiration"].as_str().filter(|text| text.contains('T'));
        let expiration = expiration.and_then(|text| text.parse::<jiff::Timestamp>().ok());
        let expiration = expiration
            .ok_or_else(|| invalid_policy("it needs an expiration such as 2030-01-01T00:00:00Z"))?;
        let conditions = document["conditions"]
            .as_array()
            .ok_or_else(|| invalid_policy("it needs a list of conditions"))?;
        let mut policy =
            Self { expiration_s: expiration.as_second(), conditions: Vec::new(), length_range: 0..=u64::MAX };
        for condition in conditions {
            policy
                .add_condition(condition)
                .ok_or_else(|| invalid_policy(&format!("this is not a condition: {condition}")))?;
        }
        Ok(policy)
    }

    /// `None` if the condition is malformed.
    fn add_condition(&mut self, condition: &Value) -> Option<()> {
        let (field, value, is_prefix) = match condition {
            Value::Object(pairs) if pairs.len() == 1 => {
                pairs.iter().map(|(field, value)| (field.as_str(), value, false)).next()?
            }
            Value::Array(items) => {
                let [operator, first, second] = &items[..] else { return None };
                let is_prefix = match operator.as_str()?.to_ascii_lowercase().as_str() {
                    "eq" => false,
                    "starts-with" => true,
                    "content-length-range" => return self.narrow_length_range(first, second),
                    _ => return None,
                };
                (first.as_str()?.strip_prefix('$')?, second, is_prefix)
            }
            _ => return None,
        };
        self.conditions.push(PolicyCondition {
            field: field.to_ascii_lowercase(),
            value: value.as_str()?.to_owned(),
            is_prefix,
        });
        Some(())
    }

    fn narrow_length_range(&mut self, min: &Value, max: &Value) -> Option<()> {
        let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
        self.length_range =
            number(min)?.max(*self.length_range.start())..=number(max)?.min(*self.length_range.end());
        Some(())
    }

    pub(super) fn check(
        &self,
        fields: &BTreeMap<String, String>,
        bucket: &str,
        now_s: i64,
    ) -> Result<(), S3Error> {
        if now_s > self.expiration_s {
            return Err(access_denied("the policy has expired"));
        }
        for condition in &self.conditions {
            // The bucket is the URL's, whatever the form says.
            let value = match condition.field.as_str() {
                "bucket" => bucket,
                field => fields.get(field).map_or("", String::as_str),
            };
            if !condition.holds_for(value) {
                return Err(access_denied(format!(
                    "the field {} does not meet the policy's condition",
                    condition.field
                )));
            }
        }
        let needs_condition = |name: &&str| !EXEMPT_FIELDS.contains(name) && !name.starts_with("x-ignore-");
        let mut names = fields.keys().map(String::as_str).filter(needs_condition).chain(["bucket"]);
        match names.find(|name| self.conditions.iter().all(|condition| condition.field != *name)) {
            Some(name) => Err(access_denied(format!("the policy has no condition for the field {name}"))),
            None => Ok(()),
        }
    }
}

impl PolicyCondition {
    fn holds_for(&self, value: &str) -> bool {
        match (self.is_prefix, self.field.as_str()) {
            (false, _) => value == self.value,
            // Browsers take the last type of a list, so `image/png,text/html` must not pass for an image.
            (true, "content-type") => value.split(',').all(|item| item.trim().starts_with(&self.value)),
            (true, _) => value.starts_with(&self.value),
        }
    }
}

//! The part of S3's policy language that lets everybody read.
//!
//! A policy with anything else is refused by that element's name: a skipped `Deny` or condition would publish more than its
//! author meant.

#[cfg(test)]
mod tests;

use crate::error::{ErrorCode, S3Error};
use serde_json::{Map, Value};
use std::fmt::Display;

/// S3's limit.
pub(crate) const POLICY_BYTES_MAX: usize = 20 << 10;

/// What a policy can allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PolicyAction {
    GetObject,
    GetObjectVersion,
    ListBucket,
    GetBucketLocation,
}

/// The default allows nothing.
#[derive(Debug, Default)]
pub(crate) struct BucketPolicy(Vec<Statement>);

#[derive(Debug)]
struct Statement {
    /// Each applies to at least one of the statement's resources.
    actions: Vec<PolicyAction>,
    keys: Vec<Pattern>,
    /// A listing's prefix must match one pattern of each condition.
    prefix_conditions: Vec<Vec<Pattern>>,
}

#[derive(Debug)]
struct Pattern {
    text: String,
    /// Whether `*` stands for any text.
    has_wildcards: bool,
}

impl BucketPolicy {
    pub(crate) fn parse(document: &[u8], bucket: &str) -> Result<Self, S3Error> {
        if document.len() > POLICY_BYTES_MAX {
            return Err(malformed(format_args!("it is longer than {POLICY_BYTES_MAX} bytes")));
        }
        let policy: Value = serde_json::from_slice(document).map_err(malformed)?;
        // Of two members with one name, the parser drops the first, and its colon with it.
        let colons = |json: &[u8]| json.split(|byte| *byte == b':').count();
        if colons(document) > colons(policy.to_string().as_bytes()) {
            return Err(malformed("an object has two members with the same name"));
        }
        let policy = members(&policy, &["Version", "Id", "Statement"])?;
        if policy.get("Version").is_some_and(|version| version != "2012-10-17" && version != "2008-10-17") {
            return Err(malformed("Version must be 2012-10-17 or 2008-10-17"));
        }
        let statements = one_or_many(required(policy, "Statement")?).iter();
        statements.map(|statement| Statement::parse(statement, bucket)).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn is_public(&self) -> bool {
        !self.0.is_empty()
    }

    /// `subject` is an object's key, or a listing's prefix.
    pub(crate) fn allows(&self, action: PolicyAction, subject: &str) -> bool {
        let matches = |patterns: &Vec<Pattern>| patterns.iter().any(|pattern| pattern.matches(subject));
        self.0.iter().filter(|statement| statement.actions.contains(&action)).any(|statement| {
            match action.is_for_objects() {
                true => matches(&statement.keys),
                false => statement.prefix_conditions.iter().all(matches),
            }
        })
    }
}

impl Statement {
    fn parse(statement: &Value, bucket: &str) -> Result<Self, S3Error> {
        let statement =
            members(statement, &["Sid", "Effect", "Principal", "Action", "Resource", "Condition"])?;
        match required(statement, "Effect")?.as_str() {
            Some("Allow") => {}
            Some("Deny") => return Err(unsupported("the Effect Deny")),
            _ => return Err(malformed("Effect must be Allow or Deny")),
        }
        check_principal(required(statement, "Principal")?)?;
        let actions = texts(statement, "Action")?.into_iter().map(PolicyAction::parse);
        let mut actions = actions.collect::<Result<Vec<_>, _>>()?;
        let prefix_conditions =
            statement.get("Condition").map(parse_conditions).transpose()?.unwrap_or_default();
        if !prefix_conditions.is_empty() && actions.iter().any(|action| *action != PolicyAction::ListBucket) {
            return Err(malformed("a condition on s3:prefix applies only to s3:ListBucket"));
        }
        let (mut keys, mut names_bucket) = (Vec::new(), false);
        for resource in texts(statement, "Resource")? {
            match resource.strip_prefix("arn:aws:s3:::").and_then(|path| path.strip_prefix(bucket)) {
                Some("") => names_bucket = true,
                Some(path) if path.starts_with('/') => keys.push(Pattern::parse(&path[1..], true)?),
                _ => {
                    return Err(malformed(format_args!(
                        "the Resource {resource:?} is outside arn:aws:s3:::{bucket}"
                    )));
                }
            }
        }
        actions.retain(|action| if action.is_for_objects() { !keys.is_empty() } else { names_bucket });
        if actions.is_empty() {
            return Err(malformed(
                "no Action of a statement applies to its Resource; the objects are BUCKET/*",
            ));
        }
        Ok(Self { actions, keys, prefix_conditions })
    }
}

impl PolicyAction {
    fn parse(name: &str) -> Result<Self, S3Error> {
        match name.to_ascii_lowercase().as_str() {
            "s3:getobject" => Ok(Self::GetObject),
            "s3:getobjectversion" => Ok(Self::GetObjectVersion),
            "s3:listbucket" => Ok(Self::ListBucket),
            "s3:getbucketlocation" => Ok(Self::GetBucketLocation),
            _ => Err(unsupported(format_args!("the Action {name:?}"))),
        }
    }

    fn is_for_objects(self) -> bool {
        matches!(self, Self::GetObject | Self::GetObjectVersion)
    }
}

impl Pattern {
    fn parse(text: &str, has_wildcards: bool) -> Result<Self, S3Error> {
        if text.contains("${") {
            return Err(unsupported(format_args!("the variable of {text:?}")));
        }
        if has_wildcards && text.contains('?') {
            return Err(unsupported(format_args!("the wildcard ? of {text:?}")));
        }
        Ok(Self { text: text.to_owned(), has_wildcards })
    }

    /// Takes linear time: the earliest match of each literal leaves the most for the next.
    fn matches(&self, subject: &str) -> bool {
        let Some((first, rest)) = self.text.split_once('*').filter(|_| self.has_wildcards) else {
            return self.text == subject;
        };
        let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
        let Some(inner) = subject.strip_prefix(first).and_then(|rest| rest.strip_suffix(last)) else {
            return false;
        };
        middle.split('*').try_fold(inner, |rest, literal| Some(rest.split_once(literal)?.1)).is_some()
    }
}

fn check_principal(principal: &Value) -> Result<(), S3Error> {
    match principal == "*" || texts(members(principal, &["AWS"])?, "AWS")? == ["*"] {
        true => Ok(()),
        false => Err(unsupported(format_args!("the Principal {principal}"))),
    }
}

fn parse_conditions(conditions: &Value) -> Result<Vec<Vec<Pattern>>, S3Error> {
    let parse = |(operator, values): (&String, &Value)| {
        let prefixes = texts(members(values, &["s3:prefix"])?, "s3:prefix")?;
        prefixes
            .into_iter()
            .map(|prefix| Pattern::parse(prefix, operator == "StringLike"))
            .collect::<Result<Vec<_>, _>>()
    };
    members(conditions, &["StringEquals", "StringLike"])?.iter().map(parse).collect()
}

/// The members of an object that has only these `names`.
fn members<'a>(value: &'a Value, names: &[&str]) -> Result<&'a Map<String, Value>, S3Error> {
    let object = value.as_object().ok_or_else(|| malformed(format_args!("{value} must be an object")))?;
    match object.keys().find(|name| !names.contains(&name.as_str())) {
        Some(name) => Err(unsupported(format_args!("{name:?}"))),
        None => Ok(object),
    }
}

fn required<'a>(object: &'a Map<String, Value>, name: &str) -> Result<&'a Value, S3Error> {
    object.get(name).ok_or_else(|| malformed(format_args!("it lacks {name}")))
}

fn one_or_many(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn texts<'a>(object: &'a Map<String, Value>, name: &str) -> Result<Vec<&'a str>, S3Error> {
    let texts: Option<Vec<_>> = one_or_many(required(object, name)?).iter().map(Value::as_str).collect();
    texts
        .filter(|texts| !texts.is_empty())
        .ok_or_else(|| malformed(format_args!("{name} must be one or more strings")))
}

fn malformed(reason: impl Display) -> S3Error {
    S3Error::new(ErrorCode::MalformedPolicy, format!("the policy is not valid: {reason}"))
}

fn unsupported(element: impl Display) -> S3Error {
    S3Error::not_implemented(format_args!(
        "{element} in a bucket policy: a policy only lets everybody read, and tokens grant the rest"
    ))
}

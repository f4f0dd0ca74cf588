//! An application's record, and the names that follow from its own.
//!
//! A name has neither a dot nor two dashes in a row. These separate it from a suffix, so no two applications' names overlap.

use access::{Caller, NODE_PREFIX, is_token_name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// With the longest name, this is S3's limit of 63 bytes.
const BUCKET_SUFFIX_BYTES_MAX: usize = 21;

/// The service `files` puts every token's transfers and unnamed uploads into these buckets, and expires the transfers. DNS answers for the
/// service `consul` with the nodes.
const NAMES_OF_SHARED_RESOURCES: [&str; 3] = ["transfers", "uploads", "consul"];

/// What the cluster records of an application. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Application {
    /// Also the name of its token, its first bucket and its service in the registry.
    pub name: String,
    /// How far its creation or deletion is.
    pub state: ApplicationState,
    /// Its Redis database.
    pub redis_database: Option<u16>,
    /// The buckets that are created for it.
    pub buckets: Vec<String>,
    /// The hosts that the balancer routes to it.
    pub domains: Vec<String>,
    /// The S3 endpoint for links that browsers open.
    pub s3_public_url: Option<String>,
}

/// The phase of an application's life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ApplicationState {
    /// Its names are reserved, and its secret may not be stored anywhere yet.
    #[default]
    Creating,
    /// An admin has stored its secret.
    Ready,
    /// Its token and routes may still exist.
    Deleting,
    /// The record only says which Redis database has its data.
    Deleted,
}

impl Application {
    /// With one bucket, and no Redis database.
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), buckets: vec![name.to_owned()], ..Self::default() }
    }

    /// Its key space. The prefix keeps it apart from the spaces of services.
    pub fn space(&self) -> String {
        format!("app.{}", self.name)
    }

    /// The prefix of its topics, consumer groups and further registrations.
    pub fn prefix(&self) -> String {
        format!("{}.", self.name)
    }

    /// The prefix of its further buckets. With a dot, the AWS SDK for JavaScript fails at `http://127.0.0.1`.
    pub fn bucket_prefix(&self) -> String {
        format!("{}--", self.name)
    }

    pub(crate) fn access_key_id(&self) -> String {
        format!("fl_{}", self.name)
    }

    pub(crate) fn redis_scope(&self) -> Option<String> {
        self.redis_database.map(|database| format!("redis:write:{database}"))
    }

    /// The scopes of a new token. They include services that are off, which then work once they are enabled.
    pub(crate) fn initial_scopes(&self) -> Vec<String> {
        let (name, prefix) = (&self.name, self.prefix());
        let mut scopes = vec![
            format!("keys:write:{}", self.space()),
            format!("files:write:{name}"),
            format!("files:write:{}*", self.bucket_prefix()),
            format!("topics:write:{prefix}*"),
            format!("channels:write:{prefix}*"),
            format!("registry:write:{name}"),
            format!("registry:write:{prefix}*"),
            "logs:send".to_owned(),
            "metrics:send".to_owned(),
        ];
        scopes.extend(self.redis_scope());
        scopes
    }
}

/// Accepts a name that is valid for a token, a bucket and a DNS label.
pub fn parse_application_name(name: &str) -> Result<String, String> {
    if name.starts_with(NODE_PREFIX)
        || NAMES_OF_SHARED_RESOURCES.contains(&name)
        || [Caller::Anybody.name(), Caller::Nobody.name()].contains(&name)
    {
        return Err(format!("the cluster reserves this name: {name}"));
    }
    match name.len() >= 3 && is_dashed_words(name) {
        true => Ok(name.to_owned()),
        false => Err(format!(
            "expected 3 to 40 lowercase letters and digits, with single dashes between them: {name}"
        )),
    }
}

/// Accepts what may follow [`Application::bucket_prefix`].
pub fn parse_bucket_suffix(suffix: &str) -> Result<String, String> {
    match suffix.len() <= BUCKET_SUFFIX_BYTES_MAX && is_dashed_words(suffix) {
        true => Ok(suffix.to_owned()),
        false => Err(format!(
            "expected up to {BUCKET_SUFFIX_BYTES_MAX} lowercase letters and digits, with single dashes between them: {suffix}"
        )),
    }
}

fn is_dashed_words(text: &str) -> bool {
    is_token_name(text) && !text.split('-').any(str::is_empty)
}

pub(crate) fn redis_space(database: u16) -> String {
    format!("redis.{database}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No prefix of one application covers a name of another.
    #[test]
    fn names_never_overlap() {
        let tried = [
            "shop",
            "shop-x",
            "shopx",
            "shop-",
            "shop--x",
            "shop.x",
            "shop*",
            "node-1",
            "ab",
            "transfers",
            "uploads",
        ];
        let names = Vec::from_iter(tried.into_iter().filter(|name| parse_application_name(name).is_ok()));
        assert_eq!(names, ["shop", "shop-x", "shopx"]);
        let own = Application::new("shop").initial_scopes();
        for scope in names[1..].iter().flat_map(|name| Application::new(name).initial_scopes()) {
            let mut prefixes = own.iter().filter_map(|own| own.strip_suffix('*'));
            assert!(!prefixes.any(|prefix| scope.starts_with(prefix)), "{scope}");
        }
    }

    /// A stored record keeps its bytes.
    #[test]
    fn golden_record() {
        let text = r#"{"name":"shop","state":"creating","redis_database":3,"buckets":["shop"],"domains":[],"s3_public_url":null}"#;
        let record = Application { redis_database: Some(3), ..Application::new("shop") };
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
        assert_eq!(serde_json::from_str::<Application>(text).unwrap(), record);
    }
}

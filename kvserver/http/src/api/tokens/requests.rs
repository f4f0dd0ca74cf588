//! The bodies of the requests that issue a secret. They may hold chosen secrets, so none has `Debug`.

use crate::http::context::RequestContext;
use crate::http::json;
use crate::json_integer::deserialize_optional_integer;
use crate::tokens::TokenStore;
use access::{AssignableTokenRole, LoginProtocol, SealedLogin};
use http_routes::Problem;
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::Instant;

const LOGINS_BYTES_MAX: usize = 4 << 10;

/// A token to create.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "TokenRequest")]
pub(super) struct CreateTokenRequest {
    /// Lowercase letters, digits and dashes.
    #[schemars(regex(pattern = "^[a-z0-9-]{1,40}$"))]
    pub(super) name: String,
    /// What it allows. `backup` takes no keys or services. `send` only adds log lines, samples and records; `append` reads
    /// and adds files and records, and never deletes or overwrites.
    #[schemars(extend("enum" = ["read", "write", "admin", "backup", "send", "append"]), with = "String")]
    pub(super) role: AssignableTokenRole,
    /// The keys that it covers: `space`, `space/prefix`, or `*`. Without keys and services, it covers everything.
    #[serde(default)]
    pub(super) keys: Vec<String>,
    /// The services that it covers; `cluster` means the cluster's own information.
    #[serde(default)]
    pub(super) services: Vec<String>,
    /// Its lifetime in milliseconds; no expiry if null or omitted.
    #[serde(default, deserialize_with = "deserialize_optional_integer")]
    pub(super) lasts_ms: Option<u64>,
    /// Existing credentials that stand for the token.
    pub(super) logins: Option<ChosenLogins>,
}

/// Existing credentials that stand for a token's new secret, and end with it.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ChosenLogins {
    /// An access key id and its secret access key.
    s3: Option<ChosenLogin>,
    /// A user name and its password, for SASL PLAIN and SCRAM.
    kafka: Option<ChosenLogin>,
}

/// An id and its secret.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ChosenLogin {
    /// 1 to 128 bytes. No other token may have it in the same protocol.
    id: String,
    /// 8 to 256 bytes.
    secret: String,
}

impl ChosenLogins {
    /// Reads the body of a rotation, which may be blank or `null`.
    pub(super) async fn read(context: &mut RequestContext<'_>) -> Result<Self, Problem> {
        // Without a body, any content type will do.
        if context.body.is_fully_read() {
            return Ok(Self::default());
        }
        let (text, _permit) = context.read_json_text(LOGINS_BYTES_MAX).await?;
        match text.trim_ascii() {
            b"" | b"null" => Ok(Self::default()),
            text => Ok(json::parse_json_body("body", text)?),
        }
    }

    /// Checks and seals the logins. The audit entry says only for which protocols there are some.
    pub(super) async fn seal(
        self,
        context: &RequestContext<'_>,
        store: &TokenStore,
        deadline: Instant,
    ) -> Result<Vec<SealedLogin>, Problem> {
        let mut sealed = Vec::new();
        for (protocol, login, flag) in [
            (LoginProtocol::S3, self.s3, " --s3-key-from"),
            (LoginProtocol::Kafka, self.kafka, " --kafka-login-from"),
        ] {
            let Some(ChosenLogin { id, secret }) = login else { continue };
            context.add_audit_detail(flag);
            protocol.check_login(&id, &secret)?;
            if !store.can_store_logins() {
                return Err(Problem::bad_request(
                    "chosen logins need a finished upgrade, see `flotilla upgrade`",
                ));
            }
            let key = store.ensure_signing_key(deadline).await?;
            sealed.push(SealedLogin::seal(&key, protocol, &id, &secret)?);
            context.server.authenticator.learn_signing_key(Some(key));
        }
        Ok(sealed)
    }
}

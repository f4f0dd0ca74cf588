//! Changes what a token allows, without a new secret.

use crate::failover::RetryAndTimeoutPolicy;
use crate::wire::url_escape;
use crate::{Client, Error};
use serde_json::{Value, json};

/// A change of a token's rights. A scope is `SERVICE:ROLE` or `SERVICE:ROLE:NAME`, such as `topics:write:shop.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenEdit(Value);

impl TokenEdit {
    /// Replaces all rights by one role, which is limited to `keys` and `services` unless both are empty.
    pub fn set_role(role: &str, keys: &[&str], services: &[&str]) -> Self {
        Self(json!({"role": role, "keys": keys, "services": services}))
    }

    /// Replaces all rights by these scopes.
    pub fn set_scopes(scopes: &[&str]) -> Self {
        Self(json!({"scopes": scopes}))
    }

    /// Adds and removes scopes in one step, and keeps the others. The token must have those that are removed.
    pub fn change_scopes(added: &[&str], removed: &[&str]) -> Self {
        Self(json!({"add_scopes": added, "remove_scopes": removed}))
    }
}

impl Client {
    /// Changes the rights of the token `name`, which needs an admin's token. Its secrets stay valid, and all nodes close its open
    /// connections and streams.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the edit is invalid or there is no such token; [`Error::Unavailable`]; [`Error::Indeterminate`], because
    /// a retry could undo another admin's edit.
    pub async fn edit_token(&self, name: &str, edit: &TokenEdit) -> Result<(), Error> {
        // The route does not decode the name.
        let path = format!("/v1/tokens/{}/edit", url_escape(name)).replace("%2D", "-");
        self.send_http(&path, Some(edit.0.to_string().into()), RetryAndTimeoutPolicy::Never).await.map(drop)
    }
}

//! Key scopes that stand for resources other than keys, as `--keys files/photos` does for files.

use crate::caller::Caller;
use crate::forbidden_message::describe_token_limits;
use crate::grant::{Grant, KeyScope, Role};
use proto::{Code, Error};

/// A kind of resource that key scopes can limit.
#[derive(Debug)]
pub struct ResourceScope {
    /// What stands for these resources in a key scope, in place of a space.
    pub name: &'static str,
    /// The form of what follows that name and a slash, for messages.
    pub pattern: &'static str,
    /// The services that serve them. A token for one of these reaches all resources, unless it has such a scope.
    pub(crate) services: &'static [&'static str],
}

impl ResourceScope {
    /// Whether a token reaches all of these resources through one of its `services`, although its `keys` seem to confine it.
    pub fn is_left_open_by(&self, keys: &[KeyScope], services: &[String]) -> bool {
        let grant = Grant { role: Role::Read, keys: keys.to_vec(), services: services.to_vec() };
        !keys.is_empty() && !grant.covers_key_prefix(self.name, b"") && self.is_fully_covered_by(&grant)
    }

    /// Checks that the caller reaches all resources, or has a scope whose prefix `covers` accepts. The caller's role must
    /// have been checked before.
    pub(crate) fn check(
        &self,
        caller: &Caller,
        covers: impl Fn(&str) -> bool,
        action: impl FnOnce() -> String,
    ) -> Result<(), Error> {
        let Caller::Holder(holder) = caller else { return Ok(()) };
        let grant = &holder.grant;
        if self.is_fully_covered_by(grant) || grant.prefixes_in(self.name).any(covers) {
            return Ok(());
        }
        let why =
            format!("the token {} may not {}: {}", holder.token, action(), describe_token_limits(grant));
        Err(Error::new(Code::Forbidden, why))
    }

    fn is_fully_covered_by(&self, grant: &Grant) -> bool {
        let has_scope = grant.prefixes_in(self.name).next().is_some();
        grant.covers_key_prefix(self.name, b"")
            || (!has_scope && self.services.iter().any(|service| grant.covers_service(service)))
    }
}

/// A caller whose token has these limits.
#[cfg(test)]
pub(crate) fn holder(role: Role, keys: &[&str], services: &[&str]) -> Caller {
    let keys = keys.iter().map(|keys| keys.parse().expect("keys")).collect();
    let services = services.iter().map(|name| (*name).to_owned()).collect();
    let (grant, digest) = (Grant { role, keys, services }, crate::token::Token::new("t", [0; 32]).digest());
    Caller::Holder(std::sync::Arc::new(crate::caller::TokenHolder { token: "t".into(), grant, digest }))
}

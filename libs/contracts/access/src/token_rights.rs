//! All that a token allows: either one role with limits, or scopes that each have their own role.

use crate::grant::{Grant, Role};
use crate::service_scope::{REDIS, ServiceScope};
use crate::token_role::AssignableTokenRole;
use std::fmt;

/// Every check reads a token's scopes one after another.
const SCOPES_MAX: usize = 100;

/// No service has a colon in its name, so a grant for this one reaches nothing.
const NO_SERVICE: &str = "role:scoped";

/// All that a token allows. It displays as the options of `flotilla token create`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenRights {
    /// Reaches nothing if there are scopes, so that code which knows only grants refuses the token.
    pub(crate) grant: Grant,
    pub(crate) scopes: Vec<ServiceScope>,
}

impl TokenRights {
    /// The rights to do what any of `scopes` allows, and nothing else.
    ///
    /// # Errors
    /// If there are none, too many, or two that conflict.
    pub fn scoped(scopes: Vec<ServiceScope>) -> Result<Self, String> {
        let mut distinct: Vec<ServiceScope> = Vec::new();
        for scope in scopes {
            if distinct.contains(&scope) {
                continue;
            }
            if distinct.len() == SCOPES_MAX {
                return Err(format!("a token has at most {SCOPES_MAX} scopes"));
            }
            for earlier in &distinct {
                check_compatible(earlier, &scope)?;
            }
            distinct.push(scope);
        }
        if distinct.is_empty() {
            return Err("a token needs a role or at least one scope".to_owned());
        }
        let grant = Grant { services: vec![NO_SERVICE.to_owned()], ..Grant::everything(Role::Read) };
        Ok(Self { grant, scopes: distinct })
    }

    /// The role and its limits. For a token with scopes, they reach nothing.
    pub fn grant(&self) -> &Grant {
        &self.grant
    }

    /// The scopes; empty for a token with one role.
    pub fn scopes(&self) -> &[ServiceScope] {
        &self.scopes
    }
}

/// A service keeps an add-only token's uploads, sequences and transactions apart from those of writers, so a token cannot be both there.
fn check_compatible(first: &ServiceScope, second: &ServiceScope) -> Result<(), String> {
    let roles = [first.role(), second.role()];
    let why = match first.service() {
        service if service != second.service() => return Ok(()),
        REDIS => "a token has at most one scope for redis",
        _ if roles.contains(&AssignableTokenRole::Write) && roles.iter().any(|role| role.is_add_only()) => {
            "in one service, a token either writes or only adds"
        }
        _ => return Ok(()),
    };
    Err(format!("{why}: {first} conflicts with {second}"))
}

impl From<Grant> for TokenRights {
    fn from(grant: Grant) -> Self {
        Self { grant, scopes: Vec::new() }
    }
}

impl fmt::Display for TokenRights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((first, others)) = self.scopes.split_first() {
            write!(f, "--scope {first}")?;
            return others.iter().try_for_each(|scope| write!(f, " --scope {scope}"));
        }
        let (role, limits) = (self.grant.token_role(), self.grant.limits());
        write!(f, "--role {role}")?;
        if role != AssignableTokenRole::Backup {
            limits.keys.iter().try_for_each(|keys| write!(f, " --keys {keys}"))?;
            limits.services.iter().try_for_each(|service| write!(f, " --service {service}"))?;
        }
        Ok(())
    }
}

/// The rights of scopes that are separated by spaces.
#[cfg(test)]
pub(crate) fn scoped_rights(scopes: &str) -> Result<TokenRights, String> {
    TokenRights::scoped(scopes.split_whitespace().map(|scope| scope.parse().expect("a scope")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An empty list never means everything, conflicting scopes are refused, and a repeated one counts once.
    #[test]
    fn scopes_must_fit_together() {
        for scopes in ["", "redis:write:1 redis:write:2", "topics:write:a topics:send:b"] {
            assert!(scoped_rights(scopes).is_err(), "{scopes}");
        }
        let rights = scoped_rights("redis:write:1 logs:send redis:write:1").unwrap();
        assert_eq!(rights.to_string(), "--scope redis:write:1 --scope logs:send");
    }
}

//! The grant that stores each role.
//!
//! The role `backup` is stored as a `read` token for the services `cluster` and `role:backup`. A build that does not know the role
//! therefore accepts the record and lets the token read the cluster's status, and nothing more. [`add_only`] stores
//! `send` and `append` in the same way.

use crate::add_only;
use crate::grant::{CLUSTER, Grant, KeyScope, Role};
use crate::token_role::AssignableTokenRole;

/// The services of a backup token. No real service has a colon in its name.
const BACKUP_SERVICES: [&str; 2] = [CLUSTER, "role:backup"];

impl Grant {
    /// The grant of a new token, limited to `keys` and `services` unless both are empty.
    ///
    /// # Errors
    /// If keys or services are given that the role cannot be limited to.
    pub fn new(
        role: AssignableTokenRole,
        keys: Vec<KeyScope>,
        services: Vec<String>,
    ) -> Result<Self, String> {
        let is_limited = !(keys.is_empty() && services.is_empty());
        match role {
            AssignableTokenRole::Read => Ok(Self { role: Role::Read, keys, services }),
            AssignableTokenRole::Write => Ok(Self { role: Role::Write, keys, services }),
            AssignableTokenRole::Admin if is_limited => {
                Err("an admin can give itself everything, and is not limited".to_owned())
            }
            AssignableTokenRole::Admin => Ok(Self::everything(Role::Admin)),
            AssignableTokenRole::Backup if is_limited => {
                Err("a backup holds all keys, so the role backup takes no keys or services".to_owned())
            }
            AssignableTokenRole::Backup => {
                Ok(Self { role: Role::Read, keys, services: BACKUP_SERVICES.map(str::to_owned).into() })
            }
            AssignableTokenRole::Send | AssignableTokenRole::Append => {
                add_only::encode(role, &keys, services)
            }
        }
    }

    /// The role that the token was created with.
    pub fn token_role(&self) -> AssignableTokenRole {
        match self.role {
            Role::Read if self.keys.is_empty() && self.services == BACKUP_SERVICES => {
                AssignableTokenRole::Backup
            }
            Role::Read => add_only::decode(self).map_or(AssignableTokenRole::Read, |(role, _)| role),
            Role::Write => AssignableTokenRole::Write,
            Role::Admin => AssignableTokenRole::Admin,
        }
    }

    /// The keys and services that the token is limited to, without the tags that store its [role](Self::token_role). Never
    /// store the result: it is the grant of another role.
    #[must_use]
    pub fn limits(&self) -> Self {
        match self.token_role() {
            AssignableTokenRole::Backup => Self { services: vec![CLUSTER.to_owned()], ..self.clone() },
            _ => add_only::decode(self).map_or_else(|| self.clone(), |(_, limits)| limits),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup token is stored as a grant that every release parses, and that covers no key.
    #[test]
    fn earlier_builds_read_a_backup_token_as_a_weaker_one() {
        let grant = Grant::new(AssignableTokenRole::Backup, vec![], vec![]).unwrap();
        let golden = r#"{"role":"read","services":["cluster","role:backup"]}"#;
        assert_eq!(serde_json::to_string(&grant).unwrap(), golden);
        assert_eq!(serde_json::from_str::<Grant>(golden).unwrap().token_role(), AssignableTokenRole::Backup);
        assert!(!grant.covers_in_any_space(b"k") && !grant.covers_some_keys("default"));
    }

    /// No other grant counts as a backup token, and the role takes no limits.
    #[test]
    fn only_the_exact_grant_takes_backups() {
        let backup = Grant::new(AssignableTokenRole::Backup, vec![], vec![]).unwrap();
        let keys: Vec<KeyScope> = vec!["app".parse().unwrap()];
        for other in [
            Grant::everything(Role::Read),
            Grant { role: Role::Write, ..backup.clone() },
            Grant { keys: keys.clone(), ..backup.clone() },
            Grant { services: vec![CLUSTER.into(), "backup".into()], ..backup },
        ] {
            assert_ne!(other.token_role(), AssignableTokenRole::Backup, "{other:?}");
        }
        assert!(Grant::new(AssignableTokenRole::Backup, keys, vec![]).is_err());
    }
}

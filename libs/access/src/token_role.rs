//! The roles that an operator can give a token, and the grant that stores each.
//!
//! The role `backup` is stored as a `read` token for the services `cluster` and `role:backup`. A build that does not know the role
//! therefore accepts the record and lets the token read the cluster's status, and nothing more. [`add_only`] stores
//! `send` and `append` in the same way.

use crate::add_only;
use crate::grant::{CLUSTER, Grant, KeyScope, Role};
use proto::Right;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The services of a backup token. No real service has a colon in its name.
const BACKUP_SERVICES: [&str; 2] = [CLUSTER, "role:backup"];

/// A role that an operator can give a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum AssignableTokenRole {
    /// [`Role::Read`].
    Read,
    /// [`Role::Write`].
    Write,
    /// [`Role::Admin`].
    Admin,
    /// Takes backups and reads the cluster's status; changes nothing.
    Backup,
    /// Adds log lines, samples and records; reads nothing.
    Send,
    /// Reads and adds files and records; deletes and overwrites nothing.
    Append,
}

/// What a request does: a [`Right`], with the distinctions that the add-only roles need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Learns that a topic exists, and where its partitions are.
    See,
    Read,
    /// Adds records to a topic.
    Append,
    /// Creates a file, bucket or topic that does not exist.
    Create,
    /// Any other change of data.
    Write,
    Administer,
}

impl AssignableTokenRole {
    /// Whether the role allows `action`, within the token's limits.
    pub(crate) fn allows(self, action: Action) -> bool {
        match self {
            Self::Send => matches!(action, Action::See | Action::Append),
            Self::Read | Self::Backup => matches!(action, Action::See | Action::Read),
            Self::Append => matches!(action, Action::See | Action::Read | Action::Append | Action::Create),
            Self::Write => action != Action::Administer,
            Self::Admin => true,
        }
    }
}

impl Action {
    /// The role that a refusal recommends.
    pub(crate) fn usual_role(self) -> AssignableTokenRole {
        match self {
            Self::See | Self::Read => AssignableTokenRole::Read,
            Self::Append | Self::Create | Self::Write => AssignableTokenRole::Write,
            Self::Administer => AssignableTokenRole::Admin,
        }
    }
}

impl From<Right> for Action {
    fn from(right: Right) -> Self {
        match right {
            Right::Read => Self::Read,
            Right::Write => Self::Write,
            Right::Admin => Self::Administer,
        }
    }
}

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

impl FromStr for AssignableTokenRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        [Self::Read, Self::Write, Self::Admin, Self::Backup, Self::Send, Self::Append]
            .into_iter()
            .find(|role| role.to_string() == text)
            .ok_or_else(|| format!("role must be read, write, admin, backup, send or append, not {text}"))
    }
}

impl fmt::Display for AssignableTokenRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Backup => "backup",
            Self::Send => "send",
            Self::Append => "append",
        })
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

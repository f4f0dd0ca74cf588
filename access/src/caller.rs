//! Who asks, and whether they may.

use crate::grant::Grant;
use crate::token::Digest;
use crate::token_role::TokenRole;
use crate::{NODE_PREFIX, SPACE, is_protected_space};
use proto::{Code, Error, Right};
use std::sync::Arc;

/// The name by which tokens are limited to what the cluster tells of itself.
pub(crate) const CLUSTER: &str = "cluster";

/// Who asks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// Somebody without a token: may do what needs none.
    #[default]
    Nobody,
    /// Anybody, where nobody needs a token: may do everything.
    Anybody,
    /// Somebody with a token.
    Holder(Arc<Holder>),
}

/// Who has a token.
#[derive(Debug, PartialEq, Eq)]
pub struct Holder {
    /// The token's name.
    pub token: Box<str>,
    /// What it allows.
    pub grant: Grant,
    /// That of the secret which was said.
    pub(crate) digest: Digest,
}

/// What a right is needed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What<'a> {
    /// What everybody with a token may.
    Anything,
    /// One key of a space.
    Key(&'a str, &'a [u8]),
    /// All keys of a space that begin so.
    Keys(&'a str, &'a [u8]),
    /// This key in one space or another.
    KeyAnywhere(&'a [u8]),
    /// Some keys of a space: which, is to be asked later.
    SomeKeys(&'a str),
    /// All keys of all spaces.
    AllKeys,
    /// A service, by its name.
    Service(&'a str),
    /// The cluster itself: nodes, groups, shards, spaces, figures.
    Cluster,
}

impl Caller {
    /// Refuses what the caller may not do.
    ///
    /// # Errors
    /// [`Code::Unauthorized`] where a token is missing, [`Code::Forbidden`] where it is too narrow.
    pub fn may(&self, needs: Right, what: What<'_>) -> Result<(), Error> {
        match self {
            Self::Anybody => Ok(()),
            Self::Nobody => Err(missing()),
            Self::Holder(holder) => holder.may(needs, what),
        }
    }

    /// Refuses a caller who may not take a backup.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_back_up(&self) -> Result<(), Error> {
        let Self::Holder(holder) = self else { return self.may(Right::Admin, What::Cluster) };
        match holder.grant.token_role() {
            TokenRole::Backup => Ok(()),
            TokenRole::Admin => holder.may(Right::Admin, What::Cluster),
            role @ (TokenRole::Read | TokenRole::Write) => {
                let token = &holder.token;
                let why = format!(
                    "the token {token} may not take a backup: that needs the role backup or admin, and it has the role {role}"
                );
                Err(Error::new(Code::Forbidden, why))
            }
        }
    }

    /// Whether every key may be written, apart from those of [protected spaces](is_protected_space).
    pub fn may_write_all_keys(&self) -> bool {
        self.may(Right::Write, What::AllKeys).is_ok()
    }

    /// Whether the caller has a node's own token.
    pub fn is_node(&self) -> bool {
        matches!(self, Self::Holder(holder) if holder.is_node())
    }

    /// What they are called in logs.
    pub fn name(&self) -> &str {
        match self {
            Self::Nobody => "nobody",
            Self::Anybody => "anybody",
            Self::Holder(holder) => &holder.token,
        }
    }
}

fn missing() -> Error {
    Error::new(Code::Unauthorized, "a token is needed, as in Authorization: Bearer fl_name_…")
}

impl Holder {
    fn is_node(&self) -> bool {
        self.token.starts_with(NODE_PREFIX)
    }

    /// The right that `needs` becomes in a protected space.
    fn required_right(&self, needs: Right, what: What<'_>) -> Right {
        let (What::Key(space, _) | What::Keys(space, _) | What::SomeKeys(space)) = what else { return needs };
        let changes_configuration = needs == Right::Write && is_protected_space(space) && !self.is_node();
        if space == SPACE || changes_configuration { Right::Admin } else { needs }
    }

    fn may(&self, needs: Right, what: What<'_>) -> Result<(), Error> {
        let Self { token, grant, .. } = self;
        let needs = self.required_right(needs, what);
        if needs > Right::from(grant.role) {
            let needs = match needs {
                Right::Read => "read",
                Right::Write => "write",
                Right::Admin => "admin",
            };
            let why = format!(
                "this needs a token whose role is {needs}, and that of {token} is {}",
                grant.token_role()
            );
            return Err(Error::new(Code::Forbidden, why));
        }
        let (is_covered, what) = match what {
            What::Anything => return Ok(()),
            What::Key(space, key) => (grant.covers(space, key), format!("this key of the space {space}")),
            What::Keys(space, prefix) => {
                (grant.covers(space, prefix), format!("these keys of the space {space}"))
            }
            What::KeyAnywhere(key) => (grant.covers_anywhere(key), "this key in any space".to_owned()),
            What::SomeKeys(space) => (grant.touches(space), format!("the space {space}")),
            What::AllKeys => (grant.covers_all_keys(), "all keys, which this can reach".to_owned()),
            What::Service(name) => (grant.covers_service(name), format!("the service {name}")),
            What::Cluster => (grant.covers_service(CLUSTER), "the cluster itself".to_owned()),
        };
        let why = || Error::new(Code::Forbidden, format!("the token {token} is not for {what}"));
        if is_covered { Ok(()) } else { Err(why()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grant::Role;
    use crate::token::{SECRET_BYTES, Token};

    fn holder(role: Role, keys: &[&str], services: &[&str]) -> Caller {
        let digest = Token::new("t", [0; SECRET_BYTES]).digest();
        let keys = keys.iter().map(|keys| keys.parse().expect("keys")).collect();
        let services = services.iter().map(|name| (*name).to_owned()).collect();
        Caller::Holder(Arc::new(Holder { token: "t".into(), grant: Grant { role, keys, services }, digest }))
    }

    fn refused(caller: &Caller, needs: Right, what: What<'_>) -> Option<Code> {
        caller.may(needs, what).err().map(|error| error.code)
    }

    /// Nobody may do what needs a right, and a role may do what it says and no more.
    #[test]
    fn roles_bound_rights() {
        let every = [What::Anything, What::Key("s", b"k"), What::AllKeys, What::Service("x"), What::Cluster];
        for what in every {
            assert_eq!(refused(&Caller::default(), Right::Read, what), Some(Code::Unauthorized), "{what:?}");
            assert_eq!(refused(&Caller::Anybody, Right::Admin, what), None, "{what:?}");
            for (role, rights) in [(Role::Read, 1), (Role::Write, 2), (Role::Admin, 3)] {
                for (at, needs) in [Right::Read, Right::Write, Right::Admin].into_iter().enumerate() {
                    let expected = (at >= rights).then_some(Code::Forbidden);
                    assert_eq!(refused(&holder(role, &[], &[]), needs, what), expected, "{role} {what:?}");
                }
            }
        }
    }

    /// A token that names keys is for those, and for nothing else.
    #[test]
    fn limits_hold() {
        let caller = holder(Role::Write, &["app", "default/users/"], &["chat"]);
        for (what, is_allowed) in [
            (What::Key("app", b"k"), true),
            (What::Keys("app", b""), true),
            (What::Key("default", b"users/7"), true),
            (What::Keys("default", b"users/7"), true),
            (What::Keys("default", b"users"), false),
            (What::Keys("default", b""), false),
            (What::Key("default", b"user"), false),
            (What::Key("apps", b"k"), false),
            (What::KeyAnywhere(b"users/7"), true),
            (What::SomeKeys("default"), true),
            (What::SomeKeys("other"), false),
            (What::AllKeys, false),
            (What::Service("chat"), true),
            (What::Service("redis"), false),
            (What::Cluster, false),
            (What::Anything, true),
        ] {
            assert_eq!(caller.may(Right::Write, what).is_ok(), is_allowed, "{what:?}");
        }
        let narrow = holder(Role::Write, &["default/users/"], &[]);
        assert_eq!(refused(&narrow, Right::Write, What::KeyAnywhere(b"users/7")), None);
        assert_eq!(refused(&narrow, Right::Write, What::KeyAnywhere(b"user")), Some(Code::Forbidden));
        let monitoring = holder(Role::Read, &[], &["cluster"]);
        assert_eq!(refused(&monitoring, Right::Read, What::Cluster), None);
        assert_eq!(refused(&monitoring, Right::Read, What::SomeKeys("default")), Some(Code::Forbidden));
    }

    /// Only admins and nodes write to the spaces that configure the cluster; readers still read them.
    #[test]
    fn configuration_is_written_by_admins_and_nodes() {
        let digest = Token::new("node-1", [0; SECRET_BYTES]).digest();
        let grant = Grant::everything(Role::Write);
        let node = Caller::Holder(Arc::new(Holder { token: "node-1".into(), grant, digest }));
        for space in ["balancer", "flotilla-clock"] {
            for what in [What::Key(space, b"k"), What::Keys(space, b""), What::SomeKeys(space)] {
                for keys in [&[][..], &["*"], &[space]] {
                    let writer = holder(Role::Write, keys, &[]);
                    assert_eq!(refused(&writer, Right::Write, what), Some(Code::Forbidden), "{what:?}");
                    assert_eq!(refused(&writer, Right::Read, what), None, "{what:?}");
                }
                assert_eq!(refused(&holder(Role::Admin, &[], &[]), Right::Write, what), None);
                assert_eq!(refused(&node, Right::Write, what), None);
            }
        }
        assert_eq!(refused(&node, Right::Read, What::SomeKeys(SPACE)), Some(Code::Forbidden));
    }

    /// What decides who may do what is for admins alone, whatever else a token covers.
    #[test]
    fn the_clusters_own_space_is_for_admins() {
        for what in [What::Key(SPACE, b"{tokens}/x"), What::Keys(SPACE, b""), What::SomeKeys(SPACE)] {
            for caller in [holder(Role::Write, &[], &[]), holder(Role::Write, &["*"], &[])] {
                assert_eq!(refused(&caller, Right::Read, what), Some(Code::Forbidden));
            }
            assert_eq!(refused(&holder(Role::Admin, &[], &[]), Right::Write, what), None);
            assert_eq!(
                refused(&holder(Role::Admin, &["app"], &[]), Right::Write, what),
                Some(Code::Forbidden)
            );
        }
    }
}

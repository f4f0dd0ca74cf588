//! The permission that each operation of a batch needs.

use crate::operation::Operation;
use proto::request::{KeyAccessTarget, LeaseAccessKind, RequiredPermission};
use proto::{LeaseCommand, Right};

impl<'a> Operation<'a> {
    /// The permission that a caller needs to send it in `space`.
    pub fn required_permission(&self, space: &'a str) -> RequiredPermission<'a> {
        let access = |right, key, is_prefix, verb| {
            let mut target = KeyAccessTarget::for_key(space, key);
            (target.right, target.is_prefix, target.verb) = (right, is_prefix, verb);
            RequiredPermission::Keys(target)
        };
        let on_key = |right, key, verb| access(right, key, false, verb);
        let on_prefix = |right, prefix, verb| access(right, prefix, true, verb);
        match *self {
            Self::ReadKey { key, .. } => on_key(Right::Read, key, None),
            Self::WriteKey { key, write, .. } => on_key(Right::Write, key, Some(write.verb())),
            Self::Scan { prefix, .. } | Self::Last { prefix, .. } => on_prefix(Right::Read, prefix, None),
            Self::TreeQuery(query) => on_prefix(Right::Read, query.root, None),
            Self::TreeCommand(command) => on_prefix(Right::Write, command.root, Some("change")),
            // Only the Redis engine sends it, from within a node.
            Self::UpdateStructure(_) => RequiredPermission::Internal,
            Self::Lease { word: LeaseCommand::KeepAlive(lease), .. } => {
                RequiredPermission::Lease(lease, LeaseAccessKind::Use)
            }
            // The node refuses the remaining ones from any caller, as a bad request.
            Self::Lease { .. } => RequiredPermission::NewLease { near: None },
            Self::Transact { key, .. } | Self::Conclude { key, .. } | Self::Expire { key } => {
                on_key(Right::Write, key, None)
            }
        }
    }
}

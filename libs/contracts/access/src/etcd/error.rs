//! Why a client or a change of users is refused.

/// Each is one of etcd's errors. Nothing has changed after any of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdAuthError {
    UserEmpty,
    UserExists,
    UserNotFound,
    RoleEmpty,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    PermissionNotGranted,
    RootUserMissing,
    RootRoleMissing,
    InvalidManagement,
    InvalidToken,
    PermissionDenied,
}

pub(super) fn require(holds: bool, error: EtcdAuthError) -> Result<(), EtcdAuthError> {
    if holds { Ok(()) } else { Err(error) }
}

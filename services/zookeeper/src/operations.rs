//! Turns a client's write into operations of the state machine. What is invalid becomes an operation that fails, since in a `multi`
//! an earlier one's error comes first.

use crate::credentials::resolve_acl;
use trees::INSTRUCTIONS_MAX;
use trees::znodes::{AclEntry, AclIdentities, ZnodeError, ZnodeKind, ZnodeOperation, is_valid_path};
use zookeeper_wire::{Request, create_mode};

/// The longest TTL, as in ZooKeeper.
const TTL_MS_MAX: i64 = (1 << 40) - 1;

/// How much a request's ACLs may grow when `auth` is replaced.
const ACL_GROWTH_BYTES_MAX: usize = 256 << 10;

/// A request's operations.
pub(crate) struct CompiledWrite<'a> {
    pub(crate) operations: Vec<ZnodeOperation<'a>>,
    /// What they take beyond the request's own size.
    pub(crate) growth_bytes: usize,
}

pub(crate) fn is_write(request: &Request) -> bool {
    let may_be_part = |request: &Request| {
        matches!(
            request,
            Request::Create { .. }
                | Request::Create2 { .. }
                | Request::CreateContainer { .. }
                | Request::CreateTtl { .. }
                | Request::Delete { .. }
                | Request::SetData { .. }
        )
    };
    match request {
        Request::Multi { operations } => {
            operations.0.iter().all(|it| may_be_part(it) || matches!(it, Request::Check { .. }))
        }
        _ => may_be_part(request) || matches!(request, Request::SetAcl { .. }),
    }
}

impl<'a> CompiledWrite<'a> {
    pub(crate) fn new(request: &'a Request, credentials: &AclIdentities, may_write: bool) -> Self {
        let mut write = Self { operations: Vec::new(), growth_bytes: 0 };
        for part in request.operations() {
            let operation = match write.compile(part, credentials) {
                _ if !may_write => Err(ZnodeError::NoAuth),
                _ if request.operations().len() > INSTRUCTIONS_MAX => Err(ZnodeError::BadArguments),
                _ if write.growth_bytes > ACL_GROWTH_BYTES_MAX => Err(ZnodeError::InvalidAcl),
                operation => operation,
            };
            let is_last = operation.is_err();
            write.operations.push(operation.unwrap_or_else(ZnodeOperation::Fail));
            if is_last {
                break;
            }
        }
        write
    }

    fn compile(
        &mut self,
        request: &'a Request,
        credentials: &AclIdentities,
    ) -> Result<ZnodeOperation<'a>, ZnodeError> {
        match request {
            Request::Create { path, data, acl, flags }
            | Request::Create2 { path, data, acl, flags }
            | Request::CreateContainer { path, data, acl, flags }
            | Request::CreateTtl { path, data, acl, flags, .. } => {
                let ttl_ms = if let Request::CreateTtl { ttl_ms, .. } = request { *ttl_ms } else { -1 };
                let (kind, is_sequential) = parse_mode(*flags, ttl_ms).ok_or(ZnodeError::BadArguments)?;
                if !path.contains('/') || path.contains('\0') {
                    return Err(ZnodeError::BadArguments);
                }
                let acl = self.resolve_acl(acl, credentials)?;
                Ok(ZnodeOperation::Create { path, data: data.as_deref(), acl, kind, is_sequential })
            }
            Request::SetAcl { path, acl, version } if is_valid_path(path) => Ok(ZnodeOperation::SetAcl {
                path,
                acl: self.resolve_acl(acl, credentials)?,
                version: *version,
            }),
            Request::SetData { path, data, version } => {
                Ok(ZnodeOperation::SetData { path, data: data.as_deref(), version: *version })
            }
            Request::Delete { path, version } => Ok(ZnodeOperation::Delete { path, version: *version }),
            Request::Check { path, version } => Ok(ZnodeOperation::Check { path, version: *version }),
            _ => Err(ZnodeError::BadArguments),
        }
    }

    fn resolve_acl(
        &mut self,
        acl: &[AclEntry],
        credentials: &AclIdentities,
    ) -> Result<Vec<AclEntry>, ZnodeError> {
        if matches!(acl, [only] if only.is_open()) {
            return Ok(Vec::new());
        }
        let resolved = resolve_acl(acl, credentials)?;
        self.growth_bytes += AclEntry::size_bytes(&resolved).saturating_sub(AclEntry::size_bytes(acl));
        Ok(resolved)
    }
}

/// The kind, and whether the znode is sequential. `ttl_ms` is negative if there is none.
fn parse_mode(flags: i32, ttl_ms: i64) -> Option<(ZnodeKind, bool)> {
    let kind = match flags {
        create_mode::TTL | create_mode::TTL_SEQUENTIAL => {
            (1..=TTL_MS_MAX).contains(&ttl_ms).then_some(ZnodeKind::Ttl(ttl_ms.cast_unsigned()))?
        }
        _ if ttl_ms >= 0 => return None,
        create_mode::PERSISTENT | create_mode::PERSISTENT_SEQUENTIAL => ZnodeKind::Persistent,
        create_mode::EPHEMERAL | create_mode::EPHEMERAL_SEQUENTIAL => ZnodeKind::Ephemeral,
        create_mode::CONTAINER => ZnodeKind::Container,
        _ => return None,
    };
    let sequential =
        [create_mode::PERSISTENT_SEQUENTIAL, create_mode::EPHEMERAL_SEQUENTIAL, create_mode::TTL_SEQUENTIAL];
    Some((kind, sequential.contains(&flags)))
}

//! Writes that a service makes for a caller, who has named the key.

use crate::host::Host;
use access::{AuditGuard, Caller, PermissionTarget, is_protected_space};
use axum::http::{Method, StatusCode};
use client::AuditPrincipal;
use proto::{Error, Right};

impl Host {
    /// `caller` for [`AuditPrincipal::run_as_principal`], in which the write audit records this host's writes under the caller's name;
    /// `None` if the node audits no space. Routes and HTTP listeners set that scope themselves.
    pub fn audit_principal(&self, caller: &Caller) -> Option<AuditPrincipal> {
        let audited_spaces = self.authenticator().audited_spaces()?;
        Some(AuditPrincipal::new(caller.name(), audited_spaces))
    }

    /// The principal of an HTTP request. Cleanup that a service does during a read is not attributed to the reader.
    pub(crate) fn principal_of_request(&self, caller: &Caller, method: &Method) -> Option<AuditPrincipal> {
        if method.is_safe() { None } else { self.audit_principal(caller) }
    }

    /// Runs `write`, which changes a key that `caller` has named, under the rules of the node's own API: the caller must be
    /// allowed to write that key, and a write to a [protected space](is_protected_space) leaves an audit entry. `verb` names the
    /// change there, as in `put`; `status` tells how it ended.
    ///
    /// # Errors
    /// [`Code::Unauthorized`](proto::Code::Unauthorized) or [`Code::Forbidden`](proto::Code::Forbidden); `write` has not been polled then.
    pub async fn write_for<T>(
        &self,
        caller: &Caller,
        (verb, space, key): (&str, &str, &[u8]),
        write: impl Future<Output = T>,
        status: impl FnOnce(&T) -> StatusCode,
    ) -> Result<T, Error> {
        caller.may(Right::Write, PermissionTarget::Key(space, key))?;
        if !is_protected_space(space) {
            return Ok(write.await);
        }
        let authenticator = self.access_policy(Right::Write).access.authenticator;
        let witness =
            AuditGuard::new(&authenticator, caller, format!("{verb} {space}/{}", key.escape_ascii()));
        let written = write.await;
        witness.saw(status(&written).as_u16());
        Ok(written)
    }
}

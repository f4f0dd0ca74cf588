//! Records an admin's action in the audit log, even if the caller disconnects before the response.

use crate::authenticator::Authenticator;
use crate::caller::Caller;
use crate::redaction::redact_audit_entry;
use std::sync::{Mutex, PoisonError};

/// The status that is recorded if the caller disconnected before the response. The action may have taken effect.
pub const UNANSWERED: u16 = 499;

/// The longest description of an action, in characters.
const WHAT_LENGTH_MAX: usize = 1_000;

/// Writes an audit entry when it is dropped.
#[derive(Debug)]
pub struct AuditGuard<'a> {
    authenticator: &'a Authenticator,
    caller: Caller,
    what: Mutex<String>,
    status: u16,
}

impl<'a> AuditGuard<'a> {
    /// Starts the entry for the action that `caller` is about to perform.
    pub fn new(authenticator: &'a Authenticator, caller: &Caller, what: String) -> Self {
        Self { authenticator, caller: caller.clone(), what: Mutex::new(what), status: UNANSWERED }
    }

    /// Appends details to the entry, such as names and limits. Never pass a secret.
    pub fn add(&self, more: &str) {
        self.what.lock().unwrap_or_else(PoisonError::into_inner).push_str(more);
    }

    /// Records the status of the response.
    pub fn saw(mut self, status: u16) {
        self.status = status;
    }
}

impl Drop for AuditGuard<'_> {
    fn drop(&mut self) {
        let what = self.what.get_mut().unwrap_or_else(PoisonError::into_inner);
        // A terminal would interpret control characters.
        let shown = |character: char| if character.is_control() { '?' } else { character };
        // Redact before truncating, which could leave too little of a secret to recognise.
        let what = redact_audit_entry(what).chars().take(WHAT_LENGTH_MAX).map(shown).collect();
        self.authenticator.note(&self.caller, what, self.status);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authenticator::TokenMode;

    /// An action is recorded with its status, and as unanswered if its caller disconnected.
    #[test]
    fn actions_are_always_audited() {
        let authenticator = Authenticator::new(TokenMode::Required, None);
        let mut deeds = authenticator.deeds().expect("nobody has asked before");
        let witness = || AuditGuard::new(&authenticator, &Caller::Anybody, "POST /v1/tokens".to_owned());
        let seen = witness();
        seen.add(" ci\n--role read");
        seen.saw(200);
        drop(witness());
        let mut next = || deeds.try_recv().map(|deed| (deed.what, deed.status)).expect("it was noted");
        assert_eq!(next(), ("POST /v1/tokens ci?--role read".to_owned(), 200));
        assert_eq!(next(), ("POST /v1/tokens".to_owned(), UNANSWERED));
    }
}

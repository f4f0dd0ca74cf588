//! The sessions of ZooKeeper's clients. Each is a lease with one key, whose revision says which connection holds it.

use super::TreeWriter;
use crate::outcome::TreeRefusal;
use crate::store::TreeStore;
use crate::znodes::{SessionAttributes, SessionTicket, ZnodeCommand, session_key};

impl<S: TreeStore> TreeWriter<'_, S> {
    /// Returns the outcome's amount.
    pub(super) fn run_session_command(&mut self, command: &ZnodeCommand<'_>) -> Result<u64, TreeRefusal> {
        match *command {
            ZnodeCommand::OpenSession { session, password_hash, timeout_ms, ttl_ms } => {
                self.grant_lease(session, ttl_ms)?;
                let attributes =
                    SessionAttributes { password_hash, timeout_ms, incarnation: self.state.incarnation };
                self.put(&session_key(session), (&[], Some(&proto::encode(&attributes))), Some(session), 1);
            }
            ZnodeCommand::ResumeSession(ticket) => {
                self.check_ticket(ticket)?;
                self.renew_lease(ticket.session)?;
                self.put(&session_key(ticket.session), (&[], None), None, 1);
            }
            ZnodeCommand::RenewSession(ticket) => {
                self.check_ticket(ticket)?;
                self.renew_lease(ticket.session)?;
            }
            ZnodeCommand::CloseSession(ticket) => {
                self.check_ticket(ticket)?;
                self.end_lease(ticket.session);
            }
            ZnodeCommand::Write { ticket, ref credentials, now_ms, ref requests } => {
                self.check_ticket(ticket)?;
                return Ok(self.write_znodes(ticket.session, &credentials.into(), now_ms, requests, false));
            }
            ZnodeCommand::WriteAll { ticket, ref credentials, now_ms, ref requests, renews_session } => {
                self.check_ticket(ticket)?;
                if renews_session {
                    self.renew_lease(ticket.session)?;
                }
                return Ok(self.write_znodes(ticket.session, credentials, now_ms, requests, true));
            }
        }
        Ok(0)
    }

    fn check_ticket(&self, SessionTicket { session, epoch }: SessionTicket) -> Result<(), TreeRefusal> {
        let is_current = |attributes| {
            proto::decode(attributes)
                .is_ok_and(|it: SessionAttributes| it.incarnation == self.state.incarnation)
        };
        match self.reader().current_version(&session_key(session)).filter(|it| is_current(it.attributes())) {
            None => Err(TreeRefusal::LeaseNotFound),
            Some(version) if version.counters().modified == epoch => Ok(()),
            Some(_) => Err(TreeRefusal::SessionMoved),
        }
    }
}

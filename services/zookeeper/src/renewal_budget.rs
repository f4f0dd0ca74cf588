//! Limits how long handshakes without a token keep a session alive.
//!
//! A handshake precedes the client's token, and must renew the session that it confirms. Without a limit, a client whose token is
//! revoked would keep its locks by reconnecting. A valid token gives the session a new epoch, and with it a new budget.

use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;
use trees::znodes::SessionTicket;

/// For how many of its timeouts a session is remembered. That outlasts the budgets of all other nodes.
const REMEMBERED_TIMEOUTS: u32 = 256;

/// The budgets at one node, by session id. After the first handshake of an epoch, further ones may add one timeout.
#[derive(Default)]
pub(crate) struct RenewalBudgets(HashMap<i64, RenewalBudget>);

struct RenewalBudget {
    epoch: u64,
    timeout: Duration,
    first_renewal: Instant,
    last_renewal: Instant,
}

impl RenewalBudgets {
    /// Only renewals spend a budget, so a client that waits out an outage of any length can still resume.
    pub(crate) fn is_spent(&self, ticket: SessionTicket) -> bool {
        let budget = self.0.get(&ticket.session).filter(|it| it.epoch == ticket.epoch);
        budget.is_some_and(|it| it.last_renewal - it.first_renewal >= it.timeout)
    }

    pub(crate) fn record_renewal(&mut self, ticket: SessionTicket, timeout: Duration, now: Instant) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|_, it| now - it.last_renewal < it.timeout * REMEMBERED_TIMEOUTS);
            // Keeps the sweeps rare.
            self.0.reserve(self.0.len());
        }
        let SessionTicket { session, epoch } = ticket;
        let first_renewal =
            self.0.get(&session).filter(|it| it.epoch == epoch).map_or(now, |it| it.first_renewal);
        self.0.insert(session, RenewalBudget { epoch, timeout, first_renewal, last_renewal: now });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(4);

    /// Handshakes spend the budget within a timeout. Other sessions do not restore it, but a token does.
    #[test]
    fn only_a_token_restores_the_budget() {
        let (mut budgets, start) = (RenewalBudgets::default(), Instant::now());
        let ticket = SessionTicket { session: 1, epoch: 5 };
        for seconds in 0..=4 {
            assert!(!budgets.is_spent(ticket));
            budgets.record_renewal(ticket, TIMEOUT, start + Duration::from_secs(seconds));
        }
        for session in 2..50_000 {
            budgets.record_renewal(SessionTicket { session, epoch: 5 }, TIMEOUT, start + TIMEOUT);
        }
        assert!(budgets.is_spent(ticket));
        let resumed = SessionTicket { epoch: 6, ..ticket };
        assert!(!budgets.is_spent(resumed));
        budgets.record_renewal(resumed, TIMEOUT, start + TIMEOUT * 9);
        assert!(!budgets.is_spent(resumed));
    }

    /// Sessions that have long ended take no memory.
    #[test]
    fn old_sessions_are_forgotten() {
        let (mut budgets, mut now) = (RenewalBudgets::default(), Instant::now());
        for session in 1..1_000 {
            now += TIMEOUT * REMEMBERED_TIMEOUTS;
            budgets.record_renewal(SessionTicket { session, epoch: 1 }, TIMEOUT, now);
        }
        assert!(budgets.0.len() < 100);
    }
}

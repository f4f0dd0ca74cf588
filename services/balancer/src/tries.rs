//! The programs that a request is sent to, one after the other, as long as none has started it.

use crate::backend::AtWork;
use crate::limit::Budget;
use crate::plan::RequestDelivery;
use crate::symptom::Symptom;
use crate::table::{Nobody, Pool};
use std::io;

/// See the module.
pub(crate) struct Tries<'a> {
    pool: &'a Pool,
    budget: &'a Budget,
    /// Those that did not answer.
    failed: Vec<usize>,
}

impl<'a> Tries<'a> {
    pub(crate) fn new(pool: &'a Pool, budget: &'a Budget) -> Self {
        Self { pool, budget, failed: Vec::new() }
    }

    /// Who is to take it now.
    ///
    /// # Errors
    /// Why there is nobody.
    pub(crate) fn next(&self, key: u64) -> Result<(usize, AtWork), Nobody> {
        self.pool.choose(key, &self.failed)
    }

    /// Counts what a program has answered: one that says that it is not there, or not in time, has failed as well.
    pub(crate) fn answered(&self, member: usize, status: u16) {
        match status {
            502..=504 => self.pool.failed(member, Symptom::Status(status)),
            _ => self.pool.members[member].backend.succeeded(),
        }
    }

    /// Counts that a program did not answer.
    ///
    /// # Errors
    /// The status and the reason for the caller, where nobody else is to be asked.
    pub(crate) fn failed(
        &mut self,
        member: usize,
        why: &io::Error,
        delivery: RequestDelivery,
    ) -> Result<(), (u16, String)> {
        let address = &self.pool.members[member].backend.address;
        tracing::debug!(pool = self.pool.name, backend = address, error = %why, ?delivery, "a request failed");
        // The node's own shortage says nothing about the backend.
        if why.kind() == io::ErrorKind::QuotaExceeded {
            return Err((503, "the balancer has too many connections".to_owned()));
        }
        let symptom = Symptom::of_error(why);
        self.pool.failed(member, symptom);
        self.failed.push(member);
        let has_others = self.failed.len() <= self.pool.config.retries as usize
            && self.failed.len() < self.pool.members.len();
        match delivery {
            // No backend has worked on it, so a retry adds no load.
            RequestDelivery::NotStarted if has_others => return Ok(()),
            RequestDelivery::Discarded if has_others && self.budget.spend() => return Ok(()),
            _ => {}
        }
        let status = if symptom == Symptom::TimedOut { 504 } else { 502 };
        Err((status, format!("a backend of pool {} {symptom}", self.pool.name)))
    }
}

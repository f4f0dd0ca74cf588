//! Counts client failures and keeps the first messages.

use anyhow::{Result, ensure};

/// The number of messages kept.
const MESSAGES_MAX: usize = 10;

/// A failure count with the first messages.
#[derive(Debug, Default)]
pub(super) struct FailureLog {
    pub(super) count: u64,
    /// [`MESSAGES_MAX`] at most.
    messages: Vec<String>,
}

impl FailureLog {
    pub(super) fn add(&mut self, what: String) {
        self.count += 1;
        self.push_message(what);
    }

    /// Merges other failures, prefixing their messages with `when`.
    pub(super) fn merge(&mut self, others: Self, when: &str) {
        self.count += others.count;
        others.messages.into_iter().for_each(|what| self.push_message(format!("{when}: {what}")));
    }

    fn push_message(&mut self, what: String) {
        if self.messages.len() < MESSAGES_MAX {
            self.messages.push(what);
        }
    }

    /// # Errors
    /// Fails if any failure was recorded.
    pub(super) fn ensure_empty(self) -> Result<()> {
        let Self { count, messages: reported } = self;
        ensure!(
            count == 0,
            "operations that failed or found a write lost: {count}, first:\n  {}",
            reported.join("\n  ")
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The log counts all failures and reports the first ones with their stage; an empty log passes.
    #[test]
    fn verdicts() {
        let mut all = FailureLog::default();
        all.merge(FailureLog::default(), "quiet");
        FailureLog::default().ensure_empty().expect("nothing went wrong");
        for stage in ["restart", "upgrade"] {
            let mut some = FailureLog::default();
            (1..=7).for_each(|number| some.add(format!("key {number}")));
            all.merge(some, stage);
        }
        let why = all.ensure_empty().expect_err("much went wrong").to_string();
        assert!(why.contains("lost: 14, first:\n  restart: key 1\n"), "{why}");
        assert!(why.ends_with("upgrade: key 3"), "{why}");
    }
}

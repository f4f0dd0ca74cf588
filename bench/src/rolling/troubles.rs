//! Counts client failures and keeps the first messages.

use anyhow::{Result, ensure};

/// The number of messages kept.
const TOLD_MAX: usize = 10;

/// A failure count with the first messages.
#[derive(Debug, Default)]
pub(super) struct Troubles {
    pub(super) count: u64,
    /// [`TOLD_MAX`] at most.
    told: Vec<String>,
}

impl Troubles {
    pub(super) fn add(&mut self, what: String) {
        self.count += 1;
        self.tell(what);
    }

    /// Merges other failures, prefixing their messages with `when`.
    pub(super) fn take(&mut self, others: Self, when: &str) {
        self.count += others.count;
        others.told.into_iter().for_each(|what| self.tell(format!("{when}: {what}")));
    }

    fn tell(&mut self, what: String) {
        if self.told.len() < TOLD_MAX {
            self.told.push(what);
        }
    }

    /// # Errors
    /// Fails if any failure was recorded.
    pub(super) fn verdict(self) -> Result<()> {
        let Self { count, told } = self;
        ensure!(
            count == 0,
            "operations that failed or found a write lost: {count}, first:\n  {}",
            told.join("\n  ")
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All are counted, the first are told with when they came about, and without any all is well.
    #[test]
    fn verdicts() {
        let mut all = Troubles::default();
        all.take(Troubles::default(), "quiet");
        Troubles::default().verdict().expect("nothing went wrong");
        for stage in ["restart", "upgrade"] {
            let mut some = Troubles::default();
            (1..=7).for_each(|number| some.add(format!("key {number}")));
            all.take(some, stage);
        }
        let why = all.verdict().expect_err("much went wrong").to_string();
        assert!(why.contains("lost: 14, first:\n  restart: key 1\n"), "{why}");
        assert!(why.ends_with("upgrade: key 3"), "{why}");
    }
}

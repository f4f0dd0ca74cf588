//! The values that a key may have, as tracked by its only writer.

/// How long values are.
pub(super) const VALUE_BYTES: usize = 256;

/// The value of a write, by its number: no other has the same.
pub(super) fn value_for_write(write: u64) -> String {
    format!("{write:0width$}", width = VALUE_BYTES)
}

/// A key's possible values, identified by write number.
#[derive(Clone, Debug)]
pub(super) struct ExpectedValue {
    /// The last write that was acknowledged.
    last: u64,
    /// Later writes with an unknown outcome. The next acknowledged write rules them out, because the cluster accepts none of
    /// a session's earlier writes after it.
    unsettled: Vec<u64>,
}

impl ExpectedValue {
    pub(super) fn acknowledged(write: u64) -> Self {
        Self { last: write, unsettled: Vec::new() }
    }

    pub(super) fn add_unsettled(&mut self, write: u64) {
        self.unsettled.push(write);
    }

    /// Checks the result of a read; `None` means an absent key.
    ///
    /// # Errors
    /// What was found instead of what must be there.
    pub(super) fn check(&self, found: Option<&[u8]>) -> Result<(), String> {
        let mut possible = std::iter::once(&self.last).chain(&self.unsettled);
        if possible.any(|write| found == Some(value_for_write(*write).as_bytes())) {
            return Ok(());
        }
        let found = match found {
            None => "nothing".to_owned(),
            Some(value) => {
                let text = String::from_utf8_lossy(value);
                text.trim_start_matches('0').chars().take(VALUE_BYTES).collect()
            }
        };
        Err(format!("write {} was acknowledged and is lost, found {found}", self.last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(known: &ExpectedValue, write: u64) -> bool {
        known.check(Some(value_for_write(write).as_bytes())).is_ok()
    }

    /// The last acknowledged write must be there, or a later one whose outcome is unknown; nothing else.
    #[test]
    fn what_may_be_found() {
        let mut known = ExpectedValue::acknowledged(7);
        assert!(holds(&known, 7) && !holds(&known, 6) && !holds(&known, 8));
        known.add_unsettled(8);
        assert!(holds(&known, 7) && holds(&known, 8) && !holds(&known, 6));
        assert!(!holds(&ExpectedValue::acknowledged(9), 8), "a later write rules it out");
        let lost = |found: Option<&[u8]>| known.check(found).expect_err("it is lost");
        assert_eq!(lost(None), "write 7 was acknowledged and is lost, found nothing");
        assert!(lost(Some(value_for_write(6).as_bytes())).ends_with("found 6"));
        assert!(
            lost(Some(&value_for_write(7).as_bytes()[1..])).ends_with("found 7"),
            "a value that was cut short"
        );
    }
}

//! Warnings about the rules and files that are left out of a site.

use std::fmt;

/// The most ordinary warnings that are listed; the rest are counted.
const LISTED_MAX: usize = 200;

/// A bounded list of warnings.
#[derive(Clone, Debug, Default)]
pub(crate) struct BoundedWarnings {
    listed: Vec<String>,
    omitted: usize,
}

impl BoundedWarnings {
    pub(crate) fn add(&mut self, warning: String) {
        match self.listed.len() < LISTED_MAX {
            true => self.listed.push(warning),
            false => self.omitted += 1,
        }
    }

    /// Reports a skipped line of a rule file.
    pub(crate) fn add_skipped_line(&mut self, file: &str, line: usize, cause: &str) {
        self.add(format!("{file}, line {line}: skipped: {cause}"));
    }

    /// Reports a skipped line that kept visitors from the files at `source`. Such a warning is always listed.
    pub(crate) fn add_skipped_restriction(&mut self, file: &str, line: usize, cause: &str, source: &str) {
        self.listed.push(format!(
            "{file}, line {line}: skipped: {cause}. {source} is NOT PROTECTED: its files are public unless another \
             rule blocks them"
        ));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }
}

impl fmt::Display for BoundedWarnings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.listed.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))?;
        match self.omitted {
            0 => Ok(()),
            omitted => writeln!(f, "warning: {omitted} more lines or files were skipped"),
        }
    }
}

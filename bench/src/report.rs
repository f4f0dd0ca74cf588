//! Prints results as a table, row by row, or as one JSON object per line.

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde_json::{Value, json};
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// The output format on stdout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// A human-readable table.
    #[default]
    Table,
    /// One JSON object per line.
    Json,
}

impl OutputFormat {
    /// Prints `text`, or in JSON format `object` if there is one.
    pub(crate) fn print(self, text: &str, object: Option<&str>) -> Result<()> {
        match (self, object) {
            (Self::Table, _) => crate::print_result(text),
            (Self::Json, Some(object)) => crate::print_result(object),
            (Self::Json, None) => Ok(()),
        }
    }
}

/// What was measured, and on what: a name, and its value in words.
pub(crate) type ReportProperty = (String, String);

pub(crate) fn report_property(name: &str, fact: String) -> ReportProperty {
    (name.to_owned(), fact)
}

/// Prints the benchmark's setup; in JSON format, `machine` comes first.
pub(crate) fn print_properties(
    output: OutputFormat,
    facts: &[ReportProperty],
    machine: &Value,
) -> Result<()> {
    if output == OutputFormat::Table {
        for (name, fact) in facts {
            crate::print_result(&format!("{name}: {fact}"))?;
        }
        return crate::print_result("");
    }
    crate::print_result(&machine.to_string())?;
    for (name, fact) in facts {
        crate::print_result(&json!({"kind": "fact", "name": name, "fact": fact}).to_string())?;
    }
    Ok(())
}

/// What stands in a cell of which nothing is known.
pub(crate) const UNKNOWN: &str = "-";

/// Rows under a head.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    columns: Vec<(&'static str, usize)>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// With these columns, each so many characters wide; the first keeps to the left, the others to the right.
    pub(crate) fn new(columns: Vec<(&'static str, usize)>) -> Self {
        Self { columns, rows: Vec::new() }
    }

    /// The head as a line of text.
    pub(crate) fn header(&self) -> String {
        self.format_line(self.columns.iter().map(|(name, _)| *name))
    }

    /// Adds a row, and returns it as a line of text.
    pub(crate) fn add(&mut self, row: Vec<String>) -> String {
        assert_eq!(row.len(), self.columns.len(), "a row has a cell for each column");
        let line = self.format_line(row.iter().map(String::as_str));
        self.rows.push(row);
        line
    }

    pub(crate) fn columns(&self) -> impl Iterator<Item = &'static str> {
        self.columns.iter().map(|(name, _)| *name)
    }

    pub(crate) fn rows(&self) -> &[Vec<String>] {
        &self.rows
    }

    fn format_line<'a>(&self, cells: impl Iterator<Item = &'a str>) -> String {
        let mut line = String::new();
        for (index, (cell, (_, width))) in cells.zip(&self.columns).enumerate() {
            let cell = match index {
                0 => format!("{cell:<width$}"),
                _ => format!("  {cell:>width$}"),
            };
            line.push_str(&cell);
        }
        line.trim_end().to_owned()
    }
}

/// A figure that may be unknown, with so many decimals.
pub(crate) fn format_number(figure: Option<f64>, decimals: usize) -> String {
    figure.map_or_else(|| UNKNOWN.to_owned(), |figure| format!("{figure:.decimals$}"))
}

/// A report file, created at the start so that a bad path fails before a long run.
#[derive(Debug)]
pub(crate) struct ReportFile {
    path: PathBuf,
    file: File,
}

impl ReportFile {
    pub(crate) fn create(path: &Path) -> Result<Self> {
        let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self { path: path.to_owned(), file })
    }

    pub(crate) fn write(mut self, page: &str) -> Result<()> {
        self.file.write_all(page.as_bytes()).with_context(|| format!("cannot write {}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cells stand under their column's name, whatever their length.
    #[test]
    fn columns_are_aligned() {
        let mut table = Table::new(vec![("WORKLOAD", 10), ("OPS/S", 7)]);
        assert_eq!(table.header(), "WORKLOAD      OPS/S");
        assert_eq!(table.add(vec!["put".into(), format_number(Some(12.34), 1)]), "put            12.3");
        assert_eq!(table.add(vec!["put".into(), format_number(None, 1)]), "put               -");
        assert_eq!(table.rows().len(), 2);
    }

    /// A page that cannot be written is refused before anything is measured.
    #[test]
    fn page_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("report.html");
        ReportFile::create(&path).and_then(|file| file.write("<p>")).expect("it can be written");
        assert_eq!(std::fs::read_to_string(&path).expect("it is there"), "<p>");
        assert!(ReportFile::create(&dir.path().join("missing/report.html")).is_err());
    }
}

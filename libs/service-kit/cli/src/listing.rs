//! Prints a command's result in the format of `--output`: text, or a line of JSON for each item.

use crate::failure::Failure;
use crate::output::{OutputFormat, write_line};
use crate::terminal::{format_table, print_text};
use serde::Serialize;

impl OutputFormat {
    /// Prints a table with the `cells` of each item, or a line of JSON for each.
    pub fn print_table<T: Serialize>(
        self,
        header: &[&str],
        items: &[T],
        cells: impl Fn(&T) -> Vec<String>,
    ) -> Result<(), Failure> {
        self.print_items(items, || format_rows(header, &mut items.iter().map(&cells)))
    }

    /// Prints `text`, or a line of JSON for each of `items`.
    pub fn print_items(
        self,
        items: impl IntoIterator<Item = impl Serialize>,
        text: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        match self {
            Self::Text => print_text(&text()),
            Self::Json => write_json_lines(&mut items.into_iter().map(|item| serde_json::to_string(&item))),
        }
    }
}

fn format_rows(header: &[&str], rows: &mut dyn Iterator<Item = Vec<String>>) -> String {
    format_table(header, rows)
}

fn write_json_lines(lines: &mut dyn Iterator<Item = serde_json::Result<String>>) -> Result<(), Failure> {
    for line in lines {
        write_line(&line.map_err(Failure::from_error)?)?;
    }
    Ok(())
}

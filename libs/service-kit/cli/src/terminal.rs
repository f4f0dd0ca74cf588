//! Text for people: results on stdout, notes on stderr, units and tables. A reader that has closed the pipe
//! (`flotilla status | head -1`) is no error here, so the command finishes its work.

use crate::failure::Failure;
use crate::{escape, output};
use std::io;
use unicode_width::UnicodeWidthStr;

pub use common::units::{format_bytes, format_duration_ms};

/// Prints `text` with control characters escaped; adds no line break.
pub fn print_text(text: &str) -> Result<(), Failure> {
    ignore_closed_pipe(output::write_text(text))
}

/// Prints data, which stays exact unless stdout is a terminal.
pub fn print_data(data: &str) -> Result<(), Failure> {
    ignore_closed_pipe(output::write_bytes(data.as_bytes()))
}

/// Prints one of the program's own control sequences, then `text` as [`print_text`] does.
pub fn draw_screen(control: &'static str, text: &str) -> Result<(), Failure> {
    ignore_closed_pipe(output::write_control_sequence(control, text))
}

/// Prints one line on stderr.
pub fn print_note(line: &str) {
    print_stderr(&format!("{}\n", escape::escape_line(line)));
}

/// Prints `text` on stderr; adds no line break and ignores failure.
pub fn print_stderr(text: &str) {
    if let Err(error) = output::write_stderr(text) {
        tracing::debug!(%error, "cannot write to stderr");
    }
}

fn ignore_closed_pipe(result: io::Result<()>) -> Result<(), Failure> {
    match result {
        Err(error) if !output::is_closed_pipe(&error) => {
            Err(Failure::Failed(format!("cannot write to stdout: {error}")))
        }
        _ => Ok(()),
    }
}

/// `lines` with their control characters escaped, and a line feed after each.
pub fn format_lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| escape::escape_line(line) + "\n").collect()
}

/// `rows` in [`format_columns`] under a header.
pub fn format_table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let header = header.iter().map(ToString::to_string).collect();
    format_columns(&[header].into_iter().chain(rows).collect::<Vec<_>>())
}

/// `rows` in columns as wide as their widest cell, two spaces between them. Control characters in cells are escaped.
pub fn format_columns(rows: &[Vec<String>]) -> String {
    format_columns_within(rows, usize::MAX)
}

/// As [`format_columns`], but a cell wider than `width_max` moves only the rest of its own row.
pub fn format_columns_within(rows: &[Vec<String>], width_max: usize) -> String {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(escape::escape_line).collect()).collect();
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter(|row| column + 1 < row.len());
        cells.map(|row| row[column].width()).filter(|width| *width <= width_max).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..count).map(width).collect();
    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(cell);
            line.extend(std::iter::repeat_n(' ', width.saturating_sub(cell.width()) + 2));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Wide characters take two columns, and combining ones none.
    #[test]
    fn columns_align_in_a_terminal() {
        let rows = [["日本", "1"], ["e\u{301}", "2"], ["abc", "3"]].map(|row| row.map(String::from).to_vec());
        assert_eq!(format_columns(&rows), "日本  1\ne\u{301}     2\nabc   3\n");
    }

    /// A cell cannot begin another row, and its column is as wide as its escaped text.
    #[test]
    fn cells_are_escaped() {
        let rows = [["a\nb", "1"], ["c", "\x1b"]].map(|row| row.map(String::from).to_vec());
        assert_eq!(format_columns(&rows), "a\\nb  1\nc     \\u001b\n");
    }

    /// A long last cell, such as an error, does not push the other rows apart.
    #[test]
    fn columns_line_up() {
        let rows =
            [vec!["NODE", "ADDRESS", "DISK"], vec!["n1", "a:1", "1 B"], vec!["n2", "unreachable: refused"]];
        let rows = rows.map(|row| row.into_iter().map(String::from).collect());
        assert_eq!(
            format_columns(&rows),
            "NODE  ADDRESS  DISK\nn1    a:1      1 B\nn2    unreachable: refused\n"
        );
    }
}

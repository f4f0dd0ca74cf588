//! Text for people: results on stdout, notes on stderr, units and tables. A reader that has closed the pipe
//! (`flotilla status | head -1`) is no error here, so the command finishes its work.

use crate::failure::Failure;
use crate::{escape, output};
use std::io;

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

/// `bytes` as people read them: `12.4 MiB`.
pub fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

/// `ms` milliseconds as people read them: `3m12s`.
pub fn format_duration_ms(ms: u64) -> String {
    let seconds = ms / 1_000;
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m{}s", seconds % 60),
        (0, _, _) => format!("{hours}h{minutes}m"),
        _ => format!("{days}d{hours}h"),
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

/// As [`format_columns`], but a cell of more than `chars_max` characters moves only the rest of its own row.
pub fn format_columns_within(rows: &[Vec<String>], chars_max: usize) -> String {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(escape::escape_line).collect()).collect();
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter(|row| column + 1 < row.len());
        cells.map(|row| row[column].chars().count()).filter(|chars| *chars <= chars_max).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..count).map(width).collect();
    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(&format!("{cell:<width$}  "));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sizes and times keep one unit that a person can compare.
    #[test]
    fn human_units() {
        assert_eq!(format_bytes(1023), "1023 B");
        assert_eq!(format_bytes(13_002_342), "12.4 MiB");
        assert_eq!(format_bytes(u64::MAX), "16777216.0 TiB");
        for (ms, text) in [(999, "0s"), (61_000, "1m1s"), (7_260_000, "2h1m"), (90_000_000, "1d1h")] {
            assert_eq!(format_duration_ms(ms), text);
        }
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

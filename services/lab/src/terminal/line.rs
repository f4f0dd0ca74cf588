//! Lines of styled text. A style is one of our own control sequences, and all text is escaped when it becomes a [`Span`].

use service_cli::escape::escape_line;
use unicode_width::UnicodeWidthStr;

/// A control sequence that selects a look.
pub(crate) type Style = &'static str;

pub(crate) const PLAIN: Style = "\x1b[0m";
pub(super) const BOLD: Style = "\x1b[0;1m";
pub(super) const DIM: Style = "\x1b[0;2m";
pub(super) const ACCENT: Style = "\x1b[0;1;33m";
pub(super) const ALARM: Style = "\x1b[0;1;31m";
const COLOURS: [Style; 6] =
    ["\x1b[0;39m", "\x1b[0;36m", "\x1b[0;35m", "\x1b[0;32m", "\x1b[0;33m", "\x1b[0;94m"];

/// Lines are no longer than this, even in a wider terminal or a pipe.
const TEXT_WIDTH_MAX: usize = 110;

/// Layouts do not get narrower; a still smaller terminal cuts the lines.
pub(super) const WIDTH_MIN: usize = 20;

#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(super) style: Style,
    pub(super) text: String,
}

pub(crate) type Line = Vec<Span>;

pub(crate) fn span(style: Style, text: impl AsRef<str>) -> Span {
    Span { style, text: escape_line(text.as_ref()) }
}

pub(super) fn colour(number: u64) -> Style {
    COLOURS[(number % COLOURS.len() as u64) as usize]
}

/// The width for text that is printed, not played.
pub(crate) fn text_width() -> usize {
    let size = console::Term::stdout().size_checked();
    size.map_or(TEXT_WIDTH_MAX, |(_, columns)| usize::from(columns).clamp(WIDTH_MIN, TEXT_WIDTH_MAX))
}

pub(super) fn width_of(line: &[Span]) -> usize {
    line.iter().map(|span| span.text.width()).sum()
}

/// Appends spaces until `line` is `width` wide.
pub(super) fn pad(mut line: Line, width: usize) -> Line {
    line.push(span(PLAIN, " ".repeat(width.saturating_sub(width_of(&line)))));
    line
}

/// The words of `text`, each with the space that follows it.
pub(crate) fn words(style: Style, text: &str) -> Vec<Span> {
    text.split_inclusive(' ').map(|word| span(style, word)).collect()
}

pub(super) fn paragraph(style: Style, text: &str, width: usize) -> Vec<Line> {
    if text.is_empty() { Vec::new() } else { wrap(Vec::new(), words(style, text), width) }
}

/// Fills lines with `pieces` after `prefix`, and indents further lines as far. Only a piece wider than a line is split.
pub(crate) fn wrap(prefix: Line, pieces: Vec<Span>, width: usize) -> Vec<Line> {
    let mut used = width_of(&prefix);
    let indent = if used > width / 2 { 2 } else { used };
    let (mut lines, mut line) = (Vec::new(), prefix);
    for piece in pieces {
        for text in split_to_width(&piece.text, width.saturating_sub(indent)) {
            if used > indent && used + text.trim_end().width() > width {
                lines.push(std::mem::replace(&mut line, pad(Vec::new(), indent)));
                used = indent;
            }
            used += text.width();
            line.push(Span { style: piece.style, text: text.to_owned() });
        }
    }
    lines.push(line);
    lines
}

pub(crate) fn plain_text(lines: &[Line]) -> String {
    let text = |line: &Line| String::from_iter(line.iter().map(|span| span.text.as_str()));
    lines.iter().map(|line| text(line).trim_end().to_owned() + "\n").collect()
}

/// Parts of at most `width` columns, but of at least one character.
fn split_to_width(mut text: &str, width: usize) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let mut ends = text.char_indices().map(|(at, letter)| at + letter.len_utf8());
        let first = ends.next()?;
        let end = ends.take_while(|end| text[..*end].width() <= width).last().unwrap_or(first);
        let (part, rest) = text.split_at(end);
        text = rest;
        Some(part)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A wide character takes two columns, and a combining one none.
    #[test]
    fn lines_are_measured_in_columns() {
        assert_eq!(plain_text(&paragraph(PLAIN, "日本語の本", 5)), "日本\n語の\n本\n");
        assert_eq!(width_of(&[span(PLAIN, "日e\u{301}")]), 3);
    }
}

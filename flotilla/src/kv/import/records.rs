//! Reads keys and values from an import file in any format and encoding.

use super::ahead::Ahead;
use super::columns;
use super::fault::Fault;
use super::format::{Format, JsonPair};
use super::lines::{Ends, Lines, SEPARATORS, without_end};
use super::options::{Reading, Spaces};
use super::rows::Rows;
use super::table::{Blanks, Pair, Table};
use super::text::{self, Letters, Text};
use std::io::{self, Read};
use std::path::Path;

/// One record of an import file.
#[derive(Debug)]
pub(crate) struct Record {
    /// Its line, or the first of several.
    pub(crate) line: u64,
    /// The line that follows it.
    pub(crate) next_line: u64,
    /// `None` for an empty line.
    pub(crate) pair: Result<Option<Pair>, Fault>,
}

impl Record {
    /// A record that rejects the file from `line` on; 0 means the whole file.
    pub(crate) fn refused(line: u64, why: String) -> Self {
        Self { line, next_line: line, pair: Err(Fault::File(why)) }
    }
}

pub(crate) struct Records {
    source: Source,
    letters: Letters,
}

enum Source {
    Table(Box<Table<Text>>),
    /// One record per line.
    Lines {
        lines: Lines<Text>,
        kind: Kind,
        /// The current line.
        line: Vec<u8>,
    },
}

enum Kind {
    /// The line is the key, and its number is the value.
    Word(Blanks),
    Json,
    /// As `tsv` or `lines`, byte for byte.
    Raw(Format),
}

impl Records {
    /// Opens `file`, whose bytes come from `source`. Errors include advice.
    pub(crate) fn open(source: Box<dyn Read + Send>, file: &Path, reading: &Reading) -> Result<Self, String> {
        let format = reading.format.or_else(|| Format::of_ending(file));
        let mut source = match reading.raw {
            true => as_bytes(source, format)?,
            false => as_text(source, format, reading)?,
        };
        let first_line = match &source {
            Source::Table(table) => table.columns.first_line,
            Source::Lines { .. } => 1,
        };
        let from_line = reading.first_line().max(first_line);
        source.lines().skip_to(from_line).map_err(|error| error.to_string())?;
        if source.lines().next_number() < from_line {
            return Err(format!("the file ends before line {from_line}"));
        }
        Ok(Self { source, letters: Letters::default() })
    }

    /// The next record, if there is one.
    pub(crate) fn read(&mut self) -> io::Result<Option<Record>> {
        let number = self.next_line();
        let pair = match &mut self.source {
            Source::Table(table) => table.read(&mut self.letters)?,
            Source::Lines { lines, kind, line } => {
                line.clear();
                let read = lines.read(line)?;
                read.map(|read| read.and_then(|()| kind.parse(number, line, &mut self.letters)))
            }
        };
        let Some(pair) = pair else { return Ok(None) };
        let pair = match pair {
            Ok(Some((key, _))) if key.is_empty() => Err(Fault::Line("line has no key".into())),
            pair => pair,
        };
        Ok(Some(Record { line: number, next_line: self.next_line(), pair }))
    }

    /// The number of the line that the next record begins with.
    pub(crate) fn next_line(&mut self) -> u64 {
        self.source.lines().next_number()
    }

    /// Whether part of the next record is buffered.
    pub(crate) fn is_at_hand(&mut self) -> bool {
        self.source.lines().is_at_hand()
    }

    /// Remarks for the user on how the file was parsed.
    pub(crate) fn remarks(&self) -> Vec<String> {
        let (columns, blanks) = match &self.source {
            Source::Table(table) => (table.columns.remark.clone(), table.blanks.kept),
            Source::Lines { kind: Kind::Word(blanks), .. } => (None, blanks.kept),
            Source::Lines { .. } => (None, 0),
        };
        let blanks = (blanks > 0).then(|| {
            format!("{blanks} keys or values begin or end in blanks (--spaces trim leaves them out)")
        });
        columns.into_iter().chain(blanks).collect()
    }
}

impl Source {
    fn lines(&mut self) -> &mut Lines<Text> {
        match self {
            Self::Table(table) => table.rows.lines(),
            Self::Lines { lines, .. } => lines,
        }
    }
}

impl Kind {
    /// Parses line `number`.
    fn parse(&mut self, number: u64, line: &[u8], letters: &mut Letters) -> Result<Option<Pair>, Fault> {
        match self {
            Self::Raw(format) => {
                parse_raw(*format, number, line.strip_suffix(b"\n").unwrap_or(line)).map_err(Fault::Line)
            }
            Self::Json => match letters.read(line)?.trim() {
                "" => Ok(None),
                text => parse_json(text).map(Some).map_err(Fault::Line),
            },
            Self::Word(blanks) => match letters.read(without_end(line))? {
                text if text.trim().is_empty() => Ok(None),
                text if text.contains(['\r', '\n']) => Err(Fault::File(
                    "a carriage return or a line feed stands within the line and may end it; --raw keeps it"
                        .into(),
                )),
                text => Ok(Some((blanks.of(text, false)?.into(), number.to_string().into()))),
            },
        }
    }
}

/// Opens the source for `--raw`.
fn as_bytes(source: Box<dyn Read + Send>, format: Option<Format>) -> Result<Source, String> {
    match format {
        Some(format @ (Format::Tsv | Format::Lines)) => {
            let lines = Lines::new(Ahead::new(source), Ends::LineFeed);
            Ok(Source::Lines { lines, kind: Kind::Raw(format), line: Vec::new() })
        }
        _ => Err("--raw is for --format tsv and --format lines".into()),
    }
}

fn parse_raw(format: Format, number: u64, line: &[u8]) -> Result<Option<Pair>, String> {
    if line.is_empty() {
        return Ok(None);
    }
    if format == Format::Lines {
        return Ok(Some((line.to_vec(), number.to_string().into())));
    }
    let tab = line.iter().position(|&byte| byte == b'\t').ok_or("line has no tab")?;
    Ok(Some((line[..tab].to_vec(), line[tab + 1..].to_vec())))
}

fn parse_json(text: &str) -> Result<Pair, String> {
    let pair: JsonPair = serde_json::from_str(text).map_err(|error| {
        let what = error.to_string();
        // serde's line number is relative to this line.
        let what = what.split(" at line ").next().unwrap_or_default();
        format!("line is not {{\"key\": \"…\", \"value\": \"…\"}}: {what} at column {}", error.column())
    })?;
    pair.bytes()
}

/// Opens the source as text, detecting its layout from the first lines.
fn as_text(
    source: Box<dyn Read + Send>,
    format: Option<Format>,
    reading: &Reading,
) -> Result<Source, String> {
    let (mut text, has_mark) = text::open(source, reading.encoding)?;
    let separators = match format {
        Some(Format::Tsv) if reading.delimiter.is_none() => &b"\t"[..],
        _ => SEPARATORS,
    };
    let ends = Ends::of(text.look(|head| Ends::told_by(head, separators).is_some()), separators);
    let first = first_line(text.look(|head| first_line(head, ends).ends_with(&[ends.last_byte()])), ends);
    let first = without_end(first).to_vec();
    let format = match format {
        Some(format) => format,
        None if reading.asks_for_table() => Format::Csv,
        None => guess(&mut text, ends, &first, reading)?,
    };
    let (spaces, line) = (reading.spaces, Vec::new());
    match format {
        Format::Lines => {
            let kind = Kind::Word(Blanks { spaces, kept: 0 });
            Ok(Source::Lines { lines: Lines::new(text, ends), kind, line })
        }
        Format::Jsonl => {
            if reading.first_line() == 1 {
                check_json(&first)?;
            }
            Ok(Source::Lines { lines: Lines::new(text, ends), kind: Kind::Json, line })
        }
        Format::Tsv | Format::Csv => {
            let is_plain = format == Format::Tsv && ends == Ends::LineFeed && !has_mark;
            table(text, ends, format, is_plain, reading).map(|table| Source::Table(Box::new(table)))
        }
    }
}

fn table(
    mut text: Text,
    ends: Ends,
    format: Format,
    is_plain: bool,
    reading: &Reading,
) -> Result<Table<Text>, String> {
    // If the first line settles the layout, do not wait for more: a program may be writing line by line.
    let is_enough =
        |head: &[u8]| columns::first_lines(head, ends).is_some() || is_plain && columns::is_data(head, ends);
    let head = text.look(is_enough);
    let head = columns::first_lines(head, ends).unwrap_or(head);
    let columns = columns::find(head, ends, format, is_plain, reading)?;
    let is_plain = is_plain && !columns.has_header;
    // No program pads a tab.
    let keeps = columns.delimiter == b'\t';
    let blanks = Blanks { spaces: reading.spaces.or(keeps.then_some(Spaces::Keep)), kept: 0 };
    let is_csv = format == Format::Csv;
    Ok(Table {
        rows: Rows::new(Lines::new(text, ends), columns.delimiter),
        columns,
        is_csv,
        is_plain,
        blanks,
    })
}

/// The first non-blank line of `head`, with its ending if present.
fn first_line(head: &[u8], ends: Ends) -> &[u8] {
    let mut lines = head.split_inclusive(|byte| *byte == ends.last_byte());
    lines.find(|line| !line.trim_ascii().is_empty()).unwrap_or_default()
}

/// Detects the format of a file that starts with the line `first`.
fn guess(text: &mut Text, ends: Ends, first: &[u8], reading: &Reading) -> Result<Format, String> {
    if matches!(first.trim_ascii(), [] | [b'{' | b'[', ..]) {
        return Ok(Format::Jsonl);
    }
    if columns::is_data(&[first, b"\n"].concat(), Ends::LineFeed) {
        return Ok(Format::Tsv);
    }
    let head = text.look(|head| columns::first_lines(head, ends).is_some());
    let head = columns::first_lines(head, ends).unwrap_or(head);
    if columns::are_named(head, ends, reading) {
        return Ok(Format::Csv);
    }
    Err("no --format was given, and neither the file's ending nor its first lines tell what a line means: \
        the formats are lines, tsv, csv and jsonl"
        .into())
}

/// Rejects JSON that is not one object per line, rather than failing on every line.
fn check_json(first: &[u8]) -> Result<(), String> {
    match first.trim_ascii() {
        [b'[', ..] => {
            Err("the file is a JSON array, not an object a line: jq -c '.[]' makes lines of it".into())
        }
        b"{" => Err("the file's JSON objects take several lines each: jq -c . makes one line of each".into()),
        _ => Ok(()),
    }
}

//! Cursor-based iteration over a collection or all keys.
//!
//! A cursor is a number: items are stored in the order of their names' hashes, and the cursor is the next hash. So any node
//! can continue from any cursor, and an item that exists throughout a scan is returned at least once.

use crate::names::{NAMES, name_at};
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::stop::{Done, Stop, refused, syntax};
use crate::view::{Collection, Direction, View};
use bytes::Bytes;
use service_bus::matches;

/// The longest glob pattern, in bytes. A match takes time in proportion to the pattern's length times the name's.
const PATTERN_BYTES_MAX: usize = 1_024;

/// Rejects a glob pattern that is too long.
pub(crate) fn check_pattern(pattern: &[u8]) -> Result<(), Stop> {
    match pattern.len() {
        ..=PATTERN_BYTES_MAX => Ok(()),
        length => refused(format!("ERR a pattern is {length} bytes long, limit is {PATTERN_BYTES_MAX}")),
    }
}

/// The cursor and options of a scan command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scan {
    pub(crate) cursor: u64,
    pub(crate) pattern: Option<Bytes>,
    pub(crate) count: usize,
    pub(crate) kind: Option<Bytes>,
    /// Whether one of the command's extra flags, such as `NOVALUES`, was given.
    pub(crate) has_word: bool,
}

impl Scan {
    pub(crate) fn read(arguments: &[Bytes], words: &[&str]) -> Result<Self, Stop> {
        let cursor = std::str::from_utf8(&arguments[0]).ok().and_then(|cursor| cursor.parse().ok());
        let Some(cursor) = cursor else { return refused("ERR invalid cursor") };
        let mut scan = Self { cursor, pattern: None, count: 10, kind: None, has_word: false };
        let mut options = arguments[1..].iter();
        while let Some(option) = options.next() {
            if words.iter().any(|word| is(option, word)) {
                scan.has_word = true;
                continue;
            }
            let Some(value) = options.next() else { return syntax() };
            match () {
                () if is(option, "MATCH") => {
                    check_pattern(value)?;
                    scan.pattern = Some(value.clone());
                }
                () if is(option, "TYPE") => scan.kind = Some(value.clone()),
                () if is(option, "COUNT") => match usize::try_from(integer(value)?) {
                    Ok(count @ 1..) => scan.count = count,
                    _ => return syntax(),
                },
                () => return syntax(),
            }
        }
        Ok(scan)
    }

    pub(crate) fn is_wanted(&self, name: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| matches(pattern, name))
    }

    /// Builds the reply: the next cursor and the items found.
    pub(crate) fn told(next: u64, found: Vec<Reply>) -> Reply {
        Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(found)])
    }

    /// Scans one page of a collection.
    pub(crate) fn answer(
        &self,
        view: &mut View<'_>,
        of: Option<&Collection>,
        mut tell: impl FnMut(Bytes, Bytes, &mut Vec<Reply>),
    ) -> Done {
        let (Some(of), Ok(from)) = (of, u32::try_from(self.cursor)) else {
            return Ok(Self::told(0, Vec::new()));
        };
        let mut found = view.first(of, NAMES, &from.to_be_bytes(), self.count.saturating_add(1))?;
        let order = |place: &[u8]| place.first_chunk::<4>().map_or(0, |order| u32::from_be_bytes(*order));
        let mut next = 0;
        if found.len() > self.count {
            // Items with the same hash as the last one belong to this page, too.
            let last = order(&found[self.count - 1].0);
            let beyond = last.checked_add(1);
            let end = beyond.map(u32::to_be_bytes);
            if order(&found[self.count].0) == last {
                let names = (&last.to_be_bytes()[..], end.as_ref().map(|end| &end[..]));
                found.retain(|(place, _)| order(place) < last);
                found.extend(view.range(of, NAMES, names, usize::MAX, Direction::Ascending)?);
            } else {
                found.truncate(self.count);
            }
            next = beyond.map_or(0, u64::from);
        }
        let mut told = Vec::new();
        for (place, value) in found {
            let name = name_at(&place);
            if self.is_wanted(&name) {
                tell(name, value, &mut told);
            }
        }
        Ok(Self::told(next, told))
    }
}

//! The options of Hadoop's `KeyFieldBasedComparator` and `KeyFieldBasedPartitioner`: `-n`, `-r` and `-k F[.C][nr][,F[.C][nr]]`.

use memchr::memmem;

/// One `-k`: a range of a key, and how it sorts. Fields and characters count from 1; characters are bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyFieldSpec {
    start: KeyFieldPosition,
    /// `None` is the end of the key.
    end: Option<KeyFieldPosition>,
    order: SortFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KeyFieldPosition {
    field: usize,
    /// 0 means the field's first character in a start position, and its last in an end position.
    character: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SortFlags {
    is_numeric: bool,
    is_reversed: bool,
}

impl KeyFieldSpec {
    /// Parses all options. `-n` and `-r` apply to each `-k` that has no letters, or else to the whole key.
    pub(super) fn parse_all(options: &str) -> Result<Vec<Self>, String> {
        let invalid = || format!("expected -n, -r and -k FIELD[.CHAR][nr][,FIELD[.CHAR][nr]]: {options}");
        let (mut specs, mut global) = (Vec::new(), SortFlags::default());
        let mut words = options.split_whitespace();
        while let Some(word) = words.next() {
            match word.strip_prefix("-k") {
                Some("") => specs.push(words.next().and_then(Self::parse).ok_or_else(invalid)?),
                Some(spec) => specs.push(Self::parse(spec).ok_or_else(invalid)?),
                None => word
                    .strip_prefix('-')
                    .and_then(|letters| global.apply_flags(letters))
                    .ok_or_else(invalid)?,
            }
        }
        if specs.is_empty() && global != SortFlags::default() {
            specs.push(Self { start: KeyFieldPosition { field: 1, character: 0 }, end: None, order: global });
        }
        specs
            .iter_mut()
            .filter(|spec| spec.order == SortFlags::default())
            .for_each(|spec| spec.order = global);
        Ok(specs)
    }

    fn parse(spec: &str) -> Option<Self> {
        let mut order = SortFlags::default();
        let mut position = |text: &str| {
            let numbers = text.trim_end_matches(['n', 'r']);
            order.apply_flags(&text[numbers.len()..])?;
            let (field, character) = numbers.split_once('.').unwrap_or((numbers, "0"));
            Some(KeyFieldPosition { field: field.parse().ok()?, character: character.parse().ok()? })
        };
        let (start, end) = match spec.split_once(',') {
            Some((start, end)) => (position(start)?, Some(position(end)?).filter(|end| end.field > 0)),
            None => (position(spec)?, None),
        };
        (start.field > 0 && end.is_none_or(|end| end.field >= start.field)).then_some(Self {
            start,
            end,
            order,
        })
    }

    /// The range of `key`; `None` if the key ends before it.
    pub(super) fn select_range<'k>(&self, key: &'k [u8], separator: &[u8]) -> Option<&'k [u8]> {
        let separator_after = |field: usize| memmem::find_iter(key, separator).nth(field - 1);
        let field_start = |field: usize| match field {
            1 => Some(0),
            field => Some(separator_after(field - 1)? + separator.len()),
        };
        let start = field_start(self.start.field)?.saturating_add(self.start.character.saturating_sub(1));
        let end = self.end.and_then(|KeyFieldPosition { field, character }| match character {
            0 => separator_after(field),
            character => Some(field_start(field)?.saturating_add(character)),
        });
        (start < key.len()).then(|| &key[start..end.unwrap_or(key.len()).clamp(start, key.len())])
    }

    /// Appends bytes that sort as this range of `key` does. A missing range sorts first.
    pub(super) fn push_sort_key(&self, key: &[u8], separator: &[u8], record: &mut Vec<u8>) {
        let start = record.len();
        match self.select_range(key, separator) {
            None => record.push(0),
            Some(field) if self.order.is_numeric => push_sortable_number(field, record),
            Some(field) => {
                record.push(1);
                push_sortable_text(field, record);
            }
        }
        if self.order.is_reversed {
            invert_bytes(&mut record[start..]);
        }
    }
}

impl SortFlags {
    fn apply_flags(&mut self, letters: &str) -> Option<()> {
        self.is_numeric |= letters.contains('n');
        self.is_reversed |= letters.contains('r');
        letters.chars().all(|letter| "nr".contains(letter)).then_some(())
    }
}

/// Appends `text` so that it sorts as it did, whatever follows: no encoding is a prefix of another.
pub(super) fn push_sortable_text(text: &[u8], record: &mut Vec<u8>) {
    for byte in text {
        record.push(*byte);
        if *byte == 0 {
            record.push(u8::MAX);
        }
    }
    record.extend_from_slice(&[0, 0]);
}

/// Appends a sortable form of the decimal number that starts `text`, of any length. As in `sort -n`, no number means zero.
fn push_sortable_number(text: &[u8], record: &mut Vec<u8>) {
    let digits = |text: &[u8]| text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let text = text.trim_ascii_start();
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    let (whole, rest) = unsigned.split_at(digits(unsigned));
    let fraction = rest.strip_prefix(b".").map_or(&[][..], |rest| &rest[..digits(rest)]);
    let whole = &whole[whole.iter().take_while(|digit| **digit == b'0').count()..];
    let fraction = &fraction[..fraction.iter().rposition(|digit| *digit != b'0').map_or(0, |last| last + 1)];
    let is_negative = unsigned.len() < text.len() && !(whole.is_empty() && fraction.is_empty());
    record.push(if is_negative { 1 } else { 2 });
    let start = record.len();
    record.extend_from_slice(&(whole.len() as u32).to_be_bytes());
    record.extend(whole.iter().chain(fraction).chain(&[0]));
    if is_negative {
        invert_bytes(&mut record[start..]);
    }
}

fn invert_bytes(bytes: &mut [u8]) {
    bytes.iter_mut().for_each(|byte| *byte = !*byte);
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::sort::SortIndirect;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};
    use std::process::Command;

    fn sort_key(specs: &[KeyFieldSpec], key: &str) -> Vec<u8> {
        let mut record = Vec::new();
        specs.iter().for_each(|spec| spec.push_sort_key(key.as_bytes(), b":", &mut record));
        record
    }

    /// Random keys sort as coreutils' `sort` sorts them with the same options.
    #[test]
    fn keys_sort_like_coreutils() {
        let mut random = StdRng::seed_from_u64(1);
        let fields =
            ["0", "-0", "007", "7", "10", "9", "-10", "-9.5", "-9.25", "1.50", "1.5", ".5", "a", "ab", "3x"];
        let mut field = || *fields.choose(&mut random).unwrap();
        let keys: Vec<String> = (0..300).map(|_| [field(), field(), field()].join(":")).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, keys.join("\n")).unwrap();
        for options in
            ["-nr", "-r", "-k2,2nr", "-k1,1 -k 3n", "-n -k2,2 -k1,1r", "-k2", "-k1.2,2.1", "-k2r,3"]
        {
            let specs = KeyFieldSpec::parse_all(options).unwrap();
            let mut sorted = keys.clone();
            sorted.sort_indirect_by_key(|key| sort_key(&specs, key));
            let mut sort = Command::new("sort");
            sort.env("LC_ALL", "C").args(["-s", "-t:"]).args(options.split(' ')).arg(file.path());
            let expected = String::from_utf8(sort.output().unwrap().stdout).unwrap();
            assert_eq!(sorted, expected.lines().collect::<Vec<_>>(), "{options}");
        }
    }

    /// Random options are rejected or work on any key, without a panic.
    #[test]
    fn any_options_are_safe() {
        let mut random = StdRng::seed_from_u64(2);
        let pieces =
            [" -k", " -k1", " ", "0", "1", "3", "18446744073709551615", ".", ",", "n", "r", "-", "é"];
        let mut accepted = 0;
        for _ in 0..5_000 {
            let count = random.random_range(1..6);
            let options: String = (0..count).map(|_| *pieces.choose(&mut random).unwrap()).collect();
            let Ok(specs) = KeyFieldSpec::parse_all(&options) else { continue };
            accepted += 1;
            for key in ["", ":", "a", "1:2:-3"] {
                assert_eq!(sort_key(&specs, key).is_empty(), specs.is_empty(), "{options}");
            }
        }
        assert!(accepted > 100);
        for invalid in ["-k", "-k0", "-k2,1", "-f", "k1", "-k1,1,1"] {
            KeyFieldSpec::parse_all(invalid).unwrap_err();
        }
    }
}

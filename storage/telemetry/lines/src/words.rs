//! What a word is, for the search and for the filters. Stored filters depend on every rule here: a change needs a new format.
//!
//! A word is a run of ASCII letters and digits. All other text has no word boundaries, since Chinese has none, and matches
//! wherever it occurs. The **keys** of a text are the hashes of
//! - each word, and of its rest if it begins inside an escape, like `error` in `\nerror`, `#012error` and `[31merror`;
//! - four short groups of hex digits in a row, like `10.1.2.3` or `0a:1b:2c:3d`, whose single words are in every block;
//! - six bytes of characters beyond ASCII, from the start of each such character.
//!
//! If a term occurs in a text between word boundaries, the text has all keys of the term. So a filter never causes a miss.

use std::ops::Range;
use std::sync::LazyLock;
use twox_hash::XxHash64;

const ADDRESS_GROUPS: usize = 4;
const ADDRESS_GROUP_BYTES_MAX: usize = 3;
const GRAM_BYTES: usize = 6;
const ESCAPE_BYTES_MAX: usize = 4;

/// The bytes that are classified together.
const STRIDE: usize = u64::BITS as usize;

/// The lower case of each character that UTF-8 writes in two bytes: Latin, Greek, Cyrillic and Armenian letters.
static TWO_BYTE_FOLDING: LazyLock<Vec<u16>> = LazyLock::new(|| {
    fn only(mut characters: impl ExactSizeIterator<Item = char>) -> Option<char> {
        characters.next().filter(|character| characters.len() == 0 && character.len_utf8() == 2)
    }
    // By way of the upper case, so that the final sigma becomes the other one.
    let fold = |letter: char| only(only(letter.to_uppercase()).unwrap_or(letter).to_lowercase());
    ('\0'..='\u{7ff}').map(|letter| fold(letter).unwrap_or(letter) as u16).collect()
});

/// Sets `folded` to `text` in lower case. Every byte keeps its offset.
pub(crate) fn fold_case(text: &[u8], folded: &mut Vec<u8>) {
    folded.clear();
    folded.extend(text.iter().map(u8::to_ascii_lowercase));
    for offsets in strides_beyond_ascii(text) {
        for at in offsets {
            if let [lead @ 0xc2..=0xdf, tail @ 0x80..=0xbf, ..] = text[at..] {
                let lower = TWO_BYTE_FOLDING[usize::from(lead & 0x1f) << 6 | usize::from(tail & 0x3f)];
                (folded[at], folded[at + 1]) = (0xc0 | (lower >> 6) as u8, 0x80 | (lower & 0x3f) as u8);
            }
        }
    }
}

pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
}

/// Whether a word of `folded` may begin at `at`.
pub(crate) fn is_word_start(folded: &[u8], at: usize) -> bool {
    let follows_escape =
        |bytes| at > bytes && escape_bytes(folded[at - bytes - 1], &folded[at - bytes..]) == bytes;
    at == 0 || !is_word_byte(folded[at - 1]) || (1..=ESCAPE_BYTES_MAX).any(follows_escape)
}

/// Calls `add` with each key of `folded`, which is in lower case.
pub(crate) fn for_each_key(folded: &[u8], mut add: impl FnMut(u64)) {
    for_each_word(folded, |Range { start, end }| {
        add(hash(folded, start..end));
        let before = start.checked_sub(1).map_or(b' ', |before| folded[before]);
        if matches!(before, b'.' | b':') {
            if let Some(first) = address_start(&folded[..end], before) {
                add(hash(folded, first..end));
            }
        } else if let escape @ 1.. = escape_bytes(before, &folded[start..end])
            && start + escape < end
        {
            add(hash(folded, start + escape..end));
        }
    });
    for at in strides_beyond_ascii(folded).flatten().filter(|at| folded[*at] >= 0xc0) {
        if folded.get(at..at + GRAM_BYTES).is_some_and(|gram| gram.iter().all(|byte| !byte.is_ascii())) {
            add(hash(folded, at..at + GRAM_BYTES));
        }
    }
}

/// XXH64 with seed 0 of more than eight bytes. Fewer are a little-endian number, mixed by the finalizer of SplitMix64: most
/// words are short, and XXH64 would branch on their length.
#[inline(always)]
fn hash(text: &[u8], part: Range<usize>) -> u64 {
    let number = match text[part.start..].first_chunk() {
        _ if part.len() > 8 => return XxHash64::oneshot(0, &text[part]),
        Some(bytes) => u64::from_le_bytes(*bytes) & u64::MAX >> (64 - 8 * part.len()),
        None => text[part].iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)),
    };
    let mixed = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}

/// Finds the edges of words in a bit mask, since a loop over bytes mispredicts a branch at each of them.
fn for_each_word(text: &[u8], mut visit: impl FnMut(Range<usize>)) {
    let mut start = None;
    for (number, stride) in text.chunks(STRIDE).enumerate() {
        let mask = word_mask(stride);
        let mut edges = mask ^ (mask << 1 | u64::from(start.is_some()));
        while edges != 0 {
            let at = number * STRIDE + edges.trailing_zeros() as usize;
            edges &= edges - 1;
            match start.take() {
                Some(start) => visit(start..at),
                None => start = Some(at),
            }
        }
    }
    if let Some(start) = start {
        visit(start..text.len());
    }
}

/// Bit `i` is set if byte `i` belongs to a word.
fn word_mask(stride: &[u8]) -> u64 {
    let mut flags = [0; STRIDE];
    flags.iter_mut().zip(stride).for_each(|(flag, byte)| *flag = is_word_byte(*byte).into());
    // The product has the lowest bit of each of eight bytes in its top byte.
    let gather = |flags: &[u8; 8]| u64::from_le_bytes(*flags).wrapping_mul(0x0102_0408_1020_4080) >> 56;
    flags.as_chunks().0.iter().rfold(0, |mask, flags| mask << 8 | gather(flags))
}

fn strides_beyond_ascii(text: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let strides = text.chunks(STRIDE).enumerate().filter(|(_, stride)| !stride.is_ascii());
    strides.map(|(number, stride)| number * STRIDE..number * STRIDE + stride.len())
}

/// How many bytes at the start of `word` belong to an escape: a written line break or tab, or a terminal's colour.
fn escape_bytes(before: u8, word: &[u8]) -> usize {
    match (before, word) {
        (b'\\', [b'n' | b'r' | b't', ..]) => 1,
        (b'#', [b'0', b'1', b'1' | b'2' | b'5', ..]) => 3,
        (b'[' | b';', _) => {
            let digits =
                word.iter().take(ESCAPE_BYTES_MAX - 1).take_while(|byte| byte.is_ascii_digit()).count();
            if digits > 0 && word.get(digits) == Some(&b'm') { digits + 1 } else { 0 }
        }
        _ => 0,
    }
}

/// Where the address begins with which `text` ends, if it ends with one.
fn address_start(text: &[u8], separator: u8) -> Option<usize> {
    let group_starts = |end: usize| {
        (end.saturating_sub(ADDRESS_GROUP_BYTES_MAX)..end)
            .rev()
            .take_while(|at| text[*at].is_ascii_hexdigit())
    };
    let mut end = text.len();
    for _ in 1..ADDRESS_GROUPS {
        end = group_starts(end).last()?.checked_sub(1).filter(|before| text[*before] == separator)?;
    }
    group_starts(end).find(|start| is_word_start(text, *start))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folded(text: &[u8]) -> Vec<u8> {
        let mut folded = Vec::new();
        fold_case(text, &mut folded);
        folded
    }

    #[test]
    fn a_text_has_the_documented_keys() {
        let mut keys = Vec::new();
        for_each_key(&folded("User=Bob\\nat 9:10.1.2.3 ЖУКИ".as_bytes()), |key| keys.push(key));
        let expected = ["user", "bob", "nat", "at", "9", "10", "1", "2", "3", "10.1.2.3", "жук", "уки"];
        assert_eq!(keys, expected.map(|key| hash(key.as_bytes(), 0..key.len())));
    }

    #[test]
    fn words_may_cross_and_end_at_the_edge_of_a_stride() {
        for (start, length) in
            (0..=STRIDE + 1).flat_map(|start| (1..=2 * STRIDE).map(move |length| (start, length)))
        {
            let mut words = Vec::new();
            for_each_word(&[vec![b' '; start], vec![b'a'; length]].concat(), |word| {
                words.push((word.start, word.len()))
            });
            assert_eq!(words, [(start, length)]);
        }
    }

    #[test]
    fn hashes_stay_as_stored_filters_expect() {
        assert_eq!(
            [1, 8, 9].map(|length| hash(b"abcdefghi", 0..length)),
            [0xaeff7d4b5b72ec99, 0xdb86925397d67fb0, XxHash64::oneshot(0, b"abcdefghi")]
        );
    }

    #[test]
    fn folding_keeps_offsets_and_bad_bytes() {
        assert_eq!(folded("ÄÖẞ ΟΔΟΣ οδος İ 错".as_bytes()), "äöẞ οδοσ οδοσ İ 错".as_bytes());
        assert_eq!(folded(b"A\xc3\xc3\x84\xff\xc3"), b"a\xc3\xc3\xa4\xff\xc3");
    }

    /// If a new version of Unicode fails this, the old table must be kept.
    #[test]
    fn folding_stays_as_stored_filters_expect() {
        let all: String = ('\0'..='\u{7ff}').collect();
        assert_eq!(XxHash64::oneshot(0, &folded(all.as_bytes())), 6_547_058_507_055_413_332);
    }
}

//! Splits text into words as `LC_ALL=C tr -s '[:space:]' '\n'` does. Space, tab, LF, VT, FF and CR separate words. Every
//! other byte belongs to a word, so this works for any encoding that preserves those bytes.

const SPACES: [bool; 256] = {
    let mut spaces = [false; 256];
    let mut byte = b'\t';
    while byte <= b'\r' {
        spaces[byte as usize] = true;
        byte += 1;
    }
    spaces[b' ' as usize] = true;
    spaces
};

#[inline]
pub(crate) fn is_space(byte: u8) -> bool {
    SPACES[byte as usize]
}

/// The words of `text`, in order.
pub(crate) fn split_words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let begin = rest.iter().position(|byte| !is_space(*byte))?;
        let from = &rest[begin..];
        let end = from.iter().position(|byte| is_space(*byte)).unwrap_or(from.len());
        let (word, after) = from.split_at(end);
        rest = after;
        Some(word)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All bytes but six are parts of words, whatever they mean in some encoding.
    #[test]
    fn words_are_bytes() {
        let text = b"\r\n  the\tquick\x0b\x0cbrown \xff\xa0\x85 f\0x \x1c";
        let words: Vec<&[u8]> = split_words(text).collect();
        assert_eq!(words, [&b"the"[..], b"quick", b"brown", b"\xff\xa0\x85", b"f\0x", b"\x1c"]);
    }
}

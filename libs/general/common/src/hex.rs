//! Bytes as hexadecimal digits.

/// Two lowercase digits for each byte.
pub fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    text.extend(nibbles.map(|nibble| char::from(b"0123456789abcdef"[usize::from(nibble)])));
    text
}

/// `None` unless `text` consists of pairs of digits, in either case.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let (pairs, []) = text.as_bytes().as_chunks() else { return None };
    let nibble = |digit: u8| char::from(digit).to_digit(16).map(|nibble| nibble as u8);
    pairs.iter().map(|&[high, low]| Some(nibble(high)? << 4 | nibble(low)?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every byte comes back, and nothing but pairs of digits is accepted.
    #[test]
    fn bytes_round_trip() {
        let all = Vec::from_iter(0..=u8::MAX);
        assert_eq!(encode(&[0x0a, 0xf1]), "0af1");
        assert_eq!(decode(&encode(&all).to_uppercase()).as_ref(), Some(&all));
        assert_eq!(decode(&encode(&all)), Some(all));
        for text in ["a", "+1", "0g", "é", "0a "] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}

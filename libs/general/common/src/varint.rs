//! LEB128 integers, as in Protocol Buffers and Kafka: seven bits per byte, the lowest first. Stored formats depend on them.

/// Appends `value`.
#[inline]
pub fn write(out: &mut Vec<u8>, value: u64) {
    write_with(value, |byte| out.push(byte));
}

/// Passes each byte of `value` to `put`.
#[inline]
pub fn write_with(mut value: u64, mut put: impl FnMut(u8)) {
    while value >= 0x80 {
        put(value as u8 | 0x80);
        value >>= 7;
    }
    put(value as u8);
}

/// Takes an integer from the front of `input`; `None` if it is truncated or exceeds 64 bits.
#[inline(always)]
pub fn read(input: &mut &[u8]) -> Option<u64> {
    let (mut value, mut shift) = (0, 0);
    while shift < 63 {
        let byte = *input.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
        shift += 7;
    }
    let last = *input.split_off_first()?;
    (last <= 1).then_some(value | u64::from(last) << 63)
}

/// How many bytes `value` takes.
#[inline]
pub fn encoded_len(value: u64) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

/// Maps 0, -1, 1, -2 to 0, 1, 2, 3, so that small negative numbers are short too.
#[inline]
pub fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

/// The inverse of [`zigzag`].
#[inline]
pub fn unzigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Integers of every length come back, and no prefix of one is taken for an integer.
    #[test]
    fn integers_round_trip() {
        for value in (0..64).flat_map(|bit| [1 << bit, u64::MAX >> bit]).chain([0]) {
            let mut bytes = Vec::new();
            write(&mut bytes, value);
            assert_eq!(bytes.len(), encoded_len(value));
            assert_eq!(read(&mut &bytes[..bytes.len() - 1]), None);
            bytes.push(7);
            let mut rest = &bytes[..];
            assert_eq!((read(&mut rest), rest), (Some(value), &[7][..]));
            assert_eq!(zigzag(unzigzag(value)), value);
        }
    }

    /// The encoding is the standard one, and bits beyond the 64th are refused rather than dropped.
    #[test]
    fn golden_bytes() {
        assert_eq!(read(&mut &[0xac, 0x02][..]), Some(300));
        assert_eq!([0, -1, 1, -2, i64::MIN].map(zigzag), [0, 1, 2, 3, u64::MAX]);
        for end in [&[2][..], &[0x81, 0]] {
            assert_eq!(read(&mut &[&[0xff; 9], end].concat()[..]), None);
        }
    }
}

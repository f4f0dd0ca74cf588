//! The mode `netascii`: on the wire a line ends with CR LF, and a carriage return is CR NUL. Stored lines end with LF.

/// How a transfer encodes its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferMode {
    Octet,
    Netascii,
}

impl TransferMode {
    pub(crate) fn parse(name: &[u8]) -> Option<Self> {
        match name.to_ascii_lowercase().as_slice() {
            b"octet" => Some(Self::Octet),
            b"netascii" => Some(Self::Netascii),
            _ => None,
        }
    }
}

/// Converts a piece of a file for the wire.
pub(crate) fn encode_netascii(stored: &[u8]) -> Vec<u8> {
    let mut wire = Vec::with_capacity(stored.len());
    for byte in stored {
        match byte {
            b'\n' => wire.extend(b"\r\n"),
            b'\r' => wire.extend(b"\r\0"),
            byte => wire.push(*byte),
        }
    }
    wire
}

/// Converts blocks from the wire. A pair of bytes may span two blocks.
#[derive(Default)]
pub(crate) struct NetasciiDecoder {
    is_after_return: bool,
}

impl NetasciiDecoder {
    /// Appends the stored form of `wire` to `stored`. A carriage return that begins no pair is kept.
    pub(crate) fn decode(&mut self, wire: &[u8], is_last: bool, stored: &mut Vec<u8>) {
        for &byte in wire {
            let was_after_return = std::mem::replace(&mut self.is_after_return, byte == b'\r');
            if was_after_return && byte != b'\n' {
                stored.push(b'\r');
            }
            if byte != b'\r' && !(was_after_return && byte == 0) {
                stored.push(byte);
            }
        }
        if is_last && self.is_after_return {
            stored.push(b'\r');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(first: &[u8], second: &[u8]) -> Vec<u8> {
        let (mut decoder, mut stored) = (NetasciiDecoder::default(), Vec::new());
        decoder.decode(first, false, &mut stored);
        decoder.decode(second, true, &mut stored);
        stored
    }

    /// Text comes back unchanged wherever a block ends, and stray carriage returns are kept.
    #[test]
    fn text_comes_back() {
        let stored = b"a\n\r\n\r\0\0b\r";
        let wire = encode_netascii(stored);
        assert_eq!(wire, b"a\r\n\r\0\r\n\r\0\0\0b\r\0");
        for at in 0..=wire.len() {
            assert_eq!(decode(&wire[..at], &wire[at..]), stored, "{at}");
        }
        assert_eq!(decode(b"a\rb\r", b"\r\n\r"), b"a\rb\r\n\r");
    }
}

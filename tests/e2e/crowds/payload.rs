//! The data that each client reads. It repeats one byte that no protocol escapes, so a client can count it without parsing.

pub const PAYLOAD_BYTES: usize = 640_000;

/// The payload as values, records or messages.
pub const ITEMS: usize = 4;
pub const ITEM_BYTES: usize = PAYLOAD_BYTES / ITEMS;

/// The payload as names, or as other items that are limited to 4 KiB.
pub const SMALL_ITEMS: usize = 160;
pub const SMALL_ITEM_BYTES: usize = PAYLOAD_BYTES / SMALL_ITEMS;

const FILLER: u8 = b'~';

/// Lengths, ids and checksums may contain the counted byte too. This is less than any item.
const STRAY_BYTES_MAX: usize = 200;

pub fn filler(bytes: usize) -> String {
    char::from(FILLER).to_string().repeat(bytes)
}

/// Counts the payload in the pieces of a response.
#[derive(Clone, Copy)]
pub struct PayloadCounter {
    byte: u8,
    expected: usize,
    received: usize,
}

impl PayloadCounter {
    pub const WHOLE: Self = Self::expecting(PAYLOAD_BYTES);

    pub const fn expecting(bytes: usize) -> Self {
        Self { byte: FILLER, expected: bytes, received: 0 }
    }

    pub const fn with_byte(self, byte: u8) -> Self {
        Self { byte, ..self }
    }

    pub fn count(&mut self, piece: &[u8]) {
        self.received += memchr::memchr_iter(self.byte, piece).count();
    }

    pub fn is_complete(self) -> bool {
        self.received >= self.expected
    }

    /// Panics if an item is missing or repeated, and shows the end of the response, where an error would be.
    #[track_caller]
    pub fn assert_complete(self, last_piece: &[u8]) {
        assert!(
            (self.expected..self.expected + STRAY_BYTES_MAX).contains(&self.received),
            "received {} of {} bytes, ending with {}",
            self.received,
            self.expected,
            last_piece[last_piece.len().saturating_sub(300)..].escape_ascii()
        );
    }
}

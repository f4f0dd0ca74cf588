use super::TextEncoding::{Bytes, Utf16Be, Utf16Le, Utf32Be, Utf32Le};
use super::*;
use proptest::prelude::*;
use proptest::{collection::vec, sample::select};
use std::io;

const ENCODINGS: &[TextEncoding] = &[Bytes, Utf16Le, Utf16Be, Utf32Le, Utf32Be];

pub(super) fn encode(text: &str, encoding: TextEncoding) -> Vec<u8> {
    match encoding {
        Bytes => text.into(),
        Utf16Le => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        Utf16Be => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        Utf32Le => text.chars().flat_map(|character| u32::from(character).to_le_bytes()).collect(),
        Utf32Be => text.chars().flat_map(|character| u32::from(character).to_be_bytes()).collect(),
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(bytes, flate2::Compression::fast()).read_to_end(&mut packed).unwrap();
    packed
}

/// Returns at most this many bytes at a time.
struct SlowPipe<'a>(&'a [u8], u64);

impl Read for SlowPipe<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(self.1).read(buffer)
    }
}

/// Fails where a real pipe would wait.
struct IdlePipe;

impl Read for IdlePipe {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::TimedOut.into())
    }
}

proptest! {
    /// Every saved form of a text decodes to its clean form, however a pipe cuts it, and the limit applies to the clean form.
    #[test]
    fn saved_forms_are_the_same_text(
        lines in vec("[a-c é€一\u{a41}🙂]{0,9}", 0..6),
        encoding in select(ENCODINGS),
        mark in select(&["", "\u{feff}"][..]),
        line_end in select(&["\n", "\r\n", "\r"][..]),
        is_compressed: bool,
        step in 1..40_u64,
    ) {
        let clean = format!("first line\nsecond{}", lines.join("\n"));
        let mut saved = encode(&format!("{mark}{}", clean.replace('\n', line_end)), encoding);
        if is_compressed {
            saved = [gzip(&saved[..5]), gzip(&saved[5..])].concat();
        }
        prop_assert_eq!(&decode_text(&saved, clean.len()).unwrap(), &clean);
        prop_assert_eq!(&read_text(SlowPipe(&saved, step), clean.len()).unwrap(), &clean);
        prop_assert!(decode_text(&saved, clean.len() - 1).unwrap_err().is_too_large());
    }

    /// Buffers, streams and lines agree on any mixture of the bytes that matter.
    #[test]
    fn all_readers_agree(
        parts in vec(select(vec![&b"\n"[..], b"\r", b"\0", b"a", b"long", b"\x1a", b"\xff\xfe", b"\xd8", b"\xef\xbb\xbf"]), 0..24),
    ) {
        fuzzing::check(&parts.concat());
    }
}

/// A line is returned before the pipe has another, and a failure of the pipe is not mistaken for damage.
#[test]
fn pipe_is_followed() {
    let plain = ENCODINGS.iter().map(|encoding| encode("a\r\n\r\n", *encoding));
    for saved in plain.flat_map(|bytes| [gzip(&bytes), bytes]) {
        let mut lines = TextLines::new(saved.chain(IdlePipe), 1).unwrap();
        assert!(lines.has_buffered_line());
        assert_eq!(lines.next_line().unwrap().unwrap().bytes, b"a");
        assert!(!lines.has_buffered_line());
        assert!(matches!(lines.next_line().unwrap_err().kind, TextErrorKind::Io(_)));
    }
}

/// A line at the limit is kept, a longer one is skipped alone, blank ones are counted, and the last one needs no line end.
#[test]
fn long_lines_are_skipped() {
    let text = format!("abc\r\r\n{}\n \n\u{feff}a\rb", "x".repeat(100_000));
    let mut lines = TextLines::new(text.as_bytes(), 3).unwrap();
    assert_eq!(lines.next_line().unwrap(), Some(TextLine { number: 1, bytes: b"abc" }));
    assert_eq!(lines.next_line().unwrap_err().to_string(), "line 2: the line is longer than 3 bytes");
    assert_eq!(lines.next_line().unwrap(), Some(TextLine { number: 4, bytes: b"a\rb" }));
    assert_eq!(lines.next_line().unwrap(), None);
}

/// An error names its cause and line, and endless input ends at the limit.
#[test]
fn errors_name_cause_and_line() {
    let packed = gzip(b"a\nb\n");
    for (bytes, expected) in [
        (&b"a\r\n\r\nZ\xfcrich"[..], "line 3: the text is not UTF-8"),
        (b"first\nsecond\0", "line 2: the text contains a NUL"),
        (b"\xff\xfea\0\n\0\0\xdcb\0", "line 2: invalid UTF-16LE"),
        (b"\xfe\xff\0a\0", "line 1: invalid UTF-16BE"),
        (&packed[..packed.len() - 1], "line 3: the gzip data is damaged"),
        (&gzip(&packed), "compressed twice"),
        (&gzip(&[&[b'a'; 257][..], b"ustar\0"].concat()), "tar archive"),
        (b"BZh91AY&SY", "bzip2"),
        (b"\x28\xb5\x2f\xfd", "zstd"),
    ] {
        let error = decode_text(bytes, 1_000).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert!(read_text(io::repeat(b'\r'), 100).unwrap_err().is_too_large());
}

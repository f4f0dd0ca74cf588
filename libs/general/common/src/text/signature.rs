//! Recognises, by their first bytes, the binary files that people mistake for text.

const SIGNATURES: [(&[u8], &str); 10] = [
    (b"%PDF-", "the file is a PDF document, not text"),
    (b"\x89PNG", "the file is an image, not text"),
    (b"\x28\xb5\x2f\xfd", "the file is compressed by zstd: unpack it first, or use gzip"),
    (b"\xfd7zXZ\0", "the file is compressed by xz: unpack it first, or use gzip"),
    (b"\x04\x22\x4d\x18", "the file is compressed by lz4: unpack it first, or use gzip"),
    (b"7z\xbc\xaf\x27\x1c", "the file is a 7z archive: unpack it first"),
    (b"\xd0\xcf\x11\xe0", "the file is an old workbook or document: save its table as CSV first"),
    (b"SQLite format 3\0", "the file is an SQLite database: export it as text first"),
    (b"ElfFile\0", "the file is a Windows event log (.evtx): export it as text first"),
    (b"LPKSHHRH", "the file is a systemd journal: read it with journalctl --file"),
];

/// Enough of a zip archive to see its first file's name.
const ZIP_HEAD_BYTES: usize = 100;

/// Whether `head` is the start of gzip data.
pub fn is_gzip(head: &[u8]) -> bool {
    head.starts_with(b"\x1f\x8b\x08")
}

/// What the file that starts with `head` is and what to do with it, if it has a known binary format other than gzip.
pub fn describe_binary(head: &[u8]) -> Option<&'static str> {
    let has = |offset: usize, magic: &[u8]| head.get(offset..).is_some_and(|rest| rest.starts_with(magic));
    if has(0, b"PK\x03\x04") {
        let holds = |name: &str| (0..ZIP_HEAD_BYTES).any(|offset| has(offset, name.as_bytes()));
        return Some(match ["[Content_Types].xml", "opendocument", "xl/"].into_iter().any(holds) {
            true => "the file is a workbook (.xlsx, .ods): save its table as CSV first",
            false => "the file is a zip archive: unpack it first",
        });
    }
    if has(0, b"BZh") && has(4, b"1AY&SY") {
        return Some("the file is compressed by bzip2: unpack it first, or use gzip");
    }
    if has(257, b"ustar\0") || has(257, b"ustar  \0") {
        return Some("the file is a tar archive: unpack it first");
    }
    SIGNATURES.iter().find(|(magic, _)| has(0, magic)).map(|(_, description)| *description)
}

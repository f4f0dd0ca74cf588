//! Maps file extensions to content types, and compresses the types that gain from it.

use flate2::Compression;
use flate2::write::GzEncoder;
use std::io::{self, Write};

/// Shorter files are not worth compressing.
pub(crate) const COMPRESSED_MIN: usize = 256;

const UNKNOWN: &str = "application/octet-stream";

/// Overrides for extensions where `mime_guess` lacks the registered type that browsers and players expect.
const CORRECTIONS: [(&str, &str); 15] = [
    ("cjs", "text/javascript"),
    ("ico", "image/vnd.microsoft.icon"),
    ("m3u8", "application/vnd.apple.mpegurl"),
    ("m4a", "audio/mp4"),
    ("m4s", "video/iso.segment"),
    ("map", "application/json"),
    ("mjs", "text/javascript"),
    ("otf", "font/otf"),
    ("toml", "application/toml"),
    ("ts", "video/mp2t"),
    ("usdz", "model/vnd.usdz+zip"),
    ("woff", "font/woff"),
    ("yaml", "application/yaml"),
    ("yml", "application/yaml"),
    ("zst", "application/zstd"),
];

/// The `Content-Type` of a file.
pub(crate) fn content_type_of(path: &str) -> String {
    let name = path.rsplit('/').next().unwrap_or_default();
    let end = name.rsplit_once('.').map_or("", |(_, end)| end);
    let corrected = CORRECTIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(end));
    let kind = corrected.map(|(_, kind)| *kind).or_else(|| mime_guess::from_ext(end).first_raw());
    match kind.unwrap_or(UNKNOWN) {
        text if text.starts_with("text/") => format!("{text}; charset=utf-8"),
        other => other.to_owned(),
    }
}

/// Whether the content is likely to compress.
pub(crate) fn is_compressible(kind: &str) -> bool {
    const PARTS: [&str; 8] = ["text/", "json", "xml", "yaml", "toml", "mpegurl", "wasm", "font/ttf"];
    PARTS.iter().any(|part| kind.contains(part)) || kind == "font/otf" || kind == "image/bmp"
}

pub(crate) fn gzip_compress(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(bytes)?;
    encoder.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files get the types that browsers require, whatever the extension's letter case.
    #[test]
    fn names_tell_kinds() {
        for (path, kind) in [
            ("/a.b/INDEX.HTML", "text/html; charset=utf-8"),
            ("/a.html/none", UNKNOWN),
            ("/a.js", "text/javascript; charset=utf-8"),
            ("/a.MJS", "text/javascript; charset=utf-8"),
            ("/a.vtt", "text/vtt; charset=utf-8"),
            ("/a.wasm", "application/wasm"),
            ("/a.woff2", "font/woff2"),
            ("/a.atom", "application/atom+xml"),
            ("/a.glb", "model/gltf-binary"),
        ] {
            assert_eq!(content_type_of(path), kind);
        }
        assert!(is_compressible(&content_type_of("a.svg")) && !is_compressible(&content_type_of("a.png")));
    }
}

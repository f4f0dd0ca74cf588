//! Local input of the `schedule` commands: text files and the working directory.

use common::text::read_bytes;
use service_cli::Failure;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The longest crontab or job description, in bytes.
const TEXT_BYTES_MAX: usize = 16 << 20;

/// The text of a file, or of the standard input for `None`.
pub(super) fn read_text(file: Option<&Path>) -> Result<String, Failure> {
    let text = match file {
        Some(file) => std::fs::File::open(file).map_err(|error| error.to_string()).and_then(decode_text),
        None => decode_text(std::io::stdin()),
    };
    let source = file.map_or_else(|| "the standard input".to_owned(), |file| file.display().to_string());
    text.map_err(|why| Failure::Failed(format!("cannot read {source}: {why}")))
}

fn decode_text(source: impl Read) -> Result<String, String> {
    let bytes = read_bytes(source, TEXT_BYTES_MAX).map_err(|error| error.to_string())?;
    let (text, has_errors) = (String::from_utf8_lossy(&bytes), str::from_utf8(&bytes).is_err());
    // Old crontabs have harmless Latin-1 names in their comments.
    let is_damaged = |line: &str| line.contains('\u{fffd}') && !line.trim_start().starts_with('#');
    if let Some(index) = text.lines().position(is_damaged).filter(|_| has_errors) {
        return Err(format!("line {} is not UTF-8; save the file in that encoding", index + 1));
    }
    if let Some(index) = text.lines().position(|line| line.contains('\0')) {
        return Err(format!("line {} contains NUL bytes; save it as text in UTF-8", index + 1));
    }
    Ok(text.into_owned())
}

/// `given` as an absolute path, or else the current directory.
pub(super) fn resolve_directory(given: Option<&Path>) -> Result<PathBuf, Failure> {
    let absolute = given.map_or_else(std::env::current_dir, std::path::absolute);
    absolute.map_err(|error| {
        Failure::Failed(format!("cannot determine the working directory; use --directory: {error}"))
    })
}

/// A directory as a schedule stores it.
pub(super) fn directory_text(directory: &Path) -> Result<String, Failure> {
    let text = directory.to_str().map(str::to_owned);
    text.ok_or_else(|| {
        Failure::Failed(format!(
            "the directory's name is not UTF-8; use --directory: {}",
            directory.display()
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All Unicode encodings decode to the same text; invalid bytes outside comments are reported with their line.
    #[test]
    fn encodings_are_decoded_or_named() {
        let decode_text = |bytes: &[u8]| decode_text(bytes);
        let text = "@daily echo grüß\n";
        for marked in [text.to_owned(), format!("\u{feff}{text}")] {
            let utf16 =
                |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            for bytes in [marked.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode_text(&bytes).unwrap(), text);
            }
        }
        assert!(decode_text(b"# J\xf6rg\n@daily true\n").unwrap().ends_with("true\n"));
        assert!(decode_text(b"# J\xf6rg\n@daily echo \xf6\n").unwrap_err().contains("line 2 is not UTF-8"));
    }
}

//! Samples lines from the whole input to choose the reducers' ranges.

use super::file::InputFile;
use crate::engine::error::Error;
use crate::engine::format::open_text;
use crate::engine::source::InputOpener;
use std::io::Read;

/// The number of sample positions, and the bytes and lines read at each.
const SAMPLE_POSITIONS: u64 = 256;
const SAMPLE_BYTES: u64 = 32 << 10;
const LINES_MAX: usize = 16;

/// Sampled lines are truncated: a split point need not be a whole line.
const LINE_BYTES_MAX: usize = 64;

/// Samples the files at deterministic positions.
pub(crate) fn sample_lines(opener: &InputOpener, files: &[InputFile]) -> Result<Vec<Vec<u8>>, Error> {
    let total: u64 = files.iter().map(|file| file.bytes).sum();
    let step = (total / SAMPLE_POSITIONS).max(1);
    let (mut lines, mut next, mut before) = (Vec::new(), 0, 0);
    for file in files {
        while next < before + file.bytes {
            sample_at(opener, file, next - before, &mut lines)?;
            // A compressed or decoded file is sampled only at its start.
            next =
                if file.format.is_splittable() { next + step.max(SAMPLE_BYTES) } else { before + file.bytes };
        }
        before += file.bytes;
    }
    Ok(lines)
}

fn sample_at(opener: &InputOpener, file: &InputFile, at: u64, lines: &mut Vec<Vec<u8>>) -> Result<(), Error> {
    let start = if file.format.is_splittable() { at } else { 0 };
    let source = opener.open(&file.path, file.version.as_ref(), start)?;
    let mut text = Vec::new();
    if !file.format.is_splittable() {
        // The map task that reads the whole file reports any errors.
        drop(open_text(source, &file.path)?.take(SAMPLE_BYTES).read_to_end(&mut text));
    } else {
        source.take(SAMPLE_BYTES).read_to_end(&mut text).map_err(Error::with_path(&file.path))?;
    }
    let is_amid = usize::from(at > 0);
    // The last line may be partial, which is fine for a split point.
    for line in text.split(|byte| *byte == b'\n').skip(is_amid).take(LINES_MAX) {
        lines.push(line[..line.len().min(LINE_BYTES_MAX)].to_vec());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::btree::CollectBTree;

    /// Lines are taken from the whole file, whatever its length.
    #[test]
    fn samples_are_from_everywhere() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("numbers");
        let text: String = (0..1_500_000).map(|number| format!("{number:07}\n")).collect();
        std::fs::write(&path, &text).unwrap();
        let files = [InputFile { path, version: None, bytes: text.len() as u64, format: Default::default() }];
        let lines = sample_lines(&InputOpener::default(), &files).unwrap();
        assert!((1_000..10_000).contains(&lines.len()), "{}", lines.len());
        let tenths: std::collections::BTreeSet<u8> = lines.iter().map(|line| line[1]).collect_set();
        assert_eq!(tenths.len(), 10);
        assert!(sample_lines(&InputOpener::default(), &[]).unwrap().is_empty());
    }
}

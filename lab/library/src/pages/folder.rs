//! Reads a folder of pages. The build script compiles this file too, so it may use only `std`.

use std::path::Path;
use std::{fs, io};

/// Each page's file name without `.md` and its Markdown, ordered by name.
pub(super) fn read_pages(folder: &Path) -> io::Result<Vec<(String, String)>> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if let Some(name) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".md")) {
            pages.push((name.to_owned(), fs::read_to_string(&path)?));
        }
    }
    pages.sort_unstable();
    Ok(pages)
}

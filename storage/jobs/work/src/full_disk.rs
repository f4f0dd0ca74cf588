//! Names the directory in the reason of an attempt that failed on a full disk: a write to an open file reports no path.

use std::path::Path;

/// The system's messages for `ENOSPC` and `EDQUOT`. A reason is already text when its directory becomes known.
const FULL_DISK_ERRORS: [&str; 2] = ["No space left on device", "quota exceeded"];

/// `why`, with `directory` added if it reports a full disk and names no path.
pub fn add_full_disk_path(why: String, directory: &Path) -> String {
    let is_unnamed = FULL_DISK_ERRORS.iter().any(|error| why.contains(error)) && !why.contains('/');
    if is_unnamed { format!("disk is full at {}: {why}", directory.display()) } else { why }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A full disk is named once, by the innermost caller that knows its directory; other reasons stay as they are.
    #[test]
    fn a_full_disk_is_named_once() {
        let full = std::fs::write("/dev/full", "x").expect_err("it is always full").to_string();
        let named = add_full_disk_path(full, Path::new("/output"));
        assert!(named.starts_with("disk is full at /output: "), "{named}");
        assert_eq!(add_full_disk_path(named.clone(), Path::new("/worker")), named);
        assert_eq!(add_full_disk_path("ended with code 3".into(), Path::new("/worker")), "ended with code 3");
    }
}

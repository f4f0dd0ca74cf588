//! Paths of files.

use std::path::Path;

/// The folder that holds `path`; `.` for a bare name.
pub fn parent_folder(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Refuses what scp, rsync, restic and rclone take for another machine: a colon before the first slash, unless it is part of a
/// time of day. The error omits what follows the machine's name, which may be a password.
pub fn check_local_path(path: &Path) -> Result<(), String> {
    let text = path.to_string_lossy();
    let first = text.split('/').next().unwrap_or_default();
    let is_clock = |(colon, _): (usize, &str)| {
        let digits_before = first[..colon].bytes().rev().take_while(u8::is_ascii_digit).count();
        let digits_after = first[colon + 1..].bytes().take_while(u8::is_ascii_digit).count();
        digits_before > 0 && digits_after == 2 && !first.contains('@')
    };
    if first.match_indices(':').all(is_clock) {
        return Ok(());
    }
    let remote = first.split([':', ',']).find(|part| !part.is_empty()).unwrap_or_default();
    Err(format!("{remote}: names another machine or store; for a path on this machine, begin with ./"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another program's name for a remote folder is refused by name, and a name with a time of day is local.
    #[test]
    fn remote_names_are_not_paths() {
        for (text, remote) in [
            ("root@nas:backups", "root@nas"),
            ("root@10.0.0.5:22/backups", "root@10.0.0.5"),
            ("nas1:2027", "nas1"),
            ("nas:/srv/backups", "nas"),
            ("b2:bucket:path", "b2"),
            (":s3,secret_access_key=hidden:bucket", "s3"),
            ("gs://bucket", "gs"),
        ] {
            let error = check_local_path(Path::new(text)).expect_err(text);
            assert!(error.starts_with(&format!("{remote}: names another")), "{error}");
        }
        for text in
            ["-", "backups", "./nas:backups", "/srv/a:b", "a/b:c", "3:00", "db-2027-01-04T03:00:00+01:00"]
        {
            assert_eq!(check_local_path(Path::new(text)), Ok(()), "{text}");
        }
    }
}

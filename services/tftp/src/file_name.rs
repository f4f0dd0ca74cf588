//! Maps the file name in a request to a key in the served bucket.

use crate::error::TransferError;
use crate::packet::ErrorCode;

/// The key for `file_name`. Boot loaders send absolute names, and Windows' send backslashes, so both kinds of slash separate
/// folders, and empty folders and `.` are dropped.
pub(crate) fn key_for_file_name(file_name: &[u8]) -> Result<String, TransferError> {
    let invalid = |why| TransferError::refused(ErrorCode::AccessViolation, why);
    let name = std::str::from_utf8(file_name).map_err(|_| invalid("file name is not UTF-8"))?;
    let parts: Vec<&str> = name.split(['/', '\\']).filter(|part| !matches!(*part, "" | ".")).collect();
    match parts.as_slice() {
        [] => Err(invalid("file name is empty")),
        parts if parts.contains(&"..") => Err(invalid("file name contains ..")),
        parts => Ok(parts.join("/")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The spellings of boot loaders name one key, and no name leaves the bucket.
    #[test]
    fn spellings_name_one_key() {
        for name in ["boot/x64/a.efi", "/boot//x64/./a.efi", r"\boot\x64\a.efi"] {
            assert_eq!(key_for_file_name(name.as_bytes()).unwrap(), "boot/x64/a.efi");
        }
        for name in [&b""[..], b"/", b"../other/a", br"a\..\b", b"\xff"] {
            key_for_file_name(name).unwrap_err();
        }
    }
}

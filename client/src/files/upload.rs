//! An upload in parts, and which of them an earlier run has stored.

use super::request::FileContent;
use common::hex;
use serde::Deserialize;
use std::collections::BTreeSet;

/// An upload, as the cluster had it when it was opened.
#[derive(Clone, Debug, Deserialize)]
pub struct Upload {
    /// Names the upload in requests.
    pub id: String,
    /// The file's length in bytes.
    pub size: u64,
    /// Whether the file has its name, so that nothing is left to do.
    pub completed: bool,
    parts: BTreeSet<StoredPart>,
}

/// A part to send.
#[derive(Clone, Debug)]
pub struct UploadPart {
    /// The position of its first byte in the file.
    pub offset: u64,
    /// Its bytes.
    pub content: FileContent,
    /// The node refuses bytes that have another digest.
    pub sha256: [u8; 32],
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct StoredPart {
    offset: u64,
    length: u64,
    sha256: String,
}

impl Upload {
    /// Whether `part` is stored with the same bytes, and need not be sent again.
    pub fn has_part(&self, part: &UploadPart) -> bool {
        let sha256 = hex::encode(&part.sha256);
        self.parts.contains(&StoredPart { offset: part.offset, length: part.content.size(), sha256 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A part is skipped only if its offset, length and digest all match.
    #[test]
    fn only_an_identical_part_is_stored() {
        let parts = json!([{ "offset": 4, "length": 2, "sha256": "07".repeat(32) }]);
        let upload = json!({ "id": "u", "size": 6, "completed": false, "parts": parts });
        let upload: Upload = serde_json::from_value(upload).unwrap();
        for (offset, text, digest, expected) in
            [(4, "ab", 7, true), (0, "ab", 7, false), (4, "a", 7, false), (4, "ab", 8, false)]
        {
            let part = UploadPart { offset, content: FileContent::Memory(text.into()), sha256: [digest; 32] };
            assert_eq!(upload.has_part(&part), expected, "{part:?}");
        }
    }
}

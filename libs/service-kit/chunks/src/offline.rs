//! Reads chunks from the folders of stopped nodes, and never writes there.

use crate::blob::{Blob, ChunkId};
use crate::format::{BLOCK_BYTES, ChunkHeader, HEADER_BYTES};
use crate::store::path_of;
use bytes::Bytes;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// A chunk of `blob`, put together from the intact blocks of its copies in `folders`; `None` if these do not suffice. Blocks.
///
/// # Errors
/// If this user may not read a folder.
pub fn read_chunk_offline(folders: &[PathBuf], blob: Blob, number: u32) -> io::Result<Option<Bytes>> {
    let (chunk, range) = (ChunkId { blob: blob.id, number }, blob.chunk_range(number));
    let mut copies = Vec::new();
    for path in folders.iter().map(|folder| folder.join(path_of(chunk))) {
        match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display())));
            }
            opened => copies.extend(opened.ok()),
        }
    }
    let Some(header) = copies.iter().filter_map(read_header).find(|header| header.chunk == chunk) else {
        return Ok(None);
    };
    let mut data = vec![0; (range.end - range.start) as usize];
    let is_whole = data.chunks_mut(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES)).all(|(block, start)| {
        copies.iter().any(|copy| {
            copy.read_exact_at(block, (HEADER_BYTES + start) as u64).is_ok()
                && header.verify(start, start + BLOCK_BYTES, block).is_ok()
        })
    });
    Ok(is_whole.then(|| data.into()))
}

fn read_header(copy: &File) -> Option<ChunkHeader> {
    let mut header = [0; HEADER_BYTES];
    copy.read_exact_at(&mut header, 0).ok()?;
    ChunkHeader::decode(&header).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob::BlobId;
    use crate::format::SpaceIncarnation;

    /// Copies that are damaged in different places yield the chunk together, and none does alone.
    #[test]
    fn damaged_copies_complement_each_other() {
        let (root, data) = (tempfile::tempdir().unwrap(), vec![7; BLOCK_BYTES + 9]);
        let blob = Blob { id: BlobId::new(1, 2), length: data.len() as u64 };
        let chunk = ChunkId { blob: blob.id, number: 0 };
        let folders = [0, HEADER_BYTES, HEADER_BYTES + BLOCK_BYTES].map(|damaged| {
            let folder = root.path().join(damaged.to_string());
            let mut file =
                [ChunkHeader::new(chunk, SpaceIncarnation(1), &data).encode(), data.clone()].concat();
            file[damaged] ^= 1;
            std::fs::create_dir_all(folder.join(chunk.slot().to_string())).unwrap();
            std::fs::write(folder.join(path_of(chunk)), file).unwrap();
            folder
        });
        assert!(folders.chunks(1).all(|one| read_chunk_offline(one, blob, 0).unwrap().is_none()));
        assert!(folders.windows(2).all(|two| read_chunk_offline(two, blob, 0).unwrap().unwrap() == data));
    }
}

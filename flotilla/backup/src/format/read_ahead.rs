//! Reads a stream on a thread of its own, a bounded distance ahead of the caller.

use bytes::{Buf, Bytes};
use std::io::{self, Read};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

const BLOCK_BYTES: usize = 256 << 10;

/// See the module. Dropping it waits for the block that is being read.
pub(super) struct ReadAheadReader {
    unread: Bytes,
    has_ended: bool,
    /// An empty block marks the end. Dropped before the thread is joined, which it thereby stops.
    blocks: Receiver<io::Result<Bytes>>,
    _thread: ThreadJoinGuard,
}

/// A thread that reads from a bucket must not outlive the runtime.
struct ThreadJoinGuard(Option<JoinHandle<()>>);

impl ReadAheadReader {
    pub(super) fn start(source: Box<dyn Read + Send>, ahead_bytes: usize) -> io::Result<Self> {
        let (sender, blocks) = sync_channel(ahead_bytes / BLOCK_BYTES);
        let thread = thread::Builder::new()
            .name("read-ahead".to_owned())
            .spawn(move || send_blocks(source, &sender))?;
        Ok(Self { unread: Bytes::new(), has_ended: false, blocks, _thread: ThreadJoinGuard(Some(thread)) })
    }
}

fn send_blocks(mut source: Box<dyn Read + Send>, sender: &SyncSender<io::Result<Bytes>>) {
    loop {
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        let result = Read::take(&mut source, BLOCK_BYTES as u64).read_to_end(&mut block);
        let is_last = result.is_err() || block.is_empty();
        if sender.send(result.map(|_| Bytes::from(block))).is_err() || is_last {
            return;
        }
    }
}

impl Read for ReadAheadReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && !self.has_ended {
            self.unread = self.blocks.recv().map_err(|_| io::Error::other("its reader has stopped"))??;
            self.has_ended = self.unread.is_empty();
        }
        let count = into.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut into[..count]);
        Ok(count)
    }
}

impl Drop for ThreadJoinGuard {
    fn drop(&mut self) {
        if let Some(Err(panic)) = self.0.take().map(JoinHandle::join)
            && !thread::panicking()
        {
            std::panic::resume_unwind(panic);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Streams of any length arrive whole, and an endless one stops with its reader.
    #[test]
    fn streams_arrive_whole() {
        for length in [0, 1, BLOCK_BYTES, 3 * BLOCK_BYTES + 1] {
            let (bytes, mut read) = (Vec::from_iter((0..length).map(|at| (at % 251) as u8)), Vec::new());
            let source = Box::new(io::Cursor::new(bytes.clone()));
            ReadAheadReader::start(source, BLOCK_BYTES).unwrap().read_to_end(&mut read).unwrap();
            assert!(read == bytes, "{length}");
        }
        drop(ReadAheadReader::start(Box::new(io::repeat(7)), BLOCK_BYTES).unwrap());
    }
}

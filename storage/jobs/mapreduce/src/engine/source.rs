//! Opens input for the engine's blocking threads: a file of the worker's machine, or one version of a cluster's file, which is
//! fetched range by range.

use super::cancel::CancelToken;
use super::error::Error;
use bytes::{Buf, Bytes};
use client::files::{FileClient, FileVersion};
use service_work_engine::is_permanent;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use tokio::runtime::Handle;

/// The first range is short, because detecting a format or sampling needs no more. Ranges grow up to the size of the chunks in
/// which nodes store a file.
const RANGE_BYTES_MIN: u64 = 64 << 10;
const RANGE_BYTES_MAX: u64 = 4 << 20;

/// How often a thread that waits for a range checks whether its attempt was cancelled.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Opens an attempt's input. The default opens only local files.
#[derive(Clone, Debug, Default)]
pub(crate) struct InputOpener {
    cluster: Option<(FileClient, Handle)>,
    stop: CancelToken,
}

/// Reads one version of a cluster's file.
struct ClusterFileReader {
    files: FileClient,
    runtime: Handle,
    stop: CancelToken,
    file: FileVersion,
    /// Where the next range starts; `buffer` ends there.
    offset: u64,
    range_bytes: u64,
    buffer: Bytes,
}

impl InputOpener {
    pub(crate) fn new(files: FileClient, runtime: Handle, stop: CancelToken) -> Self {
        Self { cluster: Some((files, runtime)), stop }
    }

    /// Reads from the offset `at`: the cluster's file `version` if that is given, or else the local file `path`.
    pub(crate) fn open(
        &self,
        path: &Path,
        version: Option<&FileVersion>,
        at: u64,
    ) -> Result<Box<dyn Read>, Error> {
        let Some(file) = version.cloned() else {
            let mut file = File::open(path).map_err(Error::with_path(path))?;
            file.seek(SeekFrom::Start(at)).map_err(Error::with_path(path))?;
            return Ok(Box::new(file));
        };
        let (files, runtime) = self.cluster.clone().expect("an attempt's opener reaches the cluster");
        Ok(Box::new(ClusterFileReader {
            files,
            runtime,
            stop: self.stop.clone(),
            file,
            offset: at,
            range_bytes: RANGE_BYTES_MIN,
            buffer: Bytes::new(),
        }))
    }
}

impl ClusterFileReader {
    fn fetch_next_range(&mut self) -> Result<(), Error> {
        let chunk_end = (self.offset / RANGE_BYTES_MAX + 1) * RANGE_BYTES_MAX;
        let range = self.offset..chunk_end.min(self.offset + self.range_bytes);
        let (files, file, (sender, receiver)) = (self.files.clone(), self.file.clone(), mpsc::channel());
        // `block_on` would panic if the runtime shut down meanwhile.
        let request = self.runtime.spawn(async move { drop(sender.send(files.read(&file, range).await)) });
        let response = loop {
            match receiver.recv_timeout(CANCEL_POLL_INTERVAL) {
                Ok(response) => break response,
                Err(RecvTimeoutError::Timeout) => {
                    self.stop.check_cancelled().inspect_err(|_| request.abort())?
                }
                Err(RecvTimeoutError::Disconnected) => return Err(Error::Cancelled),
            }
        };
        let url = self.file.url();
        self.buffer = match response {
            Ok(Some(bytes)) => bytes,
            Ok(None) => {
                let why =
                    format!("an input file was overwritten or deleted after the job was submitted: {url}");
                return Err(Error::Permanent(why));
            }
            Err(error) if is_permanent(&error) => return Err(Error::Permanent(format!("{url}: {error}"))),
            Err(error) => return Err(Error::Retryable(format!("{url}: {error}"))),
        };
        self.offset += self.buffer.len() as u64;
        self.range_bytes = (self.range_bytes * 16).min(RANGE_BYTES_MAX);
        Ok(())
    }
}

impl Read for ClusterFileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.buffer.is_empty() && self.offset < self.file.size {
            self.fetch_next_range().map_err(io::Error::other)?;
        }
        let count = self.buffer.len().min(buffer.len());
        self.buffer.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

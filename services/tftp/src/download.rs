//! Drives a read: feeds a [`FileSender`] from one version of a file, and connects it to the transfer's port.

use crate::error::TransferError;
use crate::netascii::{TransferMode, encode_netascii};
use crate::options::TransferOptions;
use crate::packet::{Packet, TransferRequest};
use crate::sender::FileSender;
use crate::transfer_port::{PortEvent, TransferPort};
use bytes::{Buf, BytesMut};
use futures_util::TryStreamExt;
use service_objects::{Object, ObjectPath, Objects};

/// A file is read in pieces of this size, without readahead: clients are slow and many.
const PIECE_BYTES: u64 = 1 << 20;

/// Sends the file at `path` until the client has acknowledged all of it.
pub(crate) async fn send_file(
    objects: &Objects,
    path: &ObjectPath,
    request: &TransferRequest<'_>,
    mode: TransferMode,
    port: &mut TransferPort<'_>,
) -> Result<(), TransferError> {
    let object = objects.get(path).await?;
    // The length in netascii is unknown until the file is read, and curl rejects a length of 0.
    let size = Some(object.info.size).filter(|size| mode == TransferMode::Octet && *size > 0);
    let options = TransferOptions::negotiate(request, size);
    let mut sender = FileSender::new(&options);
    let mut file = FileReader { objects, object, mode, offset: 0, buffer: BytesMut::new() };
    while !sender.is_done() {
        while sender.needs_block() {
            file.fill_buffer(options.block_bytes).await?;
            let length = file.buffer.len().min(options.block_bytes);
            sender.push_block(&file.buffer[..length]);
            file.buffer.advance(length);
        }
        while let Some(packet) = sender.next_packet() {
            port.send(&packet).await?;
            port.start_timer(options.reply_timeout(sender.is_confirmed()));
        }
        match port.next_event().await? {
            PortEvent::Packet(Packet::Ack { block }) => sender.on_ack(block),
            PortEvent::Packet(_) => {}
            PortEvent::DuplicateRequest => sender.on_duplicate_request(),
            PortEvent::Timeout => sender.on_timeout().then_some(()).ok_or(TransferError::TimedOut)?,
        }
    }
    Ok(())
}

/// A file's bytes as they go on the wire.
struct FileReader<'a> {
    objects: &'a Objects,
    object: Object,
    mode: TransferMode,
    /// Where the next piece starts in the stored file.
    offset: u64,
    buffer: BytesMut,
}

impl FileReader<'_> {
    /// Reads until the buffer holds `bytes`, or the file ends.
    async fn fill_buffer(&mut self, bytes: usize) -> Result<(), TransferError> {
        while self.buffer.len() < bytes && self.offset < self.object.info.size {
            let mut pieces = self.objects.read(&self.object, self.offset..self.offset + PIECE_BYTES);
            while let Some(piece) = pieces.try_next().await? {
                match self.mode {
                    TransferMode::Octet => self.buffer.extend_from_slice(&piece),
                    TransferMode::Netascii => self.buffer.extend_from_slice(&encode_netascii(&piece)),
                }
            }
            self.offset += PIECE_BYTES;
        }
        Ok(())
    }
}

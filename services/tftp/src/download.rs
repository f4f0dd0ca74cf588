//! Drives a read: feeds a [`FileSender`] from one version of a file, and connects it to the transfer's port.

use crate::error::TransferError;
use crate::netascii::{TransferMode, encode_netascii};
use crate::options::TransferOptions;
use crate::packet::{Packet, TransferRequest};
use crate::sender::FileSender;
use crate::transfer_port::{PortEvent, TransferPort};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::TryStreamExt;
use service_host::MemoryClass;
use service_objects::{ByteStream, Error, ObjectPath, Objects};

/// The blocks in memory beside the window: [`FileReader`]'s buffer, which netascii may double.
const BUFFER_BLOCKS: usize = 4;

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
    let account = objects.memory_account("tftp windows", MemoryClass::Read);
    let _memory = account
        .reserve((options.window_blocks + BUFFER_BLOCKS) * options.block_bytes)
        .await
        .map_err(Error::from)?;
    let pieces = objects.download(&object, 0..object.info.size).await?;
    drop(object);
    let mut file = FileReader { pieces, piece: None, mode, buffer: BytesMut::new() };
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
struct FileReader {
    pieces: ByteStream,
    /// The unread rest of a piece. An empty one would keep the next from coming.
    piece: Option<Bytes>,
    mode: TransferMode,
    buffer: BytesMut,
}

impl FileReader {
    /// Reads until the buffer holds `bytes`, or the file ends.
    async fn fill_buffer(&mut self, bytes: usize) -> Result<(), TransferError> {
        while self.buffer.len() < bytes {
            if self.piece.is_none() {
                self.piece = self.pieces.try_next().await?;
            }
            let Some(mut piece) = self.piece.take() else { break };
            let part = piece.split_to(piece.len().min(bytes - self.buffer.len()));
            match self.mode {
                TransferMode::Octet => self.buffer.extend_from_slice(&part),
                TransferMode::Netascii => self.buffer.extend_from_slice(&encode_netascii(&part)),
            }
            self.piece = Some(piece).filter(|rest| !rest.is_empty());
        }
        Ok(())
    }
}

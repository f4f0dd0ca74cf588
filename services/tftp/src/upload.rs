//! Drives a write: stages what a [`FileReceiver`] accepts, and commits the file after its last block. A transfer that ends
//! earlier leaves nothing behind.

use crate::error::TransferError;
use crate::netascii::{NetasciiDecoder, TransferMode};
use crate::options::{TransferOptions, requested_size};
use crate::packet::{ErrorCode, Packet, TransferRequest};
use crate::receiver::{BlockKind, FileReceiver};
use crate::transfer_port::{PortEvent, TransferPort};
use service_objects::{Attributes, Condition, Hashes, ObjectPath, ObjectWriter, Objects};
use std::time::Duration;

/// Blocks are gathered to this size before they are staged.
const PIECE_BYTES: usize = 256 << 10;

/// How long the port stays open after the last acknowledgement. Common clients repeat a block after 5 s.
const DALLY_TIME: Duration = Duration::from_secs(6);

/// Receives the file at `path` and commits it. The receiver then owes the last acknowledgement.
pub(crate) async fn receive_file(
    objects: &Objects,
    path: &ObjectPath,
    request: &TransferRequest<'_>,
    mode: TransferMode,
    port: &mut TransferPort<'_>,
) -> Result<FileReceiver, TransferError> {
    let options = TransferOptions::negotiate(request, requested_size(request));
    // Clients state 0 if they do not know the size, and disagree on what it counts in netascii.
    let size = requested_size(request).filter(|size| mode == TransferMode::Octet && *size > 0);
    let mut writer = objects.stage(path, size, Hashes::Md5AndSha256).await?;
    let mut receiver = receive_blocks(&mut writer, &options, mode, port).await?;
    if size.is_some_and(|size| size != writer.size()) {
        return Err(TransferError::refused(ErrorCode::IllegalOperation, "file size differs from tsize"));
    }
    let staged = writer.finish().await?;
    objects
        .clone()
        .with_bucket_creation()
        .put(path, staged, Attributes::default(), &Condition::default())
        .await?;
    receiver.on_committed();
    Ok(receiver)
}

/// Acknowledges the last block, and again if the client repeats it (RFC 1350, section 6).
pub(crate) async fn repeat_last_ack(
    mut receiver: FileReceiver,
    port: &mut TransferPort<'_>,
) -> Result<(), TransferError> {
    // The client may write the same file again at once, from the same port.
    port.unregister();
    port.start_timer(DALLY_TIME);
    loop {
        if let Some(packet) = receiver.next_packet() {
            port.send(&packet).await?;
        }
        match port.next_event().await? {
            PortEvent::Packet(Packet::Data { block, bytes }) => {
                receiver.on_data(block, bytes.len());
            }
            PortEvent::Packet(_) | PortEvent::DuplicateRequest => {}
            PortEvent::Timeout => return Ok(()),
        }
    }
}

/// Writes blocks to `writer`, up to the last.
async fn receive_blocks(
    writer: &mut ObjectWriter,
    options: &TransferOptions,
    mode: TransferMode,
    port: &mut TransferPort<'_>,
) -> Result<FileReceiver, TransferError> {
    let (mut receiver, mut decoder, mut piece) =
        (FileReceiver::new(options), NetasciiDecoder::default(), Vec::new());
    port.expect_blocks_of(options.block_bytes);
    loop {
        if let Some(packet) = receiver.next_packet() {
            port.send(&packet).await?;
            port.start_timer(options.reply_timeout(receiver.is_confirmed()));
        }
        let (kind, bytes) = match port.next_event().await? {
            PortEvent::Packet(Packet::Data { block, bytes }) => (receiver.on_data(block, bytes.len()), bytes),
            PortEvent::Packet(_) => continue,
            PortEvent::DuplicateRequest => {
                receiver.on_duplicate_request();
                continue;
            }
            PortEvent::Timeout if receiver.on_timeout() => continue,
            PortEvent::Timeout => return Err(TransferError::TimedOut),
        };
        let is_last = match kind {
            BlockKind::Next | BlockKind::Last => kind == BlockKind::Last,
            BlockKind::Unexpected => continue,
            BlockKind::Oversized => {
                return Err(TransferError::refused(ErrorCode::IllegalOperation, "block is too long"));
            }
        };
        match mode {
            TransferMode::Octet => piece.extend_from_slice(bytes),
            TransferMode::Netascii => decoder.decode(bytes, is_last, &mut piece),
        }
        if is_last || piece.len() >= PIECE_BYTES {
            writer.write(std::mem::take(&mut piece).into()).await?;
        }
        if is_last {
            return Ok(receiver);
        }
        port.start_timer(options.timeout);
    }
}

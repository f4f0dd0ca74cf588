//! Checks a request that arrives at the listener, and runs its transfer.

use crate::download::send_file;
use crate::error::TransferError;
use crate::file_name::key_for_file_name;
use crate::netascii::TransferMode;
use crate::packet::{ErrorCode, Packet, TransferRequest};
use crate::settings::{BUCKET, BucketName, Switch, WRITABLE};
use crate::transfer_port::{TransferPort, TransferTable};
use crate::upload::{receive_file, repeat_last_ack};
use service_host::{Caller, Datagram, Host, Right, StreamQuota, StreamQuotaKey};
use service_objects::{ObjectPath, Objects};
use std::sync::Arc;

/// The most writes at once on a node. Their senders are unknown, so they get only a part of the memory for uploads.
const WRITES_MAX: usize = 8;

/// An address may have this many writes per free one, so at most six.
const WRITES_PER_FREE_WRITE: usize = 3;

/// The state that a node's transfers share.
pub(crate) struct TftpServer {
    bucket: String,
    is_writable: bool,
    transfers: TransferTable,
    writes: Arc<StreamQuota>,
}

impl TftpServer {
    pub(crate) fn new(host: &Host) -> Self {
        let (BucketName(bucket), Switch(is_writable)) =
            (host.custom_setting(&BUCKET), host.custom_setting(&WRITABLE));
        let writes = StreamQuota::with_refusals(
            "tftp writes",
            WRITES_MAX,
            WRITES_PER_FREE_WRITE,
            host.refusals(),
            "spread the uploads over more nodes",
        );
        Self { bucket, is_writable, transfers: TransferTable::default(), writes }
    }

    /// Serves the transfer that `datagram` requests, to its end. Anything but a request gets no answer.
    pub(crate) async fn serve_request(&self, host: &Host, datagram: &Datagram) -> Result<(), TransferError> {
        let Some(Packet::Request(request)) = Packet::parse(&datagram.bytes) else { return Ok(()) };
        let Some(registration) = self.transfers.register(datagram) else { return Ok(()) };
        let mut port = TransferPort::open(host, datagram, registration).await?;
        let outcome = self.run_transfer(host, datagram, &request, &mut port).await;
        if let Some(packet) = outcome.as_ref().err().and_then(TransferError::to_packet) {
            port.send(&packet).await?;
        }
        outcome
    }

    async fn run_transfer(
        &self,
        host: &Host,
        datagram: &Datagram,
        request: &TransferRequest<'_>,
        port: &mut TransferPort<'_>,
    ) -> Result<(), TransferError> {
        let mode = TransferMode::parse(request.mode)
            .ok_or(TransferError::refused(ErrorCode::IllegalOperation, "mode must be octet or netascii"))?;
        let path = ObjectPath::new(&self.bucket, &key_for_file_name(request.file_name)?)?;
        let right = if request.is_write { Right::Write } else { Right::Read };
        let denied = |_| TransferError::refused(ErrorCode::AccessViolation, "access denied");
        datagram.caller.may_access_file(right, &path.to_string()).map_err(denied)?;
        let objects = Objects::of(host)?.with_caller(&datagram.caller);
        if !request.is_write {
            return send_file(&objects, &path, request, mode, port).await;
        }
        if !self.is_writable {
            return Err(TransferError::refused(ErrorCode::AccessViolation, "server is read-only"));
        }
        let busy = |_| TransferError::refused(ErrorCode::Other, "too many writes; try again");
        let sender = StreamQuotaKey::new(&Caller::Nobody, Some(datagram.peer.ip()), false);
        let permit = self.writes.acquire_stream(sender).map_err(busy)?;
        let receiver = receive_file(&objects, &path, request, mode, port).await?;
        drop(permit);
        repeat_last_ack(receiver, port).await
    }
}

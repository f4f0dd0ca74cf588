//! Why a transfer ended early, split by whether the client is told.

use crate::packet::{ErrorCode, encode_error};
use bytes::Bytes;
use proto::ErrorClass;
use service_objects::Error::{InvalidKey, KeyTooLong, NoSuchBucket, NoSuchKey, Store, TooLarge};
use std::io;

#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    /// The client is told `message`. It is short and fixed, because the client's address may be forged.
    #[error("{message}")]
    Refused { code: ErrorCode, message: &'static str },
    /// The cluster failed or refused. A write may have taken effect if its last block had arrived.
    #[error(transparent)]
    Storage(#[from] service_objects::Error),
    /// The client sent an error. Boot loaders do so routinely, after they have asked for a file's size.
    #[error("the client ended the transfer")]
    Aborted,
    #[error("the client stopped answering")]
    TimedOut,
    #[error(transparent)]
    Socket(#[from] io::Error),
}

impl TransferError {
    pub(crate) fn refused(code: ErrorCode, message: &'static str) -> Self {
        Self::Refused { code, message }
    }

    /// The packet that tells the client, if one does.
    pub(crate) fn to_packet(&self) -> Option<Bytes> {
        let (code, message) = match self {
            Self::Refused { code, message } => (*code, *message),
            Self::Storage(NoSuchKey | NoSuchBucket) => (ErrorCode::NotFound, "file not found"),
            Self::Storage(InvalidKey | KeyTooLong) => (ErrorCode::AccessViolation, "invalid file name"),
            Self::Storage(TooLarge { .. }) => (ErrorCode::DiskFull, "file is too large"),
            Self::Storage(Store(error)) if error.code.class() == ErrorClass::StorageFull => {
                (ErrorCode::DiskFull, "disk is full")
            }
            Self::Storage(Store(error)) if error.code.class() == ErrorClass::Overloaded => {
                (ErrorCode::Other, "server is busy; try again")
            }
            Self::Storage(_) => (ErrorCode::Other, "storage failed; try again"),
            Self::Aborted | Self::TimedOut | Self::Socket(_) => return None,
        };
        Some(encode_error(code, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each of the store's codes keeps its packet.
    #[test]
    fn errors_of_codes() {
        let convert = |code| TransferError::Storage(Store(proto::Error::new(code, ""))).to_packet().unwrap();
        let rows = [
            ("insufficient_storage", encode_error(ErrorCode::DiskFull, "disk is full")),
            ("overloaded", encode_error(ErrorCode::Other, "server is busy; try again")),
        ];
        test_support::assert_code_table(
            convert,
            &rows,
            encode_error(ErrorCode::Other, "storage failed; try again"),
        );
    }
}

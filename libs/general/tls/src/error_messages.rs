//! Translates TLS protocol errors into messages that point operators to the misconfiguration.

use rustls::{AlertDescription as Alert, CertificateError, Error};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that translates TLS errors on reads.
pub struct ErrorExplainingStream<S>(pub S);

/// Replaces a known TLS error with an explanation; returns other errors unchanged.
pub fn explain_tls_error(error: io::Error) -> io::Error {
    let meaning = common::error::find_cause(&error).and_then(describe_tls_error);
    meaning.map_or_else(|| error, |meaning| io::Error::new(io::ErrorKind::InvalidData, meaning))
}

fn describe_tls_error(error: &Error) -> Option<&'static str> {
    use CertificateError as Of;
    Some(match error {
        Error::InvalidMessage(_) => {
            "the other side does not encrypt, and this one does: see tls.mode on both"
        }
        Error::AlertReceived(Alert::DecryptError | Alert::UnknownCA) => {
            "the other side refuses this one's certificate: it is not signed by a CA in the other side's tls.authority"
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the other side refuses this one's certificate: it has expired, or is not valid yet"
        }
        Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown) => {
            "the other side refuses this one's certificate: it is not for the address by which this one is known"
        }
        Error::AlertReceived(Alert::CertificateRequired) | Error::NoCertificatesPresented => {
            "a certificate is missing: nodes must present one to each other"
        }
        Error::InvalidCertificate(Of::UnknownIssuer | Of::BadSignature) => {
            "the other side's certificate is refused: it is not signed by a CA in tls.authority"
        }
        Error::InvalidCertificate(Of::Expired | Of::ExpiredContext { .. }) => {
            "the other side's certificate is refused: it has expired"
        }
        _ => return None,
    })
}

impl<S: AsyncRead + Unpin> AsyncRead for ErrorExplainingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into).map_err(explain_tls_error)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ErrorExplainingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, from)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, from)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

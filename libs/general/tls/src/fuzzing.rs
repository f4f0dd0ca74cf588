//! The check that tests/fuzz runs on clients' certificates.

use crate::client_identity::ClientIdentity;
use crate::x509::CertificateFields;

/// Reads the fields, purposes and names of the certificate `input`.
pub fn check(input: &[u8]) {
    if let Some(fields) = CertificateFields::parse(input) {
        fields.allows_client_auth();
        ClientIdentity::from_subject(&fields.subject);
    }
}

/// A certificate without a key or a signature, one whose time overflows, and one whose length does.
pub fn samples() -> Vec<Vec<u8>> {
    let extensions = b"\xa3\x17\x30\x15\x30\x13\x06\x03\x55\x1d\x25\x04\x0c\x30\x0a\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x02";
    vec![
        certificate(b"20600101000000Z", extensions),
        certificate(b"99991231235959-0100", b""),
        certificate(b"20600101000000Z", b"\xa3\x88\xff\xff\xff\xff\xff\xff\xff\xff"),
    ]
}

fn certificate(expires: &[u8], extensions: &[u8]) -> Vec<u8> {
    let name = b"\x30\x0c\x31\x0a\x30\x08\x06\x03\x55\x04\x03\x0c\x01a";
    let validity = encode(0x30, &[b"\x17\x0d300101000000Z", &encode(0x18, &[expires])]);
    let signed = encode(0x30, &[b"\x02\x01\x01\x30\x00", name, &validity, name, b"\x30\x00", extensions]);
    encode(0x30, &[&signed, b"\x30\x00\x03\x01\x00"])
}

fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    [vec![tag, content.len() as u8], content].concat()
}

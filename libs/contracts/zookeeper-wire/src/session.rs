//! The first exchange of a connection, which opens or resumes a session.

use crate::jute::{Jute, MalformedMessage, write_frame};
use bytes::{Bytes, BytesMut};

const PROTOCOL_VERSION: i32 = 0;

/// Asks for a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectRequest {
    /// The newest zxid in a reply to this client.
    pub last_zxid: i64,
    /// The session timeout that it wants.
    pub timeout_ms: i32,
    /// 0 for a new one.
    pub session: i64,
    /// That of the session.
    pub password: Bytes,
    /// Whether it would take a read-only server. Old clients omit this, and expect the same of the response.
    pub allows_read_only: Option<bool>,
}

/// Grants a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectResponse {
    /// The session's timeout; 0 if it has expired.
    pub timeout_ms: i32,
    /// Its id.
    pub session: i64,
    /// What resumes it.
    pub password: Bytes,
    /// Whether the server only reads.
    pub is_read_only: Option<bool>,
}

impl ConnectRequest {
    /// Appends its frame.
    pub fn encode(&self, output: &mut BytesMut) {
        write_frame(output, |output| {
            (
                (PROTOCOL_VERSION, self.last_zxid),
                (self.timeout_ms, (self.session, Some(self.password.clone()))),
            )
                .write(output);
            self.allows_read_only.inspect(|flag| flag.write(output));
        });
    }

    /// Reads the contents of a frame.
    ///
    /// # Errors
    /// If that is too short.
    pub fn decode(mut frame: Bytes) -> Result<Self, MalformedMessage> {
        let (_version, last_zxid) = <(i32, i64)>::read(&mut frame)?;
        let (timeout_ms, (session, password)) = <(i32, (i64, Option<Bytes>))>::read(&mut frame)?;
        let (password, allows_read_only) = (password.unwrap_or_default(), bool::read(&mut frame).ok());
        Ok(Self { last_zxid, timeout_ms, session, password, allows_read_only })
    }
}

impl ConnectResponse {
    /// Appends its frame.
    pub fn encode(&self, output: &mut BytesMut) {
        write_frame(output, |output| {
            (PROTOCOL_VERSION, (self.timeout_ms, (self.session, Some(self.password.clone())))).write(output);
            self.is_read_only.inspect(|flag| flag.write(output));
        });
    }

    /// Reads the contents of a frame.
    ///
    /// # Errors
    /// If that is too short.
    pub fn decode(mut frame: Bytes) -> Result<Self, MalformedMessage> {
        let (_version, (timeout_ms, (session, password))) =
            <(i32, (i32, (i64, Option<Bytes>)))>::read(&mut frame)?;
        let (password, is_read_only) = (password.unwrap_or_default(), bool::read(&mut frame).ok());
        Ok(Self { timeout_ms, session, password, is_read_only })
    }
}

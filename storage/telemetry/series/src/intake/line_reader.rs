//! Reads a TCP connection in blocks of whole lines. It skips a line that is too long, and refuses other protocols by name.

use super::line_block::{DropReason, LineBlock};
use service_host::{Connection, ListenerSettings, OversizedMessageRecorder, Settings};
use service_segments::{SenderCounters, sender_name};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// How much is read at a time, unless lines may be longer.
const READ_BYTES: usize = 64 << 10;

/// Enough of a connection's first bytes to recognise another protocol.
const PREAMBLE_BYTES: usize = 9;

/// The default settings of a service that receives lines at `listen`. Senders reconnect only after a write has been lost, so
/// the timeouts allow for those that report rarely.
pub fn line_listener_settings(listen: &str) -> Settings {
    let settings = Settings::listening(listen);
    let doors = settings.doors.map(|listener| ListenerSettings {
        message_bytes_max: u16::MAX.into(),
        message_timeout_ms: 120_000,
        idle_timeout_ms: 7_200_000,
        ..listener
    });
    Settings { doors, ..settings }
}

/// The lines of one connection.
pub struct LineReader<R = Connection> {
    input: R,
    sender: String,
    line_bytes_max: usize,
    /// Never longer than the longest line and its terminator, so a line that is too long fills it.
    buffer: Vec<u8>,
    /// The length of the block that was returned last, at the front of the buffer.
    returned_bytes: usize,
    /// Whether the input is within a line that is too long.
    is_skipping: bool,
    preamble: Vec<u8>,
    oversized: OversizedMessageRecorder,
}

impl LineReader {
    /// Reads `connection`, within the line limit of its listener.
    pub fn new(connection: Connection) -> Self {
        let sender = sender_name(&connection.caller(), Some(connection.peer().ip()));
        let line_bytes_max = connection.message_bytes_max();
        let oversized = connection.oversized_message_recorder();
        Self { oversized, ..Self::from_stream(connection, sender, line_bytes_max) }
    }
}

impl<R: AsyncRead + Unpin> LineReader<R> {
    fn from_stream(input: R, sender: String, line_bytes_max: usize) -> Self {
        let (buffer, preamble, oversized) = Default::default();
        Self {
            input,
            sender,
            line_bytes_max,
            buffer,
            returned_bytes: 0,
            is_skipping: false,
            preamble,
            oversized,
        }
    }

    /// The name of the connection's token, or else its address.
    pub fn sender(&self) -> &str {
        &self.sender
    }

    /// The lines that have arrived; `None` at the end of the input or at shutdown. Cancel-safe.
    ///
    /// # Errors
    /// If the connection fails or carries another protocol.
    pub async fn next_block(&mut self, senders: &SenderCounters) -> io::Result<Option<LineBlock<'_>>> {
        self.buffer.drain(..std::mem::take(&mut self.returned_bytes));
        loop {
            if self.buffer.len() > self.line_bytes_max {
                senders.count_dropped(&self.sender, "too_long", 1);
                self.oversized.record();
                self.buffer.clear();
                self.is_skipping = true;
            }
            let mut searched = self.buffer.len();
            let room = self.line_bytes_max + 1 - searched;
            self.buffer.reserve(room.min(READ_BYTES));
            let read = (&mut self.input).take(room as u64).read_buf(&mut self.buffer).await;
            if !matches!(read, Ok(1..)) {
                // A line that was cut off may still parse, with a wrong value or time.
                senders.count_dropped(&self.sender, "unterminated", u64::from(!self.buffer.is_empty()));
                self.buffer.clear();
                return read.map(|_| None);
            }
            self.check_preamble(searched, senders)?;
            if self.is_skipping {
                let end = memchr::memchr(b'\n', &self.buffer);
                self.buffer.drain(..end.map_or(self.buffer.len(), |end| end + 1));
                (self.is_skipping, searched) = (end.is_none(), 0);
            }
            if let Some(end) = memchr::memrchr(b'\n', &self.buffer[searched..]) {
                self.returned_bytes = searched + end + 1;
                return Ok(Some(LineBlock {
                    sender: &self.sender,
                    bytes: &self.buffer[..self.returned_bytes],
                }));
            }
        }
    }

    /// Examines the connection's first bytes; those from `new_from` in the buffer have just arrived.
    fn check_preamble(&mut self, new_from: usize, senders: &SenderCounters) -> io::Result<()> {
        let missing = PREAMBLE_BYTES - self.preamble.len();
        self.preamble.extend(self.buffer[new_from..].iter().take(missing));
        let Some(reason) = foreign_protocol(&self.preamble) else { return Ok(()) };
        senders.count_dropped(&self.sender, reason, 1);
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("this port takes plain lines: {reason}")))
    }
}

/// Recognises Graphite's pickle protocol, which is a length and a pickled list, and HTTP, through which any web page could
/// make a browser send lines.
fn foreign_protocol(preamble: &[u8]) -> Option<DropReason> {
    const HTTP_REQUESTS: [&[u8]; 5] = [b"GET /", b"HEAD /", b"OPTIONS /", b"POST /", b"PUT /"];
    match preamble {
        [0, _, _, _, 0x80 | b'(' | b']', ..] => Some("pickle_protocol"),
        _ => HTTP_REQUESTS.iter().any(|start| preamble.starts_with(start)).then_some("http_protocol"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use tokio::io::AsyncWriteExt;

    /// The lines and the drops of `input`, which arrives in pieces of `piece_bytes`.
    async fn read_all(input: &[u8], piece_bytes: usize) -> (Vec<String>, BTreeMap<String, u64>) {
        let (mut client, server) = tokio::io::duplex(piece_bytes);
        let (senders, mut lines) = (SenderCounters::new("samples"), Vec::new());
        let send = async move { client.write_all(input).await.is_ok() };
        let receive = async {
            let mut reader = LineReader::from_stream(server, "web1".to_owned(), 16);
            while let Ok(Some(block)) = reader.next_block(&senders).await {
                block.parse_lines(&senders, |line| {
                    lines.push(line.to_owned());
                    Ok(())
                });
            }
        };
        tokio::join!(send, receive);
        (lines, senders.totals().dropped)
    }

    /// However the input is split, long and unterminated lines are counted once and all others arrive whole.
    #[tokio::test]
    async fn lines_do_not_depend_on_how_they_arrive() {
        let [longest, too_long, huge] = [16, 17, 100].map(|bytes| "x".repeat(bytes));
        let input = format!("a 1\r\n{huge}\nb 2\n{longest}\n{too_long}\n{too_long}\nc 3\nd 4");
        for piece_bytes in 1..input.len() {
            let (lines, drops) = read_all(input.as_bytes(), piece_bytes).await;
            assert_eq!(lines, ["a 1", "b 2", &longest, "c 3"], "{piece_bytes}");
            assert_eq!(drops, [("too_long".to_owned(), 3), ("unterminated".to_owned(), 1)].into());
        }
    }

    /// Python's pickles of protocols 0 and 2, and a browser's request, end the connection before any line is used.
    #[tokio::test]
    async fn other_protocols_are_refused_by_name() {
        let inputs: [(&[u8], &str); 3] = [
            (b"\0\0\0\x1d(lp0\n(Va\np1\n(I1\nI2\ntp2\ntp3\na.", "pickle_protocol"),
            (b"\0\0\0\x19\x80\x02]q\0X\x01\0\0\0aq\x01K\x01K\x02\x86q\x02\x86q\x03a.", "pickle_protocol"),
            (b"POST /a-path-longer-than-a-line HTTP/1.1\r\n\r\na 1\n", "http_protocol"),
        ];
        for (input, reason) in inputs {
            for piece_bytes in [1, 100] {
                assert_eq!(read_all(input, piece_bytes).await, (vec![], [(reason.to_owned(), 1)].into()));
            }
        }
    }
}

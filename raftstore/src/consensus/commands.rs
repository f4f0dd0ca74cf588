//! An entry's data: replicated time and the commands that were gathered into one entry.
//!
//! ```text
//! version u8 (1) · time_ms u64 · count u32 · per command: length u32 · bytes
//! version u8 (2) · id u64 · [part u32]
//! ```
//!
//! Version 2, from level 5 on, has no commands and begins a [verification](crate::verification).

use crate::codec::{DecodeError, expect_end, take_u8, take_u32, take_u64};
use crate::verification::report::VerificationRequest;
use bytes::{BufMut, Bytes};

const VERSION: u8 = 1;
const VERIFICATION_VERSION: u8 = 2;

/// The bytes around one command.
pub(crate) const COMMAND_OVERHEAD: usize = 4;

/// The bytes around all commands.
pub(crate) const HEADER: usize = 1 + 8 + 4;

/// The data of an entry that carries `commands`, proposed at `time_ms`.
pub(crate) fn encode_commands(time_ms: u64, commands: &[&[u8]]) -> Bytes {
    let length = HEADER + commands.iter().map(|command| COMMAND_OVERHEAD + command.len()).sum::<usize>();
    let mut bytes = Vec::with_capacity(length);
    bytes.put_u8(VERSION);
    bytes.put_u64_le(time_ms);
    bytes.put_u32_le(u32::try_from(commands.len()).expect("the proposer bounds an entry's commands"));
    for command in commands {
        bytes.put_u32_le(u32::try_from(command.len()).expect("the proposer bounds a command's bytes"));
        bytes.put_slice(command);
    }
    debug_assert_eq!(bytes.len(), length);
    Bytes::from(bytes)
}

/// The data of an entry that begins a verification.
pub(crate) fn encode_verification(request: VerificationRequest) -> Bytes {
    let mut bytes = vec![VERIFICATION_VERSION];
    bytes.put_u64_le(request.id);
    if let Some(part) = request.part {
        bytes.put_u32_le(part);
    }
    Bytes::from(bytes)
}

/// `None` unless `data` was written by [`encode_verification`].
pub(crate) fn decode_verification(data: &[u8]) -> Option<VerificationRequest> {
    let [VERIFICATION_VERSION, fields @ ..] = data else { return None };
    let (id, part) = fields.split_first_chunk::<8>()?;
    let part = if part.is_empty() { None } else { Some(u32::from_le_bytes(part.try_into().ok()?)) };
    Some(VerificationRequest::new(u64::from_le_bytes(*id), part))
}

/// The time and the commands of an entry's data.
///
/// # Errors
/// [`DecodeError`] if the data was not written by [`encode_commands`]. The record around it carries a checksum, so this is a newer format
/// or a defect, never a flipped bit.
pub(crate) fn decode_commands(data: &[u8]) -> Result<(u64, Vec<&[u8]>), DecodeError> {
    let malformed = |why| DecodeError { what: "commands", why };
    let mut from = data;
    if take_u8(&mut from, "commands")? != VERSION {
        return Err(malformed("unknown version"));
    }
    let time_ms = take_u64(&mut from, "commands")?;
    let count = take_u32(&mut from, "commands")? as usize;
    if count > from.len() / COMMAND_OVERHEAD {
        return Err(malformed("count exceeds the bytes"));
    }
    let mut commands = Vec::with_capacity(count);
    for _ in 0..count {
        let length = take_u32(&mut from, "commands")? as usize;
        let (command, rest) = from.split_at_checked(length).ok_or_else(|| malformed("ends early"))?;
        commands.push(command);
        from = rest;
    }
    expect_end(from, "commands", (time_ms, commands))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The layout does not drift.
    #[test]
    fn golden_bytes() {
        let packed = encode_commands(258, &[b"a", b""]);
        assert_eq!(&packed[..], [1, 2, 1, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, b'a', 0, 0, 0, 0]);
    }

    /// Neither does that of a verification's entry, which never passes for commands.
    #[test]
    fn golden_verification() {
        let bytes = [2, 2, 1, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0];
        for (part, data) in [(Some(7), &bytes[..]), (None, &bytes[..9])] {
            let request = VerificationRequest::new(258, part);
            assert_eq!((&encode_verification(request)[..], decode_verification(data)), (data, Some(request)));
            assert!(decode_commands(data).is_err() && decode_verification(&data[..data.len() - 1]).is_none());
        }
    }

    proptest! {
        /// Commands come back as they went in.
        #[test]
        fn round_trip(time in any::<u64>(), commands in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..50), 0..20)) {
            let commands: Vec<&[u8]> = commands.iter().map(|command| &command[..]).collect();
            let packed = encode_commands(time, &commands);
            prop_assert_eq!(decode_commands(&packed), Ok((time, commands)));
        }

        /// Hostile bytes are refused or read, never a panic and never a large allocation.
        #[test]
        fn arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let mut bytes = bytes;
            if let Some(first) = bytes.first_mut() { *first = VERSION; }
            if let Ok((time, commands)) = decode_commands(&bytes) {
                prop_assert_eq!(encode_commands(time, &commands), bytes);
            }
        }
    }
}

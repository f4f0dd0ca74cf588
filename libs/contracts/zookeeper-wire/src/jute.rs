//! Jute, ZooKeeper's encoding: big-endian numbers, and strings and lists behind their length, which is -1 for null.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use trees::znodes::{AclEntry, Permissions};

/// A message ends too early, or has an impossible length or type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message is malformed")]
pub struct MalformedMessage;

pub(crate) trait Jute: Sized {
    fn write(&self, output: &mut BytesMut);

    fn read(input: &mut Bytes) -> Result<Self, MalformedMessage>;
}

/// Removes the first frame from `input`, if all of it is there.
///
/// # Errors
/// If its length is negative or exceeds `bytes_max`.
pub fn take_frame(input: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, MalformedMessage> {
    let Some(length) = input.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) else {
        return Ok(None);
    };
    if length > bytes_max {
        return Err(MalformedMessage);
    }
    Ok((input.len() >= 4 + length).then(|| {
        input.advance(4);
        input.split_to(length).freeze()
    }))
}

/// Appends a frame with what `write` appends.
pub fn write_frame(output: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let start = output.len();
    output.put_u32(0);
    write(output);
    let length = (output.len() - start - 4) as u32;
    output[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

impl Jute for i32 {
    fn write(&self, output: &mut BytesMut) {
        output.put_i32(*self);
    }

    fn read(input: &mut Bytes) -> Result<Self, MalformedMessage> {
        input.try_get_i32().map_err(|_| MalformedMessage)
    }
}

impl Jute for i64 {
    fn write(&self, output: &mut BytesMut) {
        output.put_i64(*self);
    }

    fn read(input: &mut Bytes) -> Result<Self, MalformedMessage> {
        input.try_get_i64().map_err(|_| MalformedMessage)
    }
}

impl Jute for bool {
    fn write(&self, output: &mut BytesMut) {
        output.put_u8((*self).into());
    }

    fn read(input: &mut Bytes) -> Result<Self, MalformedMessage> {
        input.try_get_u8().map(|byte| byte != 0).map_err(|_| MalformedMessage)
    }
}

impl Jute for Option<Bytes> {
    fn write(&self, output: &mut BytesMut) {
        output.put_i32(self.as_ref().map_or(-1, |bytes| bytes.len() as i32));
        output.put_slice(self.as_deref().unwrap_or_default());
    }

    fn read(input: &mut Bytes) -> Result<Self, MalformedMessage> {
        Ok(read_length(input)?.map(|length| input.split_to(length)))
    }
}

/// Null is empty. What is not UTF-8 becomes U+FFFD, as in Java; no path may have that.
impl Jute for String {
    fn write(&self, output: &mut BytesMut) {
        output.put_i32(self.len() as i32);
        output.put_slice(self.as_bytes());
    }

    fn read(input: &mut Bytes) -> Result<Self, MalformedMessage> {
        Ok(Self::from_utf8_lossy(&Option::<Bytes>::read(input)?.unwrap_or_default()).into_owned())
    }
}

/// Null is empty.
impl<T: Jute> Jute for Vec<T> {
    fn write(&self, output: &mut BytesMut) {
        output.put_i32(self.len() as i32);
        self.iter().for_each(|item| item.write(output));
    }

    fn read(input: &mut Bytes) -> Result<Self, MalformedMessage> {
        (0..read_length(input)?.unwrap_or(0)).map(|_| T::read(input)).collect()
    }
}

impl<A: Jute, B: Jute> Jute for (A, B) {
    fn write(&self, output: &mut BytesMut) {
        self.0.write(output);
        self.1.write(output);
    }

    fn read(input: &mut Bytes) -> Result<Self, MalformedMessage> {
        Ok((A::read(input)?, B::read(input)?))
    }
}

impl Jute for AclEntry {
    fn write(&self, output: &mut BytesMut) {
        self.permissions.0.write(output);
        self.scheme.write(output);
        self.id.write(output);
    }

    fn read(input: &mut Bytes) -> Result<Self, MalformedMessage> {
        Ok(Self {
            permissions: Permissions(Jute::read(input)?),
            scheme: Jute::read(input)?,
            id: Jute::read(input)?,
        })
    }
}

/// Precedes each part of a `multi`; `None` ends the list.
pub(crate) fn write_multi_header(output: &mut BytesMut, part: Option<(i32, i32)>) {
    let (opcode, code) = part.unwrap_or((-1, -1));
    (opcode, (part.is_none(), code)).write(output);
}

/// The opcode of the next part of a `multi`.
pub(crate) fn read_multi_header(input: &mut Bytes) -> Result<Option<i32>, MalformedMessage> {
    let (opcode, (is_done, _code)) = <(i32, (bool, i32))>::read(input)?;
    Ok((!is_done).then_some(opcode))
}

/// Every item takes at least a byte.
fn read_length(input: &mut Bytes) -> Result<Option<usize>, MalformedMessage> {
    match i32::read(input)? {
        -1 => Ok(None),
        length => usize::try_from(length)
            .ok()
            .filter(|length| *length <= input.len())
            .map(Some)
            .ok_or(MalformedMessage),
    }
}

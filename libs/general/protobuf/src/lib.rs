//! Reads and writes the wire format of Protocol Buffers, for remote write, Loki, OTLP and the Pushgateway.
//!
//! Fields are read in place, and nothing is allocated. Generated types would take fifty times the size of a body of empty
//! messages, and would refuse a whole request for one text that is not UTF-8.
//!
//! # What is missing
//! - Groups, which are malformed here.
//! - Merging: of an embedded message that occurs twice although it is not repeated, the last counts.

use common::varint;

/// A field's value, by wire type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireValue<'a> {
    /// An integer, a flag or an enum.
    Varint(u64),
    /// A `fixed64`, or the bits of a `double`.
    Fixed64(u64),
    /// A `fixed32`, or the bits of a `float`.
    Fixed32(u32),
    /// A text, a message or packed numbers.
    Bytes(&'a [u8]),
}

/// A message is cut off, or a field has another wire type than its reader expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WireError;

/// A message whose fields below the number `N` have been found in one pass. Asking for a higher one panics.
///
/// A getter fails if its field has another wire type. Of a field that occurs several times it returns the last.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a, const N: usize> {
    bytes: &'a [u8],
    fields: [Option<WireValue<'a>>; N],
}

/// Takes the next field's number and value; `None` at the end of the message. A call would cost as much as its work.
///
/// # Errors
/// If the field is malformed.
#[inline(always)]
pub fn take_field<'a>(message: &mut &'a [u8]) -> Result<Option<(u64, WireValue<'a>)>, WireError> {
    if message.is_empty() {
        return Ok(None);
    }
    take_tagged_value(message).map(Some).ok_or(WireError)
}

#[inline(always)]
fn take_tagged_value<'a>(message: &mut &'a [u8]) -> Option<(u64, WireValue<'a>)> {
    let tag = varint::read(message).filter(|tag| *tag >= 8)?;
    let value = match tag & 7 {
        0 => WireValue::Varint(varint::read(message)?),
        1 => WireValue::Fixed64(take_fixed64(message)?),
        2 => WireValue::Bytes(take_delimited(message)?),
        5 => WireValue::Fixed32(u32::from_le_bytes(message.split_off(..4)?.try_into().ok()?)),
        _ => return None,
    };
    Some((tag >> 3, value))
}

/// Takes a length and that many bytes.
#[inline(always)]
pub fn take_delimited<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(varint::read(input)?).ok()?;
    input.split_off(..length)
}

#[inline(always)]
fn take_fixed64(input: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(input.split_off(..8)?.try_into().ok()?))
}

impl<'a, const N: usize> Message<'a, N> {
    /// # Errors
    /// If a field is malformed. Embedded messages are checked when they are read.
    pub fn read(bytes: &'a [u8]) -> Result<Self, WireError> {
        let (mut rest, mut fields) = (bytes, [None; N]);
        while let Some((number, value)) = take_field(&mut rest)? {
            if number < N as u64 {
                fields[number as usize] = Some(value);
            }
        }
        Ok(Self { bytes, fields })
    }

    /// A field of any type.
    pub fn get(&self, number: usize) -> Option<WireValue<'a>> {
        self.fields[number]
    }

    /// An integer; 0 if it is missing.
    pub fn varint(&self, number: usize) -> Result<u64, WireError> {
        match self.fields[number].unwrap_or(WireValue::Varint(0)) {
            WireValue::Varint(value) => Ok(value),
            _ => Err(WireError),
        }
    }

    /// A `fixed32`; 0 if it is missing.
    pub fn fixed32(&self, number: usize) -> Result<u32, WireError> {
        match self.fields[number].unwrap_or(WireValue::Fixed32(0)) {
            WireValue::Fixed32(value) => Ok(value),
            _ => Err(WireError),
        }
    }

    /// A `fixed64`; 0 if it is missing.
    pub fn fixed64(&self, number: usize) -> Result<u64, WireError> {
        match self.fields[number].unwrap_or(WireValue::Fixed64(0)) {
            WireValue::Fixed64(value) => Ok(value),
            _ => Err(WireError),
        }
    }

    /// A `double`; 0 if it is missing.
    pub fn double(&self, number: usize) -> Result<f64, WireError> {
        self.fixed64(number).map(f64::from_bits)
    }

    /// A text or bytes; empty if it is missing.
    pub fn bytes(&self, number: usize) -> Result<&'a [u8], WireError> {
        match self.fields[number].unwrap_or(WireValue::Bytes(&[])) {
            WireValue::Bytes(bytes) => Ok(bytes),
            _ => Err(WireError),
        }
    }

    /// An embedded message; an empty one if it is missing.
    pub fn message<const M: usize>(&self, number: usize) -> Result<Message<'a, M>, WireError> {
        Message::read(self.bytes(number)?)
    }

    /// The elements of a repeated message.
    pub fn messages<const M: usize>(
        &self,
        number: usize,
    ) -> impl Iterator<Item = Result<Message<'a, M>, WireError>> + use<'a, M, N> {
        self.occurrences(number).map(|value| match value {
            WireValue::Bytes(bytes) => Message::read(bytes),
            _ => Err(WireError),
        })
    }

    /// The elements of a repeated `fixed64`, or the bits of a repeated `double`, packed or not.
    pub fn fixed64s(&self, number: usize) -> impl Iterator<Item = Result<u64, WireError>> + use<'a, N> {
        self.numbers(number, WireValue::Fixed64, take_fixed64)
    }

    /// The elements of a repeated integer, packed or not.
    pub fn varints(&self, number: usize) -> impl Iterator<Item = Result<u64, WireError>> + use<'a, N> {
        self.numbers(number, WireValue::Varint, varint::read)
    }

    /// Every value of a field, in order.
    pub fn occurrences(&self, number: usize) -> impl Iterator<Item = WireValue<'a>> + use<'a, N> {
        // `read` has found no malformed field.
        let mut rest = if self.fields[number].is_some() { self.bytes } else { &[] };
        let fields = std::iter::from_fn(move || take_field(&mut rest).ok()?);
        fields.filter_map(move |(found, value)| (found == number as u64).then_some(value))
    }

    fn numbers(
        &self,
        number: usize,
        wire_type: fn(u64) -> WireValue<'a>,
        take: fn(&mut &[u8]) -> Option<u64>,
    ) -> impl Iterator<Item = Result<u64, WireError>> + use<'a, N> {
        self.occurrences(number).flat_map(move |value| {
            let (single, mut packed) = match value {
                WireValue::Bytes(packed) => (None, packed),
                WireValue::Varint(one) | WireValue::Fixed64(one) if wire_type(one) == value => {
                    (Some(Ok(one)), &[][..])
                }
                _ => (Some(Err(WireError)), &[][..]),
            };
            single.into_iter().chain(std::iter::from_fn(move || {
                let taken = (!packed.is_empty()).then(|| take(&mut packed).ok_or(WireError))?;
                Some(taken.inspect_err(|_| packed = &[]))
            }))
        })
    }
}

/// Appends a field.
pub fn write_field(out: &mut Vec<u8>, number: u64, value: WireValue<'_>) {
    let mut write_tag = |wire_type| varint::write(out, number << 3 | wire_type);
    match value {
        WireValue::Varint(value) => {
            write_tag(0);
            varint::write(out, value);
        }
        WireValue::Fixed64(value) => {
            write_tag(1);
            out.extend(value.to_le_bytes());
        }
        WireValue::Bytes(bytes) => {
            write_tag(2);
            varint::write(out, bytes.len() as u64);
            out.extend_from_slice(bytes);
        }
        WireValue::Fixed32(value) => {
            write_tag(5);
            out.extend(value.to_le_bytes());
        }
    }
}

/// Appends a field with the bytes that `write` appends. Their length always takes four bytes, so nothing has to move.
///
/// # Errors
/// That of `write`.
///
/// # Panics
/// If `write` appends 256 MiB or more.
pub fn write_nested<E>(
    out: &mut Vec<u8>,
    number: u64,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    varint::write(out, number << 3 | 2);
    out.extend([0x80, 0x80, 0x80, 0]);
    let start = out.len();
    write(out)?;
    let length = out.len() - start;
    assert!(length < 1 << 28, "a nested field is too long");
    for (index, byte) in out[start - 4..start].iter_mut().enumerate() {
        *byte |= (length >> (7 * index)) as u8 & 0x7f;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is written is read again, and neither a prefix of a field nor another wire type passes for it.
    #[test]
    fn fields_round_trip() {
        for value in
            [WireValue::Varint(300), WireValue::Fixed64(7), WireValue::Fixed32(8), WireValue::Bytes(b"abc")]
        {
            let mut bytes = Vec::new();
            write_field(&mut bytes, 17, value);
            assert_eq!(take_field(&mut &bytes[..]), Ok(Some((17, value))));
            assert!((1..bytes.len()).all(|end| take_field(&mut &bytes[..end]).is_err()));
            let message = Message::<18>::read(&bytes).unwrap();
            let results = [
                message.varint(17).is_ok(),
                message.fixed64(17).is_ok(),
                message.fixed32(17).is_ok(),
                message.bytes(17).is_ok(),
            ];
            assert_eq!(results.iter().filter(|is_read| **is_read).count(), 1);
        }
        assert_eq!(take_field(&mut &b"\x08\x96\x01"[..]), Ok(Some((1, WireValue::Varint(150)))));
        assert_eq!([take_field(&mut &b"\0\0"[..]), take_field(&mut &b"\x0b"[..])], [Err(WireError); 2]);
    }

    /// Packed and single numbers mix, and a number that is cut off is one error.
    #[test]
    fn repeated_numbers_are_read_in_both_forms() {
        let mut bytes = Vec::new();
        write_field(&mut bytes, 1, WireValue::Varint(5));
        let written = write_nested(&mut bytes, 1, |out| {
            out.extend([6; 200].iter().chain(&[0x80]));
            Ok::<_, ()>(())
        });
        let message = Message::<2>::read(&bytes).unwrap();
        let expected = [vec![Ok(5)], vec![Ok(6); 200], vec![Err(WireError)]].concat();
        assert_eq!((written, Vec::from_iter(message.varints(1))), (Ok(()), expected));
        assert_eq!(message.fixed64s(1).filter(Result::is_err).count(), 2);
    }
}

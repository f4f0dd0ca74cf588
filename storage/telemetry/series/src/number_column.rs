//! Encodes a column of numbers as small integers, which Zstandard then compresses. This is a stored format, and lossless.
//!
//! Integers are zigzag varints of their first or second differences. Most measured values are short decimals, so floats become
//! integers by a power of ten, with a list of exceptions. Other floats are XORed with their predecessor and stored byte plane by
//! byte plane.

use common::varint::{self, unzigzag, zigzag};

/// The tags of integer columns.
const CONSTANT_STEP: u8 = 0;
const DIFFERENCES: u8 = 1;
const SECOND_DIFFERENCES: u8 = 2;

/// The tag of a float column is an index into this list, or [`BYTE_PLANES`].
pub(crate) const SCALES: [f64; 10] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
const BYTE_PLANES: u8 = 255;

pub(crate) fn encode_integers(values: &[i64], out: &mut Vec<u8>) {
    let steps = || values.windows(2).map(|pair| pair[1].wrapping_sub(pair[0]));
    let changes =
        || steps().scan(0, |previous, step| Some(step.wrapping_sub(std::mem::replace(previous, step))));
    let bits = |value: i64| u64::from(u64::BITS - zigzag(value).leading_zeros());
    let first_step = steps().next().unwrap_or(0);
    let tag = if steps().all(|step| step == first_step) {
        CONSTANT_STEP
    } else if steps().map(bits).sum::<u64>() <= changes().map(bits).sum() {
        DIFFERENCES
    } else {
        SECOND_DIFFERENCES
    };
    out.push(tag);
    let mut put = |value| varint::write(out, zigzag(value));
    put(values.first().copied().unwrap_or(0));
    match tag {
        CONSTANT_STEP => put(first_step),
        DIFFERENCES => steps().for_each(put),
        _ => changes().for_each(put),
    }
}

/// Decodes `count` integers into `buffer`.
pub(crate) fn decode_integers<'a>(
    bytes: &mut &[u8],
    count: usize,
    buffer: &'a mut Vec<i64>,
) -> Option<&'a mut [i64]> {
    let values = sized(buffer, count);
    let (tag, mut value) = (*bytes.split_off_first()?, varint::read(bytes).map(unzigzag)?);
    let mut step = if tag == CONSTANT_STEP { varint::read(bytes).map(unzigzag)? } else { 0 };
    let Some((first, rest)) = values.split_first_mut() else { return Some(values) };
    *first = value;
    let mut advance = |step: i64| {
        value = value.wrapping_add(step);
        value
    };
    match tag {
        CONSTANT_STEP => rest.fill_with(|| advance(step)),
        DIFFERENCES => read_varints(bytes, rest, advance)?,
        SECOND_DIFFERENCES => read_varints(bytes, rest, |change| {
            step = step.wrapping_add(change);
            advance(step)
        })?,
        _ => return None,
    }
    Some(values)
}

fn sized(buffer: &mut Vec<i64>, count: usize) -> &mut [i64] {
    if buffer.len() < count {
        *buffer = vec![0; count];
    }
    &mut buffer[..count]
}

/// Sets each of `values` to what `next` makes of a zigzag varint.
///
/// Long queries spend most of their time here. Differences mostly take one or two bytes in no predictable order, so these are read
/// without a branch on their length.
#[inline(always)]
fn read_varints(bytes: &mut &[u8], values: &mut [i64], mut next: impl FnMut(i64) -> i64) -> Option<()> {
    let (mut rest, (quads, last)) = (*bytes, values.as_chunks_mut::<4>());
    for quad in quads {
        let mut word = rest.first_chunk().map_or(u64::MAX, |word| u64::from_le_bytes(*word));
        let continued = word & 0x8080_8080_8080_8080;
        if continued as u32 == 0 {
            *quad = (word as u32).to_le_bytes().map(|byte| next(unzigzag(byte.into())));
            rest = &rest[4..];
        } else if continued & (continued >> 8) == 0 {
            let mut length = 0;
            for value in quad {
                let is_long = word >> 7 & 1;
                *value = next(unzigzag(word & 0x7f | word >> 1 & 0x3f80 & is_long.wrapping_neg()));
                (word, length) = (word >> 8 >> (8 * is_long), length + 1 + is_long as usize);
            }
            rest = &rest[length..];
        } else {
            for value in quad {
                *value = next(unzigzag(varint::read(&mut rest)?));
            }
        }
    }
    for value in last {
        *value = next(unzigzag(varint::read(&mut rest)?));
    }
    *bytes = rest;
    Some(())
}

/// `value × scale`, if dividing gives `value` back bit for bit.
fn scaled(value: f64, scale: f64) -> Option<i64> {
    let integer = (value * scale + 0.5_f64.copysign(value)) as i64;
    ((integer as f64 / scale).to_bits() == value.to_bits()).then_some(integer)
}

/// A column of floats as integers.
struct DecimalColumn {
    /// An index into [`SCALES`].
    exponent: usize,
    /// At an exception, the previous integer.
    integers: Vec<i64>,
    /// Rows and their values.
    exceptions: Vec<(usize, f64)>,
}

impl DecimalColumn {
    /// `None` if more than an eighth of the values are not short decimals.
    fn new(values: &[f64]) -> Option<Self> {
        let (mut exponent, mut misses, exceptions_max) = (0, 0, values.len() / 8);
        for &value in values {
            match (exponent..SCALES.len()).find(|exponent| scaled(value, SCALES[*exponent]).is_some()) {
                Some(found) => exponent = found,
                None if misses == exceptions_max => return None,
                None => misses += 1,
            }
        }
        let mut column =
            Self { exponent, integers: Vec::with_capacity(values.len()), exceptions: Vec::new() };
        for (row, &value) in values.iter().enumerate() {
            let integer = scaled(value, SCALES[exponent]);
            column.exceptions.extend(integer.is_none().then_some((row, value)));
            column.integers.push(integer.or(column.integers.last().copied()).unwrap_or(0));
        }
        (column.exceptions.len() <= exceptions_max).then_some(column)
    }
}

pub(crate) fn encode_floats(values: &[f64], out: &mut Vec<u8>) {
    let Some(column) = DecimalColumn::new(values) else {
        out.push(BYTE_PLANES);
        let bits = values.iter().map(|value| value.to_bits());
        let changes =
            Vec::from_iter(bits.scan(0, |previous, bits| Some(bits ^ std::mem::replace(previous, bits))));
        return (0..8).for_each(|plane| out.extend(changes.iter().map(|change| change.to_be_bytes()[plane])));
    };
    out.push(column.exponent as u8);
    encode_integers(&column.integers, out);
    varint::write(out, column.exceptions.len() as u64);
    for (row, value) in column.exceptions {
        varint::write(out, row as u64);
        out.extend(value.to_le_bytes());
    }
}

/// A column of floats, which are converted only when they are used.
pub(crate) struct FloatColumn<'a> {
    pub(crate) words: &'a [i64],
    /// `None` if the words are the floats' bits.
    scale: Option<f64>,
}

impl FloatColumn<'_> {
    #[inline]
    pub(crate) fn value_of(&self, word: i64) -> f64 {
        self.scale.map_or(f64::from_bits(word.cast_unsigned()), |scale| word as f64 / scale)
    }
}

/// Decodes `count` floats into `buffer`.
pub(crate) fn decode_floats<'a>(
    bytes: &mut &[u8],
    count: usize,
    buffer: &'a mut Vec<i64>,
) -> Option<FloatColumn<'a>> {
    let tag = *bytes.split_off_first()?;
    if tag == BYTE_PLANES {
        let (planes, words, mut bits) = (bytes.split_off(..8 * count)?, sized(buffer, count), 0);
        for (row, word) in words.iter_mut().enumerate() {
            bits ^= i64::from_be_bytes(std::array::from_fn(|plane| planes[plane * count + row]));
            *word = bits;
        }
        return Some(FloatColumn { words, scale: None });
    }
    let (scale, words) = (*SCALES.get(usize::from(tag))?, decode_integers(bytes, count, buffer)?);
    let exceptions = varint::read(bytes)?;
    if exceptions == 0 {
        return Some(FloatColumn { words, scale: Some(scale) });
    }
    words.iter_mut().for_each(|word| *word = (*word as f64 / scale).to_bits().cast_signed());
    for _ in 0..exceptions {
        let word = words.get_mut(varint::read(bytes)? as usize)?;
        *word = i64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?);
    }
    Some(FloatColumn { words, scale: None })
}

//! Encodes the data of one series as columns of small integers, which Zstandard then compresses. This is a stored format, and lossless.
//!
//! Integers are zigzag varints of their first or second differences. Most measured values are short decimals, so floats become
//! integers by a power of ten, with a list of exceptions. Other floats are XORed with their predecessor and stored byte plane by
//! byte plane.

use crate::sample::{Rollup, Sample};
use common::varint::{self, unzigzag, zigzag};

/// The tags of integer columns.
const CONSTANT_STEP: u8 = 0;
const DIFFERENCES: u8 = 1;
const SECOND_DIFFERENCES: u8 = 2;

/// The tag of a float column is an index into this list, or [`BYTE_PLANES`].
const SCALES: [f64; 10] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
const BYTE_PLANES: u8 = 255;

/// A series has at most one sample per millisecond of a block's day.
const POINTS_MAX: u64 = 86_400_000;

pub(crate) fn encode_samples(samples: &[Sample], out: &mut Vec<u8>) {
    varint::write(out, samples.len() as u64);
    encode_integers(&Vec::from_iter(samples.iter().map(|sample| sample.time_ms)), out);
    encode_floats(&Vec::from_iter(samples.iter().map(|sample| sample.value)), out);
}

/// Appends to `samples`; `None` if the bytes are damaged.
pub(crate) fn decode_samples(mut bytes: &[u8], samples: &mut Vec<Sample>) -> Option<()> {
    let added = grow(samples, &mut bytes)?;
    decode_integers(&mut bytes, added, |sample, time_ms| sample.time_ms = time_ms)?;
    decode_floats(&mut bytes, added, |sample| &mut sample.value)
}

const ROLLUP_FLOATS: [fn(&mut Rollup) -> &mut f64; 4] =
    [|rollup| &mut rollup.sum, |rollup| &mut rollup.min, |rollup| &mut rollup.max, |rollup| &mut rollup.last];

pub(crate) fn encode_rollups(rollups: &[Rollup], out: &mut Vec<u8>) {
    varint::write(out, rollups.len() as u64);
    encode_integers(&Vec::from_iter(rollups.iter().map(|rollup| rollup.last_ms)), out);
    encode_integers(&Vec::from_iter(rollups.iter().map(|rollup| rollup.count as i64)), out);
    for field in ROLLUP_FLOATS {
        encode_floats(&Vec::from_iter(rollups.iter().map(|&(mut rollup)| *field(&mut rollup))), out);
    }
}

/// Appends to `rollups`; `None` if the bytes are damaged.
pub(crate) fn decode_rollups(mut bytes: &[u8], width_ms: i64, rollups: &mut Vec<Rollup>) -> Option<()> {
    let added = grow(rollups, &mut bytes)?;
    decode_integers(&mut bytes, added, |rollup, last_ms| {
        (rollup.last_ms, rollup.width_ms) = (last_ms, width_ms)
    })?;
    decode_integers(&mut bytes, added, |rollup, count| rollup.count = count as u64)?;
    ROLLUP_FLOATS.into_iter().try_for_each(|field| decode_floats(&mut bytes, added, field))
}

/// The number of samples or rollups in the columns; 0 if they are damaged.
pub(crate) fn count_points(mut bytes: &[u8]) -> usize {
    varint::read(&mut bytes).filter(|count| *count <= POINTS_MAX).unwrap_or(0) as usize
}

/// Reads the number of rows, and makes room for them.
fn grow<'a, T: Clone + Default>(rows: &'a mut Vec<T>, bytes: &mut &[u8]) -> Option<&'a mut [T]> {
    let (start, count) = (rows.len(), varint::read(bytes).filter(|count| *count <= POINTS_MAX)?);
    rows.resize(start + count as usize, T::default());
    Some(&mut rows[start..])
}

fn encode_integers(values: &[i64], out: &mut Vec<u8>) {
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

fn decode_integers<T>(bytes: &mut &[u8], rows: &mut [T], set: impl Fn(&mut T, i64)) -> Option<()> {
    let tag = *bytes.split_off_first()?;
    let mut take = || varint::read(bytes).map(unzigzag);
    let mut value = take()?;
    let mut step = if tag == CONSTANT_STEP { take()? } else { 0 };
    let Some((first, rest)) = rows.split_first_mut() else { return Some(()) };
    set(first, value);
    for row in rest {
        match tag {
            CONSTANT_STEP => {}
            DIFFERENCES => step = take()?,
            SECOND_DIFFERENCES => step = step.wrapping_add(take()?),
            _ => return None,
        }
        value = value.wrapping_add(step);
        set(row, value);
    }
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

fn encode_floats(values: &[f64], out: &mut Vec<u8>) {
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

fn decode_floats<T>(bytes: &mut &[u8], rows: &mut [T], field: impl Fn(&mut T) -> &mut f64) -> Option<()> {
    let (tag, count) = (*bytes.split_off_first()?, rows.len());
    if tag == BYTE_PLANES {
        let (planes, mut bits) = (bytes.split_off(..8 * count)?, 0);
        for (index, row) in rows.iter_mut().enumerate() {
            bits ^= u64::from_be_bytes(std::array::from_fn(|plane| planes[plane * count + index]));
            *field(row) = f64::from_bits(bits);
        }
        return Some(());
    }
    let scale = *SCALES.get(usize::from(tag))?;
    decode_integers(bytes, rows, |row, integer| *field(row) = integer as f64 / scale)?;
    for _ in 0..varint::read(bytes)? {
        let row = rows.get_mut(varint::read(bytes)? as usize)?;
        *field(row) = f64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    fn encoded(samples: &[Sample]) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_samples(samples, &mut bytes);
        bytes
    }

    #[test]
    fn the_stored_format_stays() {
        let samples = [(10, 1.5), (20, 1.25), (30, 2.0)].map(|(time_ms, value)| Sample { time_ms, value });
        assert_eq!(encoded(&samples), [3, 0, 20, 20, 2, 1, 172, 2, 49, 150, 1, 0]);
    }

    #[test]
    fn every_value_comes_back_bit_for_bit() {
        let special =
            [f64::NAN, Sample::stale(0).value, -0.0, f64::INFINITY, f64::MIN, 1e19, 5e-324, 0.1 + 0.2];
        for seed in 0..500 {
            let random = &mut StdRng::seed_from_u64(seed);
            let (special_percent, scale) =
                ([0, 3, 50][seed as usize % 3], SCALES[random.random_range(0..10)]);
            let sample = |row: i64| Sample {
                time_ms: [row * 15_000, row * row, random.random()][seed as usize / 3 % 3],
                value: match seed / 9 % 3 {
                    _ if random.random_range(0..100) < special_percent => special[random.random_range(0..8)],
                    0 => f64::from_bits(random.random()),
                    1 => f64::from(random.random::<i32>()) / scale,
                    _ => (row * row) as f64 / scale,
                },
            };
            let samples = Vec::from_iter((0..seed as i64 % 70).map(sample));
            let (bytes, mut decoded) = (encoded(&samples), Vec::new());
            decode_samples(&bytes, &mut decoded).unwrap();
            let bits = |samples: &[Sample]| {
                Vec::from_iter(samples.iter().map(|it| (it.time_ms, it.value.to_bits())))
            };
            assert_eq!(bits(&decoded), bits(&samples), "seed {seed}");
            assert_eq!(decode_samples(&bytes[..bytes.len() - 1], &mut decoded), None, "seed {seed}");
        }
    }

    #[test]
    fn rollups_come_back() {
        let rollup = |row: u64| Rollup {
            last_ms: 60 * row as i64,
            width_ms: 60,
            count: row % 3,
            sum: 0.1 * row as f64,
            min: -1.0,
            max: 2.5,
            last: row as f64,
        };
        let (rollups, mut bytes, mut decoded) = (Vec::from_iter((0..40).map(rollup)), Vec::new(), Vec::new());
        encode_rollups(&rollups, &mut bytes);
        decode_rollups(&bytes, 60, &mut decoded).unwrap();
        assert_eq!(decoded, rollups);
    }
}

//! Hadoop Streaming's keys: which part of a line is the key, which of its fields choose the reducer, and how keys sort.
//!
//! The engine sorts bytes. A mapped line therefore becomes a record whose byte order is the job's order:
//!
//! ```text
//! sort fields, key (both encoded to keep their order) | 1, value (if there is one) | 0 | key | key length, value length (u32 each)
//! ```

mod spec;

use super::error::Error;
use memchr::memmem;
use spec::{KeyFieldSpec, push_sortable_text};
use std::collections::BTreeMap;

const TAB: &[u8] = b"\t";

/// The value length of a line that has no value.
const NO_VALUE: u32 = u32::MAX;

/// The key settings of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyFieldSettings {
    map_output: KeyValueSplitter,
    reduce_output: KeyValueSplitter,
    reduce_input_separator: Vec<u8>,
    output_separator: Vec<u8>,
    /// Separates the fields within a key.
    field_separator: Vec<u8>,
    sort: Vec<KeyFieldSpec>,
    partition: Vec<KeyFieldSpec>,
}

/// The key of a line is what precedes its `key_fields`th separator.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyValueSplitter {
    separator: Vec<u8>,
    key_fields: usize,
}

/// A line split into key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyValueLine<'a> {
    key: &'a [u8],
    value: Option<&'a [u8]>,
}

impl KeyFieldSettings {
    /// Reads the settings from a job's variables, whose names have underscores for dots.
    ///
    /// # Errors
    /// The setting that is invalid, and why.
    pub(crate) fn new(variables: &BTreeMap<String, String>) -> Result<Self, String> {
        let get = |name: &str| variables.get(&name.replace('.', "_")).map(String::as_str);
        let separator = |name: &str| match get(name).unwrap_or("\t") {
            "" => Err(format!("{name} must not be empty")),
            separator => Ok(separator.as_bytes().to_vec()),
        };
        let splitter = |separator_name: &str, count_name: &str| {
            let count = get(count_name).unwrap_or("1");
            let key_fields = count.trim().parse().ok().filter(|count| *count > 0);
            let key_fields = key_fields.ok_or_else(|| format!("{count_name} must be above 0: {count}"))?;
            Ok::<_, String>(KeyValueSplitter { separator: separator(separator_name)?, key_fields })
        };
        let specs = |name: &str| {
            KeyFieldSpec::parse_all(get(name).unwrap_or_default()).map_err(|why| format!("{name}: {why}"))
        };
        Ok(Self {
            map_output: splitter("stream.map.output.field.separator", "stream.num.map.output.key.fields")?,
            reduce_output: splitter(
                "stream.reduce.output.field.separator",
                "stream.num.reduce.output.key.fields",
            )?,
            reduce_input_separator: separator("stream.reduce.input.field.separator")?,
            output_separator: get("mapreduce.output.textoutputformat.separator").unwrap_or("\t").into(),
            field_separator: separator("mapreduce.map.output.key.field.separator")?,
            sort: specs("mapreduce.partition.keycomparator.options")?,
            partition: specs("mapreduce.partition.keypartitioner.options")?,
        })
    }

    /// Splits a line that a mapper wrote.
    pub(crate) fn split_map_output<'a>(&self, line: &'a [u8]) -> KeyValueLine<'a> {
        split_key_value(line, &self.map_output.separator, self.map_output.key_fields)
    }

    /// Splits a line that a reducer wrote.
    pub(crate) fn split_reduce_output<'a>(&self, line: &'a [u8]) -> KeyValueLine<'a> {
        split_key_value(line, &self.reduce_output.separator, self.reduce_output.key_fields)
    }

    /// Splits a line that a combiner wrote. A combiner is a reducer, but its output must keep all key fields to sort by them.
    pub(crate) fn split_combine_output<'a>(&self, line: &'a [u8]) -> KeyValueLine<'a> {
        if self.reduce_input_separator == self.map_output.separator {
            self.split_map_output(line)
        } else {
            split_key_value(line, &self.reduce_input_separator, self.reduce_output.key_fields)
        }
    }

    /// The pieces of the line that a reducer or combiner reads.
    pub(crate) fn reduce_input_pieces<'a>(&'a self, pair: KeyValueLine<'a>) -> [&'a [u8]; 3] {
        pair.join_key_value(&self.reduce_input_separator)
    }

    /// The pieces of a line of the job's output.
    pub(crate) fn output_line_pieces<'a>(&'a self, pair: KeyValueLine<'a>) -> [&'a [u8]; 3] {
        pair.join_key_value(&self.output_separator)
    }

    /// The reducer of a key.
    pub(crate) fn partition_for_key(&self, pair: KeyValueLine<'_>, partitions: u32) -> u32 {
        // Java's hash of bytes, which Hadoop's partitioners use.
        let step = |hash: i32, byte: &u8| hash.wrapping_mul(31).wrapping_add(byte.cast_signed().into());
        let fields =
            self.partition.iter().filter_map(|spec| spec.select_range(pair.key, &self.field_separator));
        let hash = if self.partition.is_empty() {
            pair.key.iter().fold(1, step)
        } else {
            fields.flatten().fold(0, step)
        };
        (hash & i32::MAX).cast_unsigned() % partitions
    }

    /// Encodes a line as a sortable record; the module documentation has the layout.
    pub(crate) fn encode_sort_record(&self, KeyValueLine { key, value }: KeyValueLine<'_>) -> Vec<u8> {
        let mut record = Vec::with_capacity(3 * key.len() + value.map_or(0, <[u8]>::len) + 32);
        self.sort.iter().for_each(|spec| spec.push_sort_key(key, &self.field_separator, &mut record));
        push_sortable_text(key, &mut record);
        if let Some(value) = value {
            record.push(1);
            record.extend_from_slice(value);
        }
        record.push(0);
        record.extend_from_slice(key);
        // A line has at most 32 MiB.
        record.extend_from_slice(&(key.len() as u32).to_le_bytes());
        record.extend_from_slice(&value.map_or(NO_VALUE, |value| value.len() as u32).to_le_bytes());
        record
    }
}

impl<'a> KeyValueLine<'a> {
    /// The inverse of [`KeyFieldSettings::encode_sort_record`].
    pub(crate) fn decode_sort_record(record: &'a [u8]) -> Result<Self, Error> {
        let decode = || {
            let (rest, value_bytes) = record.split_last_chunk()?;
            let (rest, key_bytes) = rest.split_last_chunk()?;
            let (rest, key) = rest.split_at(rest.len().checked_sub(u32::from_le_bytes(*key_bytes) as usize)?);
            let (_, rest) = rest.split_last()?;
            let value = match u32::from_le_bytes(*value_bytes) {
                NO_VALUE => None,
                bytes => Some(&rest[rest.len().checked_sub(bytes as usize)?..]),
            };
            Some(Self { key, value })
        };
        decode().ok_or_else(|| Error::Permanent("a map task wrote a record without key fields".to_owned()))
    }

    /// A line without a value gets no trailing tab, as in jobs without key settings.
    fn join_key_value(self, separator: &'a [u8]) -> [&'a [u8]; 3] {
        let separator = if self.value.is_none() && separator == TAB { &[] } else { separator };
        [self.key, separator, self.value.unwrap_or_default()]
    }
}

/// A line with too few separators is all key.
fn split_key_value<'a>(line: &'a [u8], separator: &[u8], key_fields: usize) -> KeyValueLine<'a> {
    match memmem::find_iter(line, separator).nth(key_fields - 1) {
        Some(at) => KeyValueLine { key: &line[..at], value: Some(&line[at + separator.len()..]) },
        None => KeyValueLine { key: line, value: None },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format(settings: &[(&str, &str)]) -> Result<KeyFieldSettings, String> {
        KeyFieldSettings::new(
            &settings.iter().map(|(name, value)| (name.replace('.', "_"), (*value).into())).collect(),
        )
    }

    /// The comparator and partitioner examples of the Hadoop Streaming manual give the order and the groups that it shows.
    #[test]
    fn fields_sort_and_partition() {
        let format = format(&[
            ("stream.map.output.field.separator", "."),
            ("stream.num.map.output.key.fields", "4"),
            ("mapreduce.map.output.key.field.separator", "."),
            ("mapreduce.partition.keycomparator.options", "-k2,2nr"),
            ("mapreduce.partition.keypartitioner.options", "-k1,2"),
        ])
        .unwrap();
        let lines = ["11.12.1.2", "11.14.2.3.a.b", "11.11.4.1", "11.12.1.1", "11.14.2.2.", "11.9.0.0"];
        let mut records =
            lines.map(|line| format.encode_sort_record(format.split_map_output(line.as_bytes())));
        records.sort();
        let line = |record: &Vec<u8>| {
            format.reduce_input_pieces(KeyValueLine::decode_sort_record(record).unwrap()).concat()
        };
        let sorted = ["11.14.2.2\t", "11.14.2.3\ta.b", "11.12.1.1", "11.12.1.2", "11.11.4.1", "11.9.0.0"];
        assert_eq!(records.each_ref().map(line), sorted.map(str::as_bytes));
        let reducers =
            lines.map(|line| format.partition_for_key(format.split_map_output(line.as_bytes()), 12));
        assert!(reducers[0] == reducers[3] && reducers[1] == reducers[4] && reducers[0] != reducers[1]);
    }

    /// An invalid setting is rejected by its name.
    #[test]
    fn invalid_settings_are_named() {
        for (name, value) in [
            ("stream.num.map.output.key.fields", "0"),
            ("stream.map.output.field.separator", ""),
            ("mapreduce.partition.keycomparator.options", "-k1,1g"),
        ] {
            assert!(format(&[(name, value)]).unwrap_err().starts_with(name));
        }
    }
}

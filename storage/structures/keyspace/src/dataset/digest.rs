//! Describes a key by what clients see of it, whatever its layout.
//!
//! The digest leaves out what a restore renews: ids, a list's positions, and the times of a stream's consumers. It has the
//! stored times of a hash's fields, which a restore keeps.

use super::value_reader::{CollectionRecord, RecordCursor, ValueReader, counted_section};
use crate::consumer_groups::time_bytes;
use crate::field_deadlines::{BY_FIELD, decode_deadline};
use crate::head::CollectionType;
use crate::keys::type_name;
use crate::member_key::{LONG_NAMES, NAMES};
use proto::Error;
use service_host::dataset::{Expiry, Item};
use sha2::{Digest, Sha256};

/// Ends the summary of a key that lacks records.
pub(super) const INCOMPLETE_SUFFIX: &str = ", incomplete";

/// Reads a value to its end. `None` for a hash whose fields have all expired.
pub(super) async fn describe_key(name: Vec<u8>, value: &mut ValueReader<'_>) -> Result<Option<Item>, Error> {
    let (mut digest, mut summary) = (ValueDigest::default(), type_name(&value.head).to_owned());
    digest.add(summary.as_bytes());
    match value.collection_type() {
        None => {
            let text = value.read_string().await?;
            digest.add(&text);
            digest.bytes = text.len();
        }
        Some(kind) => {
            digest.add_collection(kind, value).await?;
            if digest.count == 0 && kind == CollectionType::Hash && value.is_complete() {
                return Ok(None);
            }
            summary = format!(
                "{summary} of {} {}",
                digest.count,
                counted_noun(kind)[usize::from(digest.count != 1)]
            );
        }
    }
    if !value.is_complete() {
        summary.push_str(INCOMPLETE_SUFFIX);
        digest.add(summary.as_bytes());
    }
    let expiry = match value.head.expires_at_ms {
        0 => Expiry::Never,
        deadline_ms => Expiry::At(value.to_unix_ms(deadline_ms)),
    };
    Ok(Some(Item {
        name,
        bytes: digest.bytes as u64,
        summary,
        digest: digest.hash.finalize().into(),
        expiry,
        ..Item::default()
    }))
}

#[derive(Default)]
struct ValueDigest {
    hash: Sha256,
    bytes: usize,
    count: u64,
}

impl ValueDigest {
    fn add(&mut self, part: &[u8]) {
        self.hash.update((part.len() as u64).to_be_bytes());
        self.hash.update(part);
    }

    async fn add_collection(
        &mut self,
        kind: CollectionType,
        reader: &mut ValueReader<'_>,
    ) -> Result<(), Error> {
        if let Some(stream) = reader.meta().filter(|_| kind == CollectionType::Stream) {
            stream.extra.iter().for_each(|number| self.add(&number.to_be_bytes()));
        }
        let has_expired_fields = reader.has_passed(reader.head.first_field_deadline_ms());
        let mut deadlines =
            if has_expired_fields { reader.scan_field_deadlines() } else { RecordCursor::empty() };
        while let Some(CollectionRecord { section, name, mut value }) = reader.next_record().await? {
            let deadline_ms = match (kind, section) {
                (CollectionType::Hash, NAMES) => reader.field_deadline_ms(&mut deadlines, &name).await?,
                (CollectionType::Hash, BY_FIELD) => reader.meta().map(|meta| decode_deadline(meta, &value)),
                (CollectionType::Stream, _) => {
                    value = value.slice(time_bytes(section).min(value.len())..);
                    None
                }
                (CollectionType::List, _) | (_, NAMES) => None,
                // A member's key has the digest of its long name.
                (_, LONG_NAMES) => {
                    self.bytes += value.len();
                    continue;
                }
                // An index.
                _ => continue,
            };
            if !reader.has_passed(deadline_ms) {
                self.hash.update([section]);
                self.add(&name);
                self.add(&value);
                self.bytes += name.len() + value.len();
                self.count += u64::from(section == counted_section(kind));
            }
        }
        Ok(())
    }
}

fn counted_noun(kind: CollectionType) -> [&'static str; 2] {
    match kind {
        CollectionType::Hash => ["field", "fields"],
        CollectionType::List => ["element", "elements"],
        CollectionType::Stream => ["entry", "entries"],
        _ => ["member", "members"],
    }
}

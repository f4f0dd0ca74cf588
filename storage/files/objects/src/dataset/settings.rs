//! A bucket's attributes as the item `settings`.

use crate::bucket::{LIFECYCLE, QUOTA};
use crate::record::{self, BucketRecord};
use crate::{Error, Lifecycle, SPACE, keys};
use bytes::Bytes;
use service_host::dataset::{DataView, Item, ItemClass, ItemFilter, Selection};
use sha2::{Digest, Sha256};

/// The attribute that holds S3's policy document, which is valid only for the bucket that it names.
pub(super) const POLICY: &str = "policy";

pub(super) async fn read_bucket(view: &dyn DataView, name: &str) -> Result<Option<BucketRecord>, Error> {
    view.get(SPACE, &keys::bucket(name)).await?.map(|bucket| record::decode(&bucket.value)).transpose()
}

/// The digest leaves out the bucket's name, its time of creation and the clock of its rules.
pub(super) async fn list_settings(view: &dyn DataView, selection: &Selection) -> Result<Option<Item>, Error> {
    if selection.items != ItemFilter::All {
        return Ok(None);
    }
    let Some(mut bucket) = read_bucket(view, &selection.dataset).await? else { return Ok(None) };
    let bytes = bucket.attributes.values().map(|value| value.len() as u64).sum();
    rename_in_policy(&mut bucket, &selection.dataset, "")?;
    if let Some(value) = bucket.attributes.get_mut(LIFECYCLE) {
        let lifecycle: Lifecycle = record::decode(value)?;
        *value = proto::encode(&(lifecycle.rules(), lifecycle.day_ms));
    }
    Ok(Some(Item {
        class: ItemClass::Metadata,
        name: b"settings".to_vec(),
        bytes,
        summary: Vec::from_iter(bucket.attributes.keys().map(String::as_str)).join(", "),
        digest: Sha256::digest(proto::encode(&bucket.attributes)).into(),
        ..Item::default()
    }))
}

/// Each attribute with its name. Of lifecycle rules it shows the ids.
pub(super) async fn print_settings(view: &dyn DataView, name: &str) -> Result<Bytes, Error> {
    let mut text = String::new();
    for (attribute, value) in read_bucket(view, name).await?.ok_or(Error::NoSuchBucket)?.attributes {
        let value = match attribute.as_str() {
            QUOTA => record::decode::<u64>(&value)?.to_string(),
            LIFECYCLE => {
                let lifecycle: Lifecycle = record::decode(&value)?;
                Vec::from_iter(lifecycle.rules().iter().map(|rule| rule.id.as_str())).join(", ")
            }
            _ => String::from_utf8_lossy(&value).into_owned(),
        };
        text.push_str(&format!("{attribute}: {value}\n"));
    }
    Ok(text.into())
}

/// Makes the policy of the bucket `from` apply to the bucket `to`.
pub(super) fn rename_in_policy(bucket: &mut BucketRecord, from: &str, to: &str) -> Result<(), Error> {
    let Some(policy) = bucket.attributes.get_mut(POLICY).filter(|_| from != to) else { return Ok(()) };
    // Printing the document again removes any escapes from the name.
    let document: serde_json::Value = serde_json::from_slice(policy)
        .map_err(|error| Error::internal(format!("cannot read the policy of the bucket {from}: {error}")))?;
    let [from, to] = [from, to].map(|name| format!("\"arn:aws:s3:::{name}"));
    *policy = document.to_string().replace(&from, &to).into_bytes();
    Ok(())
}

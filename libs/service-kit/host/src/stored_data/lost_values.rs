//! Names the keys whose values no replica can read, and deletes them.

use super::StoredData;
use super::damage::{DamagePage, DamagedItem, VALUE_ID_PREFIX, format_id, parse_id, unconfirmed_loss_error};
use crate::data_kind::DataKind;
use crate::host::Host;
use chunks::BlobOwners;
use client::{Client, Record};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use proto::{Error, IntoError, LostValue, LostValueQuery, WritePrecondition};

/// A name spells its key as a URL does.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b':');

impl StoredData {
    /// The last page is empty.
    pub(super) async fn list_lost_values(
        &self,
        own: &Host,
        after: Option<&str>,
    ) -> Result<DamagePage, Error> {
        let cursor = after.map(parse_id).transpose()?.map(|(_, cursor)| cursor.to_vec()).unwrap_or_default();
        let page = own.lost_value_source()(LostValueQuery::List { cursor }).await?;
        Ok(DamagePage {
            items: page.values.iter().map(|value| self.describe(value)).collect(),
            skipped: page.skipped,
            cursor: page.cursor.map(|cursor| format_id(VALUE_ID_PREFIX, &cursor)),
            ..DamagePage::default()
        })
    }

    /// Returns whether it deleted the key. A write since the loss was confirmed keeps it.
    pub(super) async fn give_up_lost_value(&self, own: &Host, id: &str) -> Result<bool, Error> {
        let (space, key) = parse_id(&id[VALUE_ID_PREFIX.len()..])?;
        let query = LostValueQuery::Confirm { space: space.to_owned(), key: key.to_vec() };
        let confirmed = own.lost_value_source()(query).await.map_err(unconfirmed_loss_error)?;
        let Some(value) = confirmed.values.first() else { return Ok(false) };
        let is_deleted = self.delete_lost_value(&own.client().space(space), value).await?;
        if is_deleted {
            let DamagedItem { kind, name, .. } = self.describe(value);
            tracing::warn!(node = %own.node(), kind, name, "gave up a key whose value is lost");
        }
        Ok(is_deleted)
    }

    async fn delete_lost_value(&self, client: &Client, value: &LostValue) -> Result<bool, Error> {
        let key = &value.key;
        let mut deletion = client.transaction().when(key, value.unchanged).delete(key);
        if let Some((kind, _)) = self.find_kind(value) {
            if kind.discard_lost_value(client, key).await? {
                return Ok(true);
            }
            if let Some(Record { key: owner, version, revision, .. }) =
                kind.owner_of_lost_value(client, key).await?
            {
                deletion =
                    deletion.when(&owner, WritePrecondition::Exactly { version, revision }).delete(&owner);
            }
        }
        Ok(deletion.commit().await.map_err(IntoError::into_error)?.held)
    }

    fn describe(&self, value: &LostValue) -> DamagedItem {
        let LostValue { space, key, bytes, .. } = value;
        let (kind, name) =
            self.find_kind(value).map(|(kind, name)| (kind.name(), name)).unwrap_or_else(|| {
                let service = space.split_once('.').map_or(&**space, |(service, _)| service);
                let is_metadata = self.is_declared(space) || self.service_spaces.contains(&service);
                let kind = if is_metadata { DamagedItem::METADATA_KIND } else { "keys" };
                (kind, format!("{space}/{}", percent_encode(key, ESCAPED)))
            });
        DamagedItem {
            id: format!("{VALUE_ID_PREFIX}{}", format_id(space, key)),
            kind: kind.to_owned(),
            name,
            lost_bytes: *bytes,
        }
    }

    /// The kind that has a name for the value, and that name.
    fn find_kind(&self, value: &LostValue) -> Option<(&dyn DataKind, String)> {
        self.kinds
            .iter()
            .find_map(|(_, kind)| Some((&**kind, kind.describe_lost_value(&value.space, &value.key)?)))
    }
}

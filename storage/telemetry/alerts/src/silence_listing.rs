//! Reads the stored silences for a request.

use crate::records::SILENCES;
use crate::rule::run_validation;
use crate::silence::{ActiveSilences, Silence, SilencePhase};
use common::sort::SortIndirect;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_metrics_definitions::RecordListing;
use service_recipes::from_json;
use std::cmp::Reverse;
use std::sync::Arc;

#[derive(Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "its comments are the text of the OpenAPI document")]
pub struct NamedSilence {
    pub id: String,
    pub state: SilencePhase,
    #[serde(flatten)]
    pub silence: Silence,
}

/// All that are stored: by state, and then the latest end first.
pub async fn read_silences(
    listing: &mut RecordListing<'_>,
    unix_ms: u64,
) -> Result<Vec<NamedSilence>, proto::Error> {
    let records = listing.read(SILENCES).await?;
    let mut silences = Vec::from_iter(records.iter().filter_map(|record| {
        let (id, silence) =
            (String::from_utf8_lossy(&record.key[SILENCES.len()..]), from_json::<Silence>(&record.value)?);
        Some(NamedSilence { id: id.into_owned(), state: silence.phase(unix_ms), silence })
    }));
    silences.sort_indirect_by_key(|named| (named.state, Reverse(named.silence.end_ms)));
    Ok(silences)
}

pub(crate) async fn read_active_silences(
    listing: &mut RecordListing<'_>,
    unix_ms: u64,
) -> Result<ActiveSilences, proto::Error> {
    let mut silences = read_silences(listing, unix_ms).await?;
    silences.retain(|named| named.state == SilencePhase::Active);
    if silences.is_empty() {
        return Ok(ActiveSilences::default());
    }
    let compile = |named: NamedSilence| named.silence.compile(&named.id).ok().map(Arc::new);
    run_validation(move || {
        ActiveSilences::select(silences.into_iter().filter_map(compile).collect(), unix_ms)
    })
    .await
}

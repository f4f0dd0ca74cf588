//! A tus upload: its state in `service_objects`, what the protocol must remember beside it, and the headers that report both.

use super::headers::{
    FLOTILLA_FILE, UPLOAD_CONCAT, UPLOAD_DEFER_LENGTH, UPLOAD_EXPIRES, UPLOAD_LENGTH, UPLOAD_METADATA,
    UPLOAD_OFFSET,
};
use crate::wire::{ROOT_URL, file_url};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use http_routes::conditions::http_date;
use serde::{Deserialize, Serialize};
use service_host::{Caller, Problem};
use service_objects::{Condition, Error, Objects, Upload, UploadKind};
use std::time::Duration;

/// An upload expires when it has received nothing for this long.
pub(super) const UPLOAD_TTL: Duration = Duration::from_secs(24 * 3600);

/// Stored as JSON in the upload's note.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TusNote {
    /// `Upload-Metadata` as the client sent it.
    pub(super) metadata: Option<String>,
    /// `Upload-Concat` as the client sent it.
    pub(super) concat: Option<String>,
    /// Whether the upload may replace a file.
    pub(super) replaces: bool,
}

pub(super) struct TusUpload {
    pub(super) state: Upload,
    pub(super) note: TusNote,
}

impl TusNote {
    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("text and a flag are always JSON")
    }

    /// What must hold for the upload's path when the upload completes.
    pub(super) fn condition(&self) -> Condition {
        if self.replaces { Condition::NONE } else { Condition::ABSENT }
    }
}

impl TusUpload {
    /// Reads an upload that `caller` may write. A partial upload has no path yet; only its secret URL protects it.
    pub(super) async fn load(objects: &Objects, caller: &Caller, id: &str) -> Result<Self, Problem> {
        let state = objects.upload(id.parse()?).await?;
        let note = serde_json::from_str(&state.note).ok().filter(|_| state.kind != UploadKind::Numbered);
        let note = note.ok_or(Error::NoSuchUpload)?;
        if !state.is_partial {
            caller.may_create_file(&state.path.to_string())?;
        }
        // Before a `PATCH` supersedes the owner's request.
        objects.check_upload_owner(&state).await?;
        Ok(Self { state, note })
    }

    /// Whether the upload is a concatenation of others.
    pub(super) fn is_final(&self) -> bool {
        self.note.concat.is_some() && !self.state.is_partial
    }

    /// Names the file if all its bytes are stored. A client takes the full offset as success, so this precedes every report.
    pub(super) async fn complete_if_full(mut self, objects: &Objects) -> Result<Self, Problem> {
        let Upload { size, received, is_partial, completed, .. } = &self.state;
        if *size == Some(*received) && !is_partial && completed.is_none() {
            match objects.complete(&self.state, None, &self.note.condition()).await {
                Ok(info) => self.state.completed = Some(info),
                Err(Error::PreconditionFailed) => {
                    discard(objects, &self.state).await;
                    return Err(name_taken());
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(self)
    }

    /// The headers of every successful response.
    pub(super) fn progress_headers(&self) -> HeaderMap {
        let Upload { received, path, is_partial, completed, .. } = &self.state;
        let has_offset = !self.is_final() || completed.is_some();
        let file = || file_url(&path.to_string())[ROOT_URL.len() + 1..].to_owned();
        let mut headers = self.expiry_header();
        headers.extend(header_map([
            (UPLOAD_OFFSET, has_offset.then(|| received.to_string())),
            (FLOTILLA_FILE, (!is_partial).then(file)),
        ]));
        headers
    }

    pub(super) fn expiry_header(&self) -> HeaderMap {
        header_map([(
            UPLOAD_EXPIRES,
            self.state.completed.is_none().then(|| http_date(self.state.expires_ms)),
        )])
    }

    /// The headers that only `HEAD` returns.
    pub(super) fn description_headers(&self) -> HeaderMap {
        header_map([
            (UPLOAD_LENGTH, self.state.size.map(|size| size.to_string())),
            (UPLOAD_DEFER_LENGTH, self.state.size.is_none().then(|| "1".to_owned())),
            (UPLOAD_METADATA, self.note.metadata.clone()),
            (UPLOAD_CONCAT, self.note.concat.clone()),
        ])
    }
}

/// Frees an upload that nobody needs any more, without failing the request.
pub(super) async fn discard(objects: &Objects, upload: &Upload) {
    if let Err(error) = objects.abort_upload(upload).await {
        tracing::debug!(%error, "an upload was not discarded; it will expire");
    }
}

pub(super) fn name_taken() -> Problem {
    let detail =
        "a file of this name exists; choose another filename, or replace it with the metadata `path`";
    Problem::new_with_code(StatusCode::CONFLICT, "file_exists", detail)
}

fn header_map<const N: usize>(headers: [(HeaderName, Option<String>); N]) -> HeaderMap {
    headers.into_iter().filter_map(|(name, value)| Some((name, value?.try_into().ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stored note keeps its format, so that uploads survive an upgrade.
    #[test]
    fn golden_note() {
        let golden = r#"{"metadata":"a YQ==","concat":null,"replaces":true}"#;
        let note = TusNote { metadata: Some("a YQ==".into()), concat: None, replaces: true };
        assert_eq!(note.to_json(), golden);
        assert_eq!(serde_json::from_str::<TusNote>(golden).unwrap(), note);
    }
}

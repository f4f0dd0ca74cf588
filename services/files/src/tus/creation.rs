//! Creates tus uploads: ordinary ones, partial ones, and final ones that concatenate partial ones.
//!
//! The metadata `path` names the file as a `PUT` does, and replaces an existing one. `filename` usually comes from a visitor's
//! disk, where many files are called `image.jpg`, so it never replaces a file.

use super::append::{append, check_content_type};
use super::headers::{
    Metadata, UPLOAD_CONCAT, UPLOAD_DEFER_LENGTH, UPLOAD_LENGTH, UPLOAD_METADATA, UploadConcat, parse_number,
};
use super::upload::{TusNote, TusUpload, UPLOAD_TTL, discard, name_taken};
use crate::file::{attributes, creatable_path};
use crate::parallel::reload_if_completed;
use crate::request::{BodyReader, header_text};
use axum::body::Body;
use axum::http::header::LOCATION;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use service_host::{Caller, Problem};
use service_objects::{Error, NewUpload, ObjectPath, Objects, Upload, UploadKind};

/// The bucket of an upload whose metadata names none.
const DEFAULT_BUCKET: &str = "uploads";

/// Answers `POST`. The new upload's URL is `location_prefix` and its id.
pub(super) async fn create(
    objects: &Objects,
    caller: &Caller,
    headers: &HeaderMap,
    body: Body,
    location_prefix: &str,
) -> Result<Response, Problem> {
    let concat = header_text(headers, &UPLOAD_CONCAT)?.map(UploadConcat::parse).transpose()?;
    let (request, note) = parse_request(caller, headers, concat.as_ref())?;
    let mut body = BodyReader::new(headers, body, request.size.unwrap_or(u64::MAX))?;
    let upload = match concat {
        Some(UploadConcat::Final(_)) if !body.read_expecting_end().await? => {
            return Err(Problem::bad_request("a final upload takes no body"));
        }
        Some(UploadConcat::Final(ids)) => concatenate(objects, caller, request, note, &ids).await?,
        _ => start(objects, request, note, headers, body).await?,
    };
    let location = [(LOCATION, format!("{location_prefix}{}", upload.state.id))];
    Ok((StatusCode::CREATED, location, upload.progress_headers()).into_response())
}

fn parse_request(
    caller: &Caller,
    headers: &HeaderMap,
    concat: Option<&UploadConcat>,
) -> Result<(NewUpload, TusNote), Problem> {
    let metadata_header = header_text(headers, &UPLOAD_METADATA)?.filter(|header| !header.is_empty());
    let metadata = Metadata::parse(metadata_header.unwrap_or_default())?;
    let random_name = format!("{:032x}", rand::random::<u128>());
    let path = match concat {
        // This path only spreads partial uploads over the shards.
        Some(UploadConcat::Partial) => ObjectPath::new(DEFAULT_BUCKET, &random_name)?,
        // A repeated request must arrive at the same name.
        Some(UploadConcat::Final(ids)) => target_path(caller, &metadata, &ids[0])?,
        None => target_path(caller, &metadata, &random_name)?,
    };
    let note = TusNote {
        metadata: metadata_header.map(str::to_owned),
        concat: header_text(headers, &UPLOAD_CONCAT)?.map(str::to_owned),
        replaces: metadata.text("path")?.is_some(),
    };
    let content_type = metadata.text("filetype")?;
    if content_type.is_some_and(|text| !text.bytes().all(|byte| matches!(byte, b' '..=b'~'))) {
        return Err(Problem::bad_request("the metadata filetype must be a content type"));
    }
    let mut request = NewUpload::new(path, UploadKind::Sequential);
    request.attributes = attributes(&request.path, content_type);
    request.size = parse_size(headers, matches!(concat, Some(UploadConcat::Final(_))))?;
    request.is_partial = concat == Some(&UploadConcat::Partial);
    request.note = note.to_json();
    request.ttl = UPLOAD_TTL;
    request.defers_bucket = true;
    Ok((request, note))
}

fn target_path(caller: &Caller, metadata: &Metadata, default_name: &str) -> Result<ObjectPath, Problem> {
    let path = match (metadata.text("path")?, metadata.text("bucket")?) {
        (Some(_), Some(_)) => {
            return Err(Problem::bad_request("the metadata may have path or bucket, not both"));
        }
        (Some(path), None) => path.to_owned(),
        (None, bucket) => {
            let name = metadata.text("filename")?.unwrap_or(default_name);
            format!("{}/{name}", bucket.unwrap_or(DEFAULT_BUCKET))
        }
    };
    creatable_path(caller, &path)
}

fn parse_size(headers: &HeaderMap, is_final: bool) -> Result<Option<u64>, Problem> {
    match (parse_number(headers, &UPLOAD_LENGTH)?, header_text(headers, &UPLOAD_DEFER_LENGTH)?, is_final) {
        (Some(size), None, false) => Ok(Some(size)),
        (None, Some("1"), false) | (None, None, true) => Ok(None),
        (.., false) => Err(Problem::bad_request("send either upload-length or upload-defer-length: 1")),
        (.., true) => Err(Problem::bad_request("a final upload takes its length from its partial uploads")),
    }
}

/// Creates an ordinary or partial upload, and stores the request's body in it.
async fn start(
    objects: &Objects,
    request: NewUpload,
    note: TusNote,
    headers: &HeaderMap,
    mut body: BodyReader,
) -> Result<TusUpload, Problem> {
    if let Err(problem) = check_content_type(headers)
        && !body.read_expecting_end().await?
    {
        return Err(problem);
    }
    if !request.is_partial {
        check_name_is_free(objects, &request.path, &note).await?;
    }
    let mut upload = TusUpload { state: objects.create_upload(request).await?, note };
    if let Err(problem) = append(objects, &mut upload.state, headers, body, None).await {
        // The client never learns the URL, so it cannot resume.
        discard(objects, &upload.state).await;
        return Err(problem);
    }
    if !upload.state.is_partial {
        objects.ensure_bucket(upload.state.path.bucket()).await?;
    }
    upload.complete_if_full(objects).await
}

/// Copies the partial uploads `ids` into a file, and then frees them. The final upload is named after them, so a client that
/// lost the response and repeats its request finds the completed upload, although the partial ones are gone.
async fn concatenate(
    objects: &Objects,
    caller: &Caller,
    mut request: NewUpload,
    note: TusNote,
    ids: &[String],
) -> Result<TusUpload, Problem> {
    let sources = load_partial_uploads(objects, caller, ids).await?;
    request.kind = UploadKind::Offset;
    request.name = Some(format!("tus:{}", ids.join(" ")));
    request.size = sources.as_ref().map(|sources| sources.iter().map(|source| source.received).sum());
    let earlier = objects.create_upload(request.clone()).await?;
    let result = match &sources {
        _ if earlier.completed.is_some() => Ok(earlier.clone()),
        Some(sources) => copy(objects, request, &note, sources).await,
        None => Err(Problem::bad_request(
            "a partial upload does not exist; it may have been used or have expired",
        )),
    };
    let result = match result {
        // A repeated request may race with the first, which then takes the name and frees the partial uploads.
        Err(problem) => reload_if_completed(objects, &earlier).await?.ok_or(problem),
        result => result,
    };
    // After a server error or a lack of memory the upload stays, because the client's retry may already be writing to it.
    if result.as_ref().is_err_and(|problem| problem.status.is_client_error() && !problem.retryable) {
        discard(objects, &earlier).await;
    }
    let state = result?;
    for source in sources.iter().flatten() {
        discard(objects, source).await;
    }
    Ok(TusUpload { state, note })
}

async fn copy(
    objects: &Objects,
    request: NewUpload,
    note: &TusNote,
    sources: &[Upload],
) -> Result<Upload, Problem> {
    check_name_is_free(objects, &request.path, note).await?;
    match objects.concatenate(request, sources, &note.condition()).await {
        Err(Error::PreconditionFailed) => Err(name_taken()),
        result => Ok(result?),
    }
}

/// Returns `None` if one of them does not exist.
async fn load_partial_uploads(
    objects: &Objects,
    caller: &Caller,
    ids: &[String],
) -> Result<Option<Vec<Upload>>, Problem> {
    let mut sources = Vec::with_capacity(ids.len());
    for id in ids {
        match TusUpload::load(objects, caller, id).await.map(|upload| upload.state) {
            Ok(source) if source.is_partial && source.size == Some(source.received) => sources.push(source),
            Ok(_) => return Err(Problem::bad_request(format!("not a finished partial upload: {id}"))),
            Err(problem) if problem.status == StatusCode::NOT_FOUND => return Ok(None),
            Err(problem) => return Err(problem),
        }
    }
    Ok(Some(sources))
}

/// Spares the client an upload that completion would refuse.
async fn check_name_is_free(objects: &Objects, path: &ObjectPath, note: &TusNote) -> Result<(), Problem> {
    if note.replaces {
        return Ok(());
    }
    match objects.get(path).await {
        Ok(_) => Err(name_taken()),
        Err(Error::NoSuchKey | Error::NoSuchBucket) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

//! The console's Files page: `/files` lists the buckets, `?folder=BUCKET/PREFIX/` a folder, and `?file=BUCKET/KEY` shows a file.
//!
//! `assets/files.js` uploads, and `assets/selection.js` downloads and deletes the selected rows, both through `/v1/files`.

mod buckets;
mod details;
mod folder;
mod search;

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, StatusCode};
use maud::{Markup, html};
use service_host::html::{breadcrumbs, url_encode};
use service_host::{Caller, ConsolePage, ConsolePageRequest, Failure, Host, NavGroup, PageNotFound};

type Script = ([(HeaderName, &'static str); 1], String);

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

pub(crate) fn console_page() -> ConsolePage {
    ConsolePage::new("Files", render).in_group(NavGroup::Data).with_search(search::search_all_buckets)
}

pub(crate) async fn upload_script() -> Script {
    ([(CONTENT_TYPE, JAVASCRIPT)], include_str!("../assets/files.js").to_owned())
}

pub(crate) async fn selection_script() -> Script {
    ([(CONTENT_TYPE, JAVASCRIPT)], include_str!("../assets/selection.js").to_owned())
}

async fn render(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    let (path, page) = match (parameter(&request, "file"), parameter(&request, "folder")) {
        ("", "") => return Ok(buckets::render(&host, &request).await?),
        ("", folder) => (folder, folder::render(&host, &request, folder).await),
        (file, _) => (file, details::render(&host, &request.caller, file).await),
    };
    match page {
        Err(problem) if matches!(problem.status, StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST) => {
            Err(PageNotFound::new(format!("{path}: {}", problem.detail)).into())
        }
        Err(problem) if problem.status == StatusCode::FORBIDDEN => Ok(render_refusal(path, &problem.detail)),
        page => Ok(page?),
    }
}

fn parameter<'a>(request: &'a ConsolePageRequest, name: &str) -> &'a str {
    request.query.get(name).map_or("", String::as_str)
}

/// `path` names a file, or ends with a slash.
fn render_breadcrumbs(path: &str) -> Markup {
    let mut parents = vec![("All buckets", "/files".to_owned())];
    let (path, mut start) = (path.strip_suffix('/').unwrap_or(path), 0);
    for (slash, _) in path.match_indices('/') {
        parents.push((&path[start..slash], folder_url(&path[..=slash])));
        start = slash + 1;
    }
    breadcrumbs(&Vec::from_iter(parents.iter().map(|(name, url)| (*name, url.as_str()))), &path[start..])
}

/// A token's scope may lie deeper than `folder`, so only its role decides whether it gets the form.
fn render_uploader(caller: &Caller, folder: &str) -> Markup {
    html! {
        @if caller.may_add_through("files").is_ok() {
            div.drop.scripted #files-drop {
                div.asks {
                    div.grows {
                        label for="files-folder" { "Upload to" }
                        input #files-folder value=(folder) required spellcheck="false" autocomplete="off" placeholder="bucket/folder/";
                    }
                    div { label for="files-picker" { "Choose files" } input #files-picker type="file" multiple; }
                }
                p.below { "Or drop files and folders here. To resume an interrupted upload, choose the same file again." }
            }
            ul.uploads #files-uploads aria-label="Uploads" {}
            template #files-upload {
                li { span.bytes {} progress value="0" {} span.state {} button type="button" {} button type="button" { "Cancel" } }
            }
            script type="module" src="/v1/files/-/files.js" {}
        }
        p.below #files-status role="status" {}
    }
}

/// Offers a way to the folder that a token with a narrow scope may read.
fn render_refusal(path: &str, reason: &str) -> Markup {
    html! {
        (render_breadcrumbs(path))
        p.error role="alert" { (reason) }
        form.filter action="/files" { input name="folder" value=(path) aria-label="Folder"; button { "Open" } }
    }
}

fn folder_url(folder: &str) -> String {
    format!("/files?folder={}", url_encode(folder))
}

fn details_url(path: &str) -> String {
    format!("/files?file={}", url_encode(path))
}

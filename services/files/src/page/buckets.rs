//! The list of buckets, with their sizes.

use super::{folder_url, render_uploader};
use crate::bucket::visible_buckets;
use crate::usage::{BucketUsageScan, UsageCache};
use crate::wire::{BucketInfo, ROOT_URL, bucket_url};
use maud::{Markup, html};
use serde_json::json;
use service_cli::arguments::to_millis;
use service_cli::terminal::{format_bytes, format_duration_ms};
use service_host::html::{
    ActionForm, FormField, Listing, copyable, empty_state, format_time, live_region, render_table,
};
use service_host::{Caller, ConsolePageRequest, Host, PermissionTarget, Problem, Right};
use service_objects::Objects;

/// Where this page uploads to.
const DEFAULT_FOLDER: &str = "uploads/";

/// An older count is shown with its age.
const FRESH_MS_MAX: u64 = 10_000;

const INTRODUCTION: &str = "Buckets hold files of any size, for HTTP, S3 and the command line. The first upload to a bucket creates it.";

pub(super) async fn render(host: &Host, request: &ConsolePageRequest) -> Result<Markup, Problem> {
    let (caller, listing) = (&request.caller, Listing::new("/files", request));
    let objects = Objects::of(host)?;
    let buckets = visible_buckets(&objects, caller).await?;
    let content = if buckets.is_empty() {
        empty_state(INTRODUCTION, copyable("flotilla file put report.pdf docs"))
    } else {
        let (buckets, pager) = listing.select(buckets, |bucket| &bucket.name);
        let table = render_buckets(&objects, &host.shared::<UsageCache>(), caller, &buckets).await;
        html! { (table) (pager) }
    };
    Ok(html! {
        (render_uploader(caller, DEFAULT_FOLDER))
        div.toolbar { (listing.filter_form("Filter buckets")) (create_action(caller)) }
        (live_region("files-listing", content))
    })
}

async fn render_buckets(
    objects: &Objects,
    usage: &UsageCache,
    caller: &Caller,
    buckets: &[BucketInfo],
) -> Markup {
    let may = |right, bucket: &BucketInfo| caller.may_access_file(right, &bucket.name).is_ok();
    let readable = buckets.iter().filter(|bucket| may(Right::Read, bucket)).collect();
    let counted = usage.advance(objects, readable).await;
    let rows = html! {
        @for bucket in buckets {
            tr data-name=(bucket.name) {
                td { a href=(folder_url(&bucket.name)) { (bucket.name) } }
                @if may(Right::Read, bucket) { (render_count(&usage.get(bucket))) }
                @else { td.number.soft { "restricted" } td {} }
                td.nowrap { (format_time(bucket.created_ms)) }
                td { @if may(Right::Write, bucket) { (delete_action(&bucket.name)) } }
            }
        }
    };
    html! {
        (render_table("Buckets", &["bucket", "size", "files", "created (UTC)", ""], rows))
        @if let Err(error) = counted { p.error { "The sizes cannot be updated: " (error) } }
    }
}

fn render_count(count: &BucketUsageScan) -> Markup {
    html! {
        @if let Some((usage, began)) = count.complete {
            @let age_ms = to_millis(began.elapsed());
            td.number { (format_bytes(usage.bytes)) }
            td.number { (usage.files) @if age_ms > FRESH_MS_MAX { span.small.soft { " (" (format_duration_ms(age_ms)) " ago)" } } }
        } @else if count.partial.files > 0 {
            td.number { "at least " (format_bytes(count.partial.bytes)) }
            td.number { "at least " (count.partial.files) }
        } @else {
            td.number.soft { "counting" } td.number.soft { "counting" }
        }
    }
}

fn create_action(caller: &Caller) -> ActionForm {
    let name = FormField::text("name", "Name").hint("3 to 63 lowercase letters, digits, dots and hyphens");
    ActionForm::new("Create bucket", "POST", ROOT_URL)
        .primary()
        .requires(caller, Right::Write, PermissionTarget::Service("files"))
        .json(json!({}))
        .command(["flotilla", "file", "create"])
        .field(name.required().in_json("/name").argument())
        .then_open("/files?folder={name}")
}

fn delete_action(bucket: &str) -> ActionForm {
    ActionForm::new("Delete", "DELETE", bucket_url(bucket))
        .title(format!("Delete the bucket {bucket}"))
        .destructive("The bucket must be empty. Its unfinished uploads and its S3 settings are deleted too.")
        .command(["flotilla", "file", "delete", bucket])
}

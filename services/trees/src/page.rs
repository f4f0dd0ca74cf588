//! The console's pages: the trees, a tree's keys at any revision, and a key's versions.

mod summary;

use crate::json::{TreeSummary, format_lease};
use crate::listing::{ListPosition, list_keys};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use client::tree::{Tree, TreeEntry, TreeError, TreeRefusal};
use maud::html;
use service_cli::escape::escape_line;
use service_cli::terminal::format_bytes;
use service_host::html::{Tone, badge, breadcrumbs, render_table, url_encode};
use service_host::{Caller, ConsolePageRequest, Failure, Host, Markup, PageNotFound};
use summary::{TREE_PATH, render_summary, render_trees, tree_url};

const KEYS_PER_PAGE: usize = 100;
const VERSIONS_PER_PAGE: usize = 20;

/// How much of a value is shown.
const PREVIEW_BYTES: usize = 300;

pub(crate) async fn render(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    if request.path.is_empty() {
        return Ok(render_trees(TreeSummary::list(host.client()).await?, &request));
    }
    let name =
        request.path.strip_prefix(TREE_PATH).ok_or_else(|| PageNotFound::new("there is no such page"))?;
    let tree = host.client().tree(name).map_err(|error| PageNotFound::new(error.to_string()))?;
    let parameter = |name| request.query.get(name).map(String::as_str).filter(|text| !text.is_empty());
    let malformed = |name| PageNotFound::new(format!("the {name} is malformed"));
    let revision = parameter("revision").map(str::parse).transpose().map_err(|_| malformed("revision"))?;
    let page = match parameter("key") {
        Some(key) => {
            render_history(&tree, &URL_SAFE_NO_PAD.decode(key).map_err(|_| malformed("key"))?, revision).await
        }
        None => {
            let from = ListPosition::new(revision, parameter("cursor")).ok_or_else(|| malformed("cursor"))?;
            render_keys(&tree, parameter("prefix").unwrap_or_default(), from, &request.caller).await
        }
    };
    match page {
        Err(TreeError::Refused(TreeRefusal::NoTree)) => {
            let advice = "An etcd or ZooKeeper endpoint creates its tree for its first client.";
            Err(PageNotFound::new(format!("The tree {name} does not exist. {advice}")).into())
        }
        Err(TreeError::Refused(refusal)) if refusal != TreeRefusal::NotServing => {
            Err(PageNotFound::new(refusal.to_string()).into())
        }
        page => Ok(page?),
    }
}

async fn render_keys(
    tree: &Tree,
    prefix: &str,
    from: ListPosition,
    caller: &Caller,
) -> Result<Markup, TreeError> {
    let (path, chosen) = (tree_url(tree.name()), from.revision);
    let page = list_keys(tree, prefix.as_bytes(), from, KEYS_PER_PAGE, true).await?;
    let summary = TreeSummary::new(tree.name(), tree.state().await?);
    Ok(html! {
        (breadcrumbs(&[("Trees", "/trees")], tree.name()))
        (render_summary(&summary, caller))
        form.toolbar method="get" action=(path) {
            input type="search" name="prefix" value=(prefix) placeholder="Prefix" aria-label="Prefix";
            input type="number" name="revision" min="1" value=[chosen] placeholder="Revision" aria-label="Revision";
            button { "Show" }
        }
        (render_table("Keys", &["key", "value", "size", "revision", "version", "lease"], html! {
            @for entry in &page.entries {
                tr {
                    td { a href=(history_url(tree, &entry.key)) { (escape_line(&entry.key)) } }
                    (render_version(entry))
                }
            }
        }))
        @if page.entries.is_empty() { p.empty { @if prefix.is_empty() { "The tree has no keys." } @else { "No key has this prefix." } } }
        p.small.soft.below {
            "Keys at revision " (page.revision) ". "
            @if let Some(cursor) = page.cursor { a href={ (path) "?prefix=" (url_encode(prefix)) "&cursor=" (cursor) } { "Next page" } }
        }
    })
}

async fn render_history(tree: &Tree, key: &[u8], newest: Option<u64>) -> Result<Markup, TreeError> {
    let versions = tree.history(key, newest, VERSIONS_PER_PAGE + 1).await?;
    Ok(html! {
        (breadcrumbs(&[("Trees", "/trees"), (tree.name(), &tree_url(tree.name()))], &escape_line(key)))
        (render_table("Versions", &["value", "size", "revision", "version", "lease"], html! {
            @for entry in versions.iter().take(VERSIONS_PER_PAGE) {
                tr {
                    (render_version(entry))
                }
            }
        }))
        @if let Some(next) = versions.get(VERSIONS_PER_PAGE) {
            p.small.soft.below { a href={ (history_url(tree, key)) "&revision=" (next.counters.modified) } { "Older versions" } }
        }
    })
}

fn render_version(entry: &TreeEntry) -> Markup {
    html! {
        td.keys {
            @if entry.is_deletion() { (badge(Tone::Warning, "deleted")) }
            @else { code { (escape_line(&entry.value[..entry.value.len().min(PREVIEW_BYTES)])) } }
            @if entry.value.len() > PREVIEW_BYTES { "…" }
        }
        td.number { (format_bytes(entry.value_bytes as u64)) }
        td.number { (entry.counters.modified) }
        td.number { (entry.counters.version) }
        td { (format_lease(entry).unwrap_or_default()) }
    }
}

fn history_url(tree: &Tree, key: &[u8]) -> String {
    format!("{}?key={}", tree_url(tree.name()), URL_SAFE_NO_PAD.encode(key))
}

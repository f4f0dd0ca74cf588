//! The console's page, which browses the znodes. The console's own permissions apply, and no ACL.

use crate::credentials::display_acl;
use crate::endpoint::TREE;
use crate::znode_reader::{StoredZnode, ZnodeLookup, child_path, lineage, read_children, read_znodes};
use client::tree::{TreeError, TreeRefusal};
use maud::html;
use service_cli::escape::escape_multiline;
use service_cli::terminal::{format_bytes, format_duration_ms};
use service_host::html::{
    ROWS_PER_PAGE, breadcrumbs, copyable, empty_state, facts, format_time, render_table, url_encode,
};
use service_host::{ConsolePage, ConsolePageRequest, Failure, Host, Markup, PageNotFound};
use trees::znodes::{AclEntry, ZnodeKind};

/// How much of a znode's data is shown.
const PREVIEW_BYTES: usize = 4 << 10;

pub(crate) fn console_page() -> ConsolePage {
    ConsolePage::new("ZooKeeper", render).tab_of("trees").with_menu_link().count_scans("zookeeper responses")
}

async fn render(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    let parameter = |name| request.query.get(name).map(String::as_str).filter(|text| !text.is_empty());
    let (tree, path) = (host.client().tree(TREE)?, parameter("path").unwrap_or("/"));
    let (state, mut found) =
        match read_znodes(&tree, &[ZnodeLookup { path, at: None, has_data: true }], 1).await {
            Err(TreeError::Refused(TreeRefusal::NoTree)) => {
                let first_step = copyable("flotilla zookeeper import HOST:2181");
                return Ok(empty_state(
                    "No ZooKeeper client has connected yet. To copy a running ensemble:",
                    first_step,
                ));
            }
            read => read?,
        };
    let stored = found.pop().flatten().ok_or_else(|| PageNotFound::new("there is no such znode"))?;
    let first = parameter("from").unwrap_or_default();
    let mut names = read_children(&tree, (path, state.revision), first, ROWS_PER_PAGE + 1).await?;
    let next = names.drain(names.len().min(ROWS_PER_PAGE)..).next();
    let paths = Vec::from_iter(names.iter().map(|name| child_path(path, name)));
    let at = Some(client::tree::HistoryPosition::end_of(state.revision));
    let lookups = Vec::from_iter(paths.iter().map(|path| ZnodeLookup { path, at, has_data: false }));
    let (_, children) = read_znodes(&tree, &lookups, lookups.len()).await?;
    Ok(html! {
        (render_lineage(path))
        form.toolbar method="get" action="/trees/zookeeper" {
            input type="search" name="path" value=(path) placeholder="Path" aria-label="Path";
            button { "Show" }
        }
        (render_znode(&stored))
        @if !names.is_empty() {
            (render_table("Children", &["name", "kind", "size", "children", "version"], html! {
                @for ((name, path), child) in names.iter().zip(&paths).zip(children.iter().flatten()) {
                    tr data-name=(name) {
                        td { a href=(znode_url(path)) { (name) } }
                        td { (describe_kind(child)) }
                        td.number { (format_bytes(child.stat().data_length as u64)) }
                        td.number { (child.stat().num_children) }
                        td.number { (child.stat().version) }
                    }
                }
            }))
        }
        @if let Some(next) = next {
            p.small.soft.below { a href={ (znode_url(path)) "&from=" (url_encode(&next)) } { "Next page" } }
        }
    })
}

fn render_lineage(path: &str) -> Markup {
    let mut links = Vec::from_iter(lineage(path).skip(1).map(|path| (last_name(path), znode_url(path))));
    links.reverse();
    breadcrumbs(&Vec::from_iter(links.iter().map(|(name, url)| (*name, &url[..]))), last_name(path))
}

fn render_znode(stored: &StoredZnode) -> Markup {
    let (stat, shown) = (stored.stat(), &stored.data[..stored.data.len().min(PREVIEW_BYTES)]);
    let written = |zxid: i64, time: i64| html! { @if zxid == 0 { "built in" } @else { (format_time(time)) ", zxid " (format!("{zxid:#x}")) } };
    let acl = Vec::from_iter(display_acl(&stored.znode.directory.acl, false).iter().map(describe_acl_entry));
    html! {
        (facts(&[
            ("Kind", html! { (describe_kind(stored)) }),
            ("Created", written(stat.czxid, stat.ctime)),
            ("Modified", written(stat.mzxid, stat.mtime)),
            ("Version", html! { (stat.version) }),
            ("Size", html! { (format_bytes(stat.data_length as u64)) }),
            ("Children", html! { (stat.num_children) }),
            ("ACL", html! { (acl.join(", ")) }),
        ]))
        @if !shown.is_empty() { pre tabindex="0" { (escape_multiline(shown)) @if shown.len() < stored.data.len() { "…" } } }
    }
}

fn describe_kind(stored: &StoredZnode) -> String {
    match stored.znode.attributes.kind {
        ZnodeKind::Ephemeral => format!("ephemeral, session {:#x}", stored.znode.counters.lease),
        ZnodeKind::Container => "container".into(),
        ZnodeKind::Ttl(ttl_ms) => format!("TTL {}", format_duration_ms(ttl_ms)),
        _ => "persistent".into(),
    }
}

/// As `zkCli.sh` takes it.
fn describe_acl_entry(AclEntry { permissions, scheme, id }: &AclEntry) -> String {
    let letters = [(4, 'c'), (8, 'd'), (1, 'r'), (2, 'w'), (16, 'a')]
        .into_iter()
        .filter(|(bit, _)| permissions.0 & bit != 0);
    format!("{scheme}:{id}:{}", String::from_iter(letters.map(|(_, letter)| letter)))
}

fn last_name(path: &str) -> &str {
    path.rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or("Root")
}

fn znode_url(path: &str) -> String {
    format!("/trees/zookeeper?path={}", url_encode(path))
}
